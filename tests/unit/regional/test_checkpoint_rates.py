"""A region measures how fast checkpoints move, and no single party decides the result."""

from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.checkpoint_rates import CheckpointRates
from intertie.model.pool import Summary
from intertie.model.spec import CheckpointSpec, TaskSpec
from intertie.model.states import RunState
from intertie.model.token import Epoch
from intertie.model.units import GIB, HOUR_MS, MIB
from regional.domain.events import FederationDisconnected, ImportMeasured
from regional.domain.execution.delayed_stops import save_time_ms
from serverlib.model.agent_session import AgentRunUpdate, CheckpointOffer, StartRun
from tests.support.regional import Region, present, sent, task_name


def save(region: Region, spec: TaskSpec, task: str = "", **measured: Any) -> StartRun:
    (start,) = sent(region.assign(spec, task)[1], StartRun)
    offer = CheckpointOffer(
        task=start.task, token=start.token, step=1, manifest="ab" * 32, size=GIB, **measured
    )
    region.from_node(region.run(start.task).node, offer)
    return start


def rates(region: Region) -> CheckpointRates:
    return present(sent(region.connect_federation(), Summary)[-1].checkpoint_rates)


def test_rates_are_bounded_and_expire(connected: Region, spec: TaskSpec) -> None:
    start = save(connected, spec, upload_bytes_per_s=1)
    update = AgentRunUpdate(task=start.task, token=start.token, state=RunState.STARTING)
    connected.from_node("n1", changed(update, restore_bytes_per_s=1 << 60))
    connected.handle(ImportMeasured(project="vision", source="us", bytes_per_s=GIB))
    assert rates(connected) == CheckpointRates(upload=MIB, restore=16 * GIB, fetch={"us": GIB})
    connected.handle(FederationDisconnected(session_id=connected.session_id))  # No summaries.
    connected.advance_ms(24 * HOUR_MS + 1)
    assert rates(connected) == CheckpointRates(fetch={"us": GIB})
    connected.handle(FederationDisconnected(session_id=connected.session_id))
    connected.advance_ms(29 * 24 * HOUR_MS)
    assert rates(connected) == CheckpointRates(fetch={"us": 0})


def test_one_slow_transfer_does_not_change_a_link(connected: Region) -> None:
    for rate in (GIB, GIB, MIB):
        connected.advance_ms(1)
        connected.handle(ImportMeasured(project="vision", source="us", bytes_per_s=rate))
    assert rates(connected).fetch == {"us": GIB}


def test_a_project_cannot_outvote_another(connected: Region, spec: TaskSpec) -> None:
    in_s3 = changed(spec, checkpoint=CheckpointSpec(uri="s3://slow/run"))
    save(connected, in_s3, upload_bytes_per_s=MIB)
    assert not rates(connected).upload
    save(connected, spec, task_name(99).replace("vision", "chem"), upload_bytes_per_s=GIB)
    for _ in range(2):
        save(connected, spec, upload_bytes_per_s=MIB)
    assert rates(connected).upload == GIB


@pytest.mark.parametrize(
    ("write_ms", "rate", "expected_s"),
    [(1_000, 0, 10 + 2), (30_000, 0, 60 + 2), (0, GIB // 64, 10 + 64), (0, 16 * GIB, 10 + 2)],
)
def test_measurements_only_bring_sigterm_forward(
    connected: Region, spec: TaskSpec, write_ms: int, rate: int, expected_s: int
) -> None:
    spec = changed(spec, checkpoint=CheckpointSpec(write_time=5_000))
    ranks = [connected.run(save(connected, spec, write_ms=write_ms, upload_ms=2_000).task)]
    assert save_time_ms(ranks, 600_000, rate, with_upload=True) == expected_s * 1_000


def test_a_task_returns_to_the_node_that_has_its_snapshot(region: Region, spec: TaskSpec) -> None:
    region.connect_federation()
    region.attach("n2")
    start = save(region, spec)
    region.attach("n1")
    region.report_ended("n2", start)
    assert sent(region.assign(spec, start.task, epoch=Epoch(1, 2))[1], StartRun, "n2")
