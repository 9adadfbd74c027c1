"""How long a draining agent waits, and how it preempts its runs without the region."""

import pytest

from edge_agent.domain.events import PreemptRuns, StopProcess
from edge_agent.domain.shutdown import REGION_TIMEOUT_MS, DrainProgress, DrainStep, next_step
from intertie.base.values import changed
from intertie.model.spec import FileRef
from serverlib.model.agent_session import ScheduleStop
from serverlib.model.evidence import Evidence
from tests.support.edge_agent import CoreHarness

BUSY = DrainProgress(live_runs=1, runs=1, disconnected_ms=None, is_released=False)
UPLOADING = changed(BUSY, live_runs=0)
IDLE = changed(UPLOADING, runs=0)
PREEMPT = PreemptRuns(notice_ms=5_000)


@pytest.mark.parametrize(
    ("state", "step"),
    [
        (BUSY, DrainStep.WAIT),
        (UPLOADING, DrainStep.WAIT),
        (IDLE, DrainStep.WAIT),
        (changed(IDLE, is_released=True), DrainStep.EXIT),
        (changed(IDLE, disconnected_ms=0), DrainStep.EXIT),
        (changed(BUSY, disconnected_ms=REGION_TIMEOUT_MS - 1), DrainStep.WAIT),
        (changed(BUSY, disconnected_ms=REGION_TIMEOUT_MS), DrainStep.PREEMPT_RUNS),
        (changed(UPLOADING, disconnected_ms=REGION_TIMEOUT_MS), DrainStep.EXIT),
    ],
)
def test_next_step(state: DrainProgress, step: DrainStep) -> None:
    assert next_step(state) is step


@pytest.mark.parametrize("was_stopped", [True, False])
def test_run_is_signalled_once_and_is_preempted_unless_it_finished_first(
    agent: CoreHarness, was_stopped: bool
) -> None:
    command = agent.start()
    process = agent.report_running(command)
    effects = agent.handle(PREEMPT) + agent.handle(PREEMPT)
    assert [each.notice_ms for each in effects if isinstance(each, StopProcess)] == [5_000]
    agent.report_exit(process, evidence={Evidence.STOPPED: "1"} if was_stopped else {})
    assert (Evidence.PREEMPTED in agent.end(command).evidence) == was_stopped


def test_scheduled_stop_can_be_changed_and_outlasts_a_restart(agent: CoreHarness) -> None:
    def notices_after(seconds: float) -> list[int]:
        return [each.notice_ms for each in agent.tick(seconds) if isinstance(each, StopProcess)]

    command = agent.start()
    process = agent.report_running(command)
    stop = ScheduleStop(task=command.task, token=command.token, delay_ms=5_000, notice_ms=9_000)
    agent.receive(stop)
    agent.receive(changed(stop, is_withdrawn=True))
    assert not notices_after(6)
    agent.receive(stop)
    agent.receive(changed(stop, delay_ms=10_000))
    assert not notices_after(6)
    agent.restart()
    agent.connect_supervisor(process)
    assert notices_after(6) == [7_000]
    agent.attach()
    agent.report_exit(process, evidence={Evidence.STOPPED: "1"})
    assert Evidence.PREEMPTED in agent.end(command).evidence


def test_staging_run_is_reported_as_preempted_after_the_reboot(agent: CoreHarness) -> None:
    command = agent.start(files=(FileRef(path="a", sha256="a" * 64, size=1),))
    agent.handle(PREEMPT)
    agent.sent.clear()
    agent.restart()
    agent.connect_supervisor(incarnation="k2")
    agent.attach()
    assert Evidence.PREEMPTED in agent.end(command).evidence
