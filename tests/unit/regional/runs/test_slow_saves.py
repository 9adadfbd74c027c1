"""A run gets the time that its saves have taken, or a warning before it is stopped."""

import pytest

from intertie.base.values import changed
from intertie.model.run_update import RunUpdate
from intertie.model.spec import CheckpointSpec, TaskSpec
from intertie.model.token import Epoch
from regional.domain.events import EvictRun
from serverlib.model.agent_session import CheckpointOffer, StartRun, StopRun
from serverlib.model.federation_session import CancelRun
from serverlib.model.pilots import PilotStatus
from tests.support.regional import Region, sent
from tests.unit.regional.admission.test_lending import lend


def save(region: Region, spec: TaskSpec, write_ms: int) -> tuple[StartRun, str]:
    """Start a run and let it save. Return its warning too."""
    (start,) = sent(region.assign(spec)[1], StartRun)
    region.report_running("n1", start)
    offer = CheckpointOffer(
        task=start.task, token=start.token, step=1, manifest="ab" * 32, size=1, write_ms=write_ms
    )
    return start, sent(region.from_node("n1", offer), RunUpdate)[-1].save_warning


def grace_s(region: Region, start: StartRun, way: str) -> float:
    if way == "operator":
        evict = EvictRun(
            correlation_id=1, task=start.task, reason="test", request_id="e", request_digest="d"
        )
        effects = region.handle(evict)
    elif way == "shutdown":
        effects = region.from_node("n1", PilotStatus(leaving="shutdown", notice_ms=70_000))
    else:
        cancel = CancelRun(
            task=start.task, epoch=start.token.epoch, reason="test", evict=way == "drain"
        )
        effects = region.from_federation(cancel)
    return sent(effects, StopRun)[-1].notice_ms / 1000


@pytest.mark.parametrize("way", ["operator", "shutdown", "drain"])
@pytest.mark.parametrize(("save_s", "expected_s"), [(0, 10), (20, 50), (3_600, 60)])
def test_the_grace_period_follows_the_saves_up_to_the_owners_notice(
    connected: Region, spec: TaskSpec, way: str, save_s: int, expected_s: int
) -> None:
    start, warning = save(connected, spec, save_s * 1000)
    assert ("notice of 1m" in warning) == (save_s == 3_600)
    assert grace_s(connected, start, way) == expected_s


def test_a_cancel_waits_for_no_save(connected: Region, spec: TaskSpec) -> None:
    assert grace_s(connected, save(connected, spec, 20_000)[0], "cancel") == 10


def test_the_next_run_has_the_time_before_its_first_save(connected: Region, spec: TaskSpec) -> None:
    first, _ = save(connected, spec, 20_000)
    connected.report_ended("n1", first)
    checkpoint = connected.run(first.task).checkpoint
    _, effects = connected.assign(spec, first.task, epoch=Epoch(1, 2), checkpoint=checkpoint)
    (second,) = sent(effects, StartRun)
    connected.report_running("n1", second)
    assert grace_s(connected, second, "operator") == 50


def test_the_warning_follows_the_owners_notice(connected: Region, spec: TaskSpec) -> None:
    assert not save(connected, spec, 20_000)[1]
    lend(connected, notice=15_000)
    assert "notice of 15s" in sent(connected.heartbeat(), RunUpdate)[-1].save_warning
    lend(connected, notice=60_000)
    assert not sent(connected.heartbeat(), RunUpdate)[-1].save_warning


def test_stops_that_cannot_wait_are_named(connected: Region, spec: TaskSpec) -> None:
    connected.renew(lease_ms=600_000)
    limited = changed(spec, run=changed(spec.run, timeout=3_600_000))
    assert "time limit" in save(connected, limited, 20_000)[1]
    resumable = changed(spec, checkpoint=CheckpointSpec())
    assert "only 10s to save (raise checkpoint.write_time)" in save(connected, resumable, 20_000)[1]
    declared = changed(spec, checkpoint=CheckpointSpec(write_time=20_000))
    assert not save(connected, declared, 20_000)[1]
