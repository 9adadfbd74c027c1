"""A force-fenced run is rescheduled, and its old placement keeps its resources."""

from typing import Any

import pytest

from intertie.base.codec import decoder, encode
from intertie.errors import Reason
from intertie.model.run_update import RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome, RunState
from regional.domain.events import CreateNative, EvictRun, FenceRun
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.runtime.effects import Fail, Reply
from tests.support.regional import (
    Region,
    gpu_spec,
    present,
    sent,
)

LONG_MS = 80_000
NATIVE = "projects/eu/tasks/03-01890000-0000-7000-8000-00000000ffff"


def _fence(region: Region, task: str) -> list[object]:
    event = FenceRun(
        correlation_id=5,
        task=task,
        reason="I pulled the plug",
        actor="olga",
        request_id="r",
        request_digest="d",
    )
    return region.handle(event)


@pytest.fixture
def unreachable(connected: Region, spec: TaskSpec) -> tuple[Region, str, StartRun]:
    """A region with a `stay` run on a node that has been unreachable for a long time."""
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.detach("n1")
    connected.advance_ms(LONG_MS)
    connected.renew()
    return connected, task, start


def test_fenced_run_starts_elsewhere_and_keeps_the_attestation(
    unreachable: tuple[Region, str, StartRun],
) -> None:
    region, task, start = unreachable
    region.attach("n2")
    out = _fence(region, task)
    (retry,) = sent(out, StartRun, "n2")
    assert retry.token > start.token
    attestation = present(region.run(task).attempts.attestation)
    assert (attestation.by, attestation.reason) == ("olga", "I pulled the plug")
    assert sent(out, RunUpdate)[-1].attestation == attestation
    assert any(fact.get("by") == "olga" for fact in region.facts)
    decode = decoder(RegionRank)
    assert decode(encode(region.run(task))) == region.run(task)


def test_fenced_run_ends_lost_if_no_other_node_exists(
    unreachable: tuple[Region, str, StartRun],
) -> None:
    region, task, _ = unreachable
    assert any(isinstance(e, Reply) for e in _fence(region, task))
    run = region.run(task)
    assert (run.result.outcome, run.attempts.excluded) == (Outcome.LOST, ())
    assert [f.outcome for f in run.attempts.failures] == [Outcome.LOST]


def test_old_placement_stays_unfenced_until_the_node_reports_its_end(
    unreachable: tuple[Region, str, StartRun],
) -> None:
    region, task, start = unreachable
    _fence(region, task)
    assert region.core.pool.allocation("n1").unfenced
    out = region.attach("n1", runs=[start])
    assert sent(out, StopRun, "n1"), "the fenced placement is stopped"
    assert region.core.pool.allocation("n1").unfenced
    region.report_ended("n1", start, signal=15, exit_code=None, evidence={Evidence.STOPPED: "1"})
    assert not region.core.pool.allocation("n1").unfenced
    assert region.run(task).result.outcome is Outcome.LOST


@pytest.mark.parametrize(
    "scenario", ["attached", "just disconnected", "waiting", "ended", "unknown"]
)
def test_fence_is_rejected_unless_the_node_is_unknown(
    connected: Region, spec: TaskSpec, scenario: str
) -> None:
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    if scenario == "just disconnected":
        connected.detach("n1")
        connected.advance_ms(500)
    elif scenario == "waiting":
        task, _ = connected.assign(gpu_spec(1))
    elif scenario == "ended":
        connected.report_ended("n1", start, exit_code=0)
    elif scenario == "unknown":
        task = task[:-1] + "f"
    (refused,) = [e for e in _fence(connected, task) if isinstance(e, Fail)]
    assert refused.error.reason in (Reason.WRONG_STATE, Reason.NOT_FOUND)
    if scenario in ("attached", "just disconnected"):
        assert connected.run(task).state is RunState.RUNNING


def test_fence_ends_an_evicted_native_run(connected: Region, spec: TaskSpec) -> None:
    common: dict[str, Any] = {"task": NATIVE, "request_digest": "d"}
    native = CreateNative(correlation_id=1, spec=spec, principal="op-1", request_id="n", **common)
    (start,) = sent(connected.handle(native), StartRun)
    connected.report_running("n1", start)
    connected.detach("n1")
    connected.handle(EvictRun(correlation_id=2, reason="maintenance", request_id="e", **common))
    connected.advance_ms(LONG_MS)
    assert any(isinstance(effect, Reply) for effect in _fence(connected, NATIVE))
    assert not connected.run(NATIVE).is_live
