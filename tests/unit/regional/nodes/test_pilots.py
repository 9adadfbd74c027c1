"""How a region places runs on pilots, and what it does when they leave or vanish."""

import pytest

from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, DataItem, Estimate, RunSpec, TaskSpec
from intertie.model.states import FailureClass, Outcome, RunState
from regional.domain.effects import RejectNode
from regional.domain.events import CreateNative
from regional.domain.nodes.pilots import RETENTION_MS
from serverlib.model.agent_session import AgentWelcome, CheckpointOffer, StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.model.pilots import PilotRecord, PilotStatus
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


TIMED = PilotStatus(remaining_ms=600_000, notice_ms=20_000)
AT_WALL_TIME = PilotStatus(leaving="its wall time is over", notice_ms=20_000, is_planned=True)


def _wait_for_stop(region: Region, limit_s: int, node: str = PILOT) -> tuple[int, list[StopRun]]:
    for elapsed_s in range(4, limit_s, 4):
        region.advance_ms(4_000)
        region.renew()
        if stops := sent(region.heartbeat(node) + region.handle(Tick()), StopRun):
            return elapsed_s, stops
    return limit_s, []


@pytest.mark.parametrize(
    ("upload_s", "size_mib", "stopped_s"),
    [(10, 0, 600), (60, 0, 440), (900, 0, 300), (0, 5000, 400)],
)
def test_a_run_is_stopped_in_time_for_its_save_and_upload(
    region: Region, upload_s: int, size_mib: int, stopped_s: int
) -> None:
    region.connect_federation()
    region.attach(PILOT, pilot=TIMED)
    spec = changed(SPEC, checkpoint=CheckpointSpec(interval=HOUR_MS, size=size_mib << 20))
    (start,) = sent(region.assign(spec)[1], StartRun)
    region.report_running(PILOT, start)
    if upload_s:
        offer = CheckpointOffer(
            task=start.task, token=start.token, step=1, manifest="a" * 64, size=1
        )
        region.from_node(PILOT, changed(offer, write_ms=10_000, upload_ms=upload_s * 1000))
    elapsed_s, stops = _wait_for_stop(region, 600)
    assert elapsed_s == stopped_s
    assert all(stop.notice_ms == (20_000 if upload_s else 50_000) for stop in stops)
    assert bool(sent(region.assign(SPEC)[1], StartRun)) == (not stops)


@pytest.mark.parametrize(
    ("start_s", "saves", "is_marked"), [(280, False, True), (320, False, False), (0, True, False)]
)
def test_only_a_run_that_wasted_most_of_a_wall_time_is_marked(
    region: Region, start_s: int, saves: bool, is_marked: bool
) -> None:
    region.connect_federation()
    region.attach(PILOT, pilot=TIMED)
    _wait_for_stop(region, start_s)
    (start,) = sent(region.assign(SPEC)[1], StartRun)
    region.report_running(PILOT, start)
    if saves:
        region.checkpoint(PILOT, start, 1)
    _wait_for_stop(region, 600 - start_s)
    region.from_node(PILOT, AT_WALL_TIME)
    region.report_ended(PILOT, start, evidence={Evidence.STOPPED: "1"})
    assert (region.run(start.task).result.failure_class is FailureClass.TIME_LIMIT) == is_marked


@pytest.mark.parametrize("has_started", [True, False])
def test_only_a_run_that_has_started_can_have_saved_to_its_volume(
    region: Region, has_started: bool
) -> None:
    region.connect_federation()
    node = changed(CAPABILITY, software={"volume:scratch@*": "rw"})
    region.attach(PILOT, capability=node, pilot=changed(TIMED, remaining_ms=20_000))
    volume = DataItem(name="saves", uri="volume:scratch", mode="write")
    spec = changed(SPEC, data=(volume,), checkpoint=CheckpointSpec(interval=HOUR_MS))
    (start,) = sent(region.assign(spec)[1], StartRun)
    if has_started:
        region.report_running(PILOT, start)
    _wait_for_stop(region, 20)
    region.from_node(PILOT, AT_WALL_TIME)
    stop = region.run(start.task).stop
    assert stop is not None
    assert stop.failure_class is (None if has_started else FailureClass.TIME_LIMIT)


def test_a_native_run_without_saves_ends_at_its_second_wall_time(region: Region) -> None:
    region.connect_federation()
    task = _of_project("eu", 1)
    region.handle(
        CreateNative(
            correlation_id=1,
            task=task,
            spec=SPEC,
            principal="op",
            request_id="n",
            request_digest="d",
        )
    )
    for node in ("pilot-1", "pilot-2"):
        (start,) = sent(region.attach(node, pilot=changed(TIMED, remaining_ms=20_000)), StartRun)
        region.report_running(node, start)
        _wait_for_stop(region, 20, node)
        (stop,) = sent(region.from_node(node, AT_WALL_TIME), StopRun)
        region.report_ended(node, start, evidence={Evidence.STOPPED: "1"})
    assert stop.outcome is Outcome.TIMED_OUT
    assert not sent(region.attach("pilot-3", pilot=TIMED), StartRun)
