"""How a region places runs on pilots, and what it does when they leave or vanish."""

import pytest

from intertie.base.values import changed
from intertie.model.agent_session import AgentWelcome, StartRun, StopRun
from intertie.model.evidence import Evidence
from intertie.model.pilots import PilotRecord, PilotStatus
from intertie.model.spec import CheckpointSpec, Estimate, RunSpec, TaskSpec
from intertie.model.states import Outcome, RunState
from regional.domain.effects import RejectNode
from regional.domain.events import CreateNative
from regional.domain.nodes.pilots import RETENTION_MS
from serverlib.runtime.effects import Tick
from tests.support.regional import CAPABILITY, Region, sent, task_name

PILOT, HOUR_MS = "pilot-1", 3_600_000
SPEC = TaskSpec(run=RunSpec(command=("true",)))
LEAVING = PilotStatus(leaving="preempted", notice_ms=7_000)


def _of_project(project: str, n: int) -> str:
    return task_name(n).replace("vision", project)


def _is_rejected(out: list[object]) -> bool:
    return any(isinstance(effect, RejectNode) for effect in out) and not sent(out, AgentWelcome)


def _rows_about_pilot(region: Region) -> set[str]:
    return {kind for kind, key in region.rows if PILOT in key or kind == "unfenced"}


@pytest.fixture
def start(region: Region) -> StartRun:
    """A `stay` run on a pilot."""
    region.connect_federation()
    region.attach(PILOT, pilot=PilotStatus())
    (start,) = sent(region.assign(SPEC)[1], StartRun)
    region.report_running(PILOT, start)
    return start


@pytest.mark.parametrize(("isolation", "projects"), [("none", 1), ("user", 1), ("sandbox", 2)])
def test_pilot_without_a_sandbox_serves_one_project(
    region: Region, isolation: str, projects: int
) -> None:
    region.connect_federation()
    for n, project in enumerate(("vision", "speech")):
        region.assign(SPEC, _of_project(project, n))
    capability = changed(CAPABILITY, isolation=isolation)
    starts = sent(region.attach(PILOT, capability=capability, pilot=PilotStatus()), StartRun)
    assert len(starts) == projects


def test_stolen_key_gets_neither_another_project_nor_another_process(
    region: Region, start: StartRun
) -> None:
    region.report_ended(PILOT, start)
    region.restart()
    region.connect_federation()
    region.assign(SPEC, _of_project("speech", 99))
    assert _is_rejected(region.attach(PILOT, pilot=PilotStatus(), incarnation="thief"))
    lie = changed(CAPABILITY, isolation="sandbox")
    assert not sent(region.attach(PILOT, capability=lie, pilot=PilotStatus()), StartRun)


def test_only_runs_that_can_finish_or_checkpoint_in_time_start(region: Region) -> None:
    region.connect_federation()
    region.attach(PILOT, pilot=PilotStatus(remaining_ms=HOUR_MS))
    long = changed(SPEC, estimate=Estimate(duration=2 * HOUR_MS))
    specs = (
        long,
        changed(SPEC, run=changed(SPEC.run, timeout=2 * HOUR_MS)),
        changed(long, checkpoint=CheckpointSpec(interval=600_000)),
        changed(SPEC, estimate=Estimate(duration=60_000)),
    )
    started = [bool(sent(region.assign(spec)[1], StartRun)) for spec in specs]
    assert started == [False, False, True, True]


def test_leaving_pilot_is_removed_once_its_runs_are_preempted(
    region: Region, start: StartRun
) -> None:
    (stop,) = sent(region.from_node(PILOT, LEAVING), StopRun)
    assert stop.notice_ms == LEAVING.notice_ms
    assert not sent(region.assign(SPEC)[1], StartRun)
    assert _is_rejected(region.report_ended(PILOT, start, evidence={Evidence.STOPPED: "1"}))
    assert region.run(start.task).result.outcome is Outcome.PREEMPTED
    assert not region.core.pool.nodes
    assert _is_rejected(region.attach(PILOT, pilot=PilotStatus()))
    assert _rows_about_pilot(region) == {"pilot"}
    region.advance_ms(RETENTION_MS + 1)
    region.handle(Tick())
    assert not _rows_about_pilot(region)


def test_exit_0_after_sigterm_is_no_success_even_if_it_is_reported_first(
    region: Region, start: StartRun
) -> None:
    region.report_ended(PILOT, start, evidence={Evidence.STOPPED: "1", Evidence.PREEMPTED: "1"})
    assert region.run(start.task).result.outcome is Outcome.PREEMPTED


def test_preempted_native_run_returns_to_the_queue(region: Region) -> None:
    region.attach(PILOT, pilot=PilotStatus())
    native = CreateNative(
        correlation_id=1,
        task=_of_project("eu", 1),
        spec=SPEC,
        principal="op",
        request_id="n",
        request_digest="d",
    )
    (start,) = sent(region.handle(native), StartRun)
    retries = region.run(start.task).attempts.retries_left
    region.from_node(PILOT, LEAVING)
    region.report_ended(PILOT, start, evidence={Evidence.STOPPED: "1"})
    run = region.run(start.task)
    assert (run.state, run.attempts.retries_left) == (RunState.QUEUED, retries)


@pytest.mark.parametrize("restart", [False, True])
def test_only_the_lease_proves_a_vanished_pilot_dead(
    region: Region, start: StartRun, restart: bool
) -> None:
    region.heartbeat(PILOT)
    region.detach(PILOT)
    if restart:
        region.restart()
    region.advance_ms(region.core.timing.agent_lease_ms)
    region.handle(Tick())
    assert region.run(start.task).node == PILOT
    region.advance_ms(2 * region.core.timing.delta_ms)
    region.handle(Tick())
    run = region.run(start.task)
    assert not (run.is_live and run.node)
    assert region.row(PilotRecord, "pilot", PILOT).ended_ms
    assert _rows_about_pilot(region) == {"pilot"}
