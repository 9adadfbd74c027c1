"""The region counts the runs that a node can hold, so that the node need not refuse one."""

from intertie.base.values import changed
from intertie.model.spec import Resources, RunSpec, TaskSpec
from intertie.model.states import Outcome, RunState
from intertie.model.validate import with_defaults
from regional.domain.events import CreateNative
from serverlib.model.agent_session import AgentRunUpdate, StartRun
from serverlib.model.evidence import Evidence
from tests.support.regional import CAPABILITY, Region, new_region, sent

SIZE = Resources(cpu=10, memory=1 << 20, disk=1 << 20)
TINY = with_defaults(TaskSpec(run=RunSpec(command=("true",)), resources=SIZE))


def region_with_slots(slots: int) -> Region:
    region = new_region()
    region.connect_federation()
    region.attach(capability=changed(CAPABILITY, slots=slots))
    return region


def test_a_run_that_only_uploads_keeps_its_slot() -> None:
    region = region_with_slots(2)
    first, second, third = (region.assign(TINY) for _ in range(3))
    (start,) = sent(first[1], StartRun)
    assert sent(second[1], StartRun)
    assert not sent(third[1], StartRun)

    region.report_running("n1", start)
    region.sample("n1", start, 1, final=True)
    exited = AgentRunUpdate(
        task=start.task, token=start.token, state=RunState.STOPPING, evidence={Evidence.EXITED: "1"}
    )
    assert not sent(region.from_node("n1", exited), StartRun)
    assert region.run(start.task).holds_only_disk
    assert region.run(third[0]).state is RunState.QUEUED

    (next_start,) = sent(region.report_ended("n1", start), StartRun)
    assert next_start.task == third[0]


def test_a_guest_that_finds_no_slot_is_evicted_which_uses_no_attempt() -> None:
    region = region_with_slots(2)
    task, out = region.assign(TINY, retries=0)
    (start,) = sent(out, StartRun)
    region.sample("n1", start, 1, final=True)
    region.report_ended("n1", start, exit_code=None, boot_ms=0, evidence={Evidence.NO_SLOT: "1"})
    run = region.run(task)
    assert (run.result.outcome, run.attempts.failures) == (Outcome.EVICTED, ())


def test_a_native_run_that_finds_no_slot_keeps_its_attempts() -> None:
    region = region_with_slots(2)
    task = "projects/eu/tasks/00-0197c3a0-0000-7000-8000-00000000ffff"
    request = CreateNative(
        correlation_id=1, task=task, spec=TINY, principal="op", request_id="n1", request_digest="d"
    )
    (start,) = sent(region.handle(request), StartRun)
    retries = region.run(task).attempts.retries_left
    region.sample("n1", start, 1, final=True)
    out = region.report_ended("n1", start, exit_code=None, evidence={Evidence.NO_SLOT: "1"})
    assert [each.task for each in sent(out, StartRun)] == [task]
    assert region.run(task).attempts.retries_left == retries
