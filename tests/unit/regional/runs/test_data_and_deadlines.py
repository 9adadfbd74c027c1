"""A region and a task's data and deadline: staged by digest, judged by place, never beyond time."""

from intertie.model.agent_session import StartRun
from intertie.model.federation_session import AssignAck, RunUpdate
from intertie.model.inputs import FEDERATION
from intertie.model.spec import DataItem, FileRef, Resources, RunSpec, TaskSpec
from intertie.model.states import Outcome
from intertie.residency import Policy, TransferRule
from intertie.runtime.effects import Tick
from intertie.values import changed
from regional.domain.events import PolicyReceived
from tests.support.regional import Ask, Region

SHA = "cd" * 32
RULE = TransferRule(name="eu", data_classes=("personal",), source=("FR",), to=("DE",))
POLICY = Policy(data_classes=(("personal", ""),), rules=(RULE,))
WHOLE = Resources(cpu=4_000)


def with_data(spec: TaskSpec, *at: str, data_class: str = "") -> TaskSpec:
    item = DataItem(name="corpus", uri=f"sha256:{SHA}", size=9, at=at, data_class=data_class)
    return changed(spec, data=(item,))


def test_the_node_gets_data_as_files_and_the_program_its_place(linked: Region, ask: Ask) -> None:
    run = RunSpec(command=("true",), files=(FileRef(path="a.py", sha256="ab" * 32, size=3),))
    _, out = linked.assign(with_data(TaskSpec(run=run)))
    (order,) = ask.sent(out, StartRun)
    assert [(f.path, f.size) for f in order.execution.files] == [("a.py", 3), ("data/corpus", 9)]
    assert [file.mode for file in order.execution.files] == [0o644, 0o444]
    assert order.execution.env["INTERTIE_DATA_CORPUS"] == "data/corpus"


def test_the_region_judges_where_classed_data_come_from_by_itself(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    linked.do(PolicyReceived(revision=1, policy=POLICY))
    classed = with_data(spec, data_class="personal")
    answers = []
    for places in ({FEDERATION: "FR"}, {FEDERATION: "US"}, {}):
        _, out = linked.assign(classed, places=places)
        answers += ask.sent(out, AssignAck)
    assert [ack.accepted for ack in answers] == [True, False, False]
    assert answers[1].reason == "RESIDENCY_VIOLATION"


def test_a_copy_that_is_here_may_be_used_here(linked: Region, ask: Ask, spec: TaskSpec) -> None:
    linked.do(PolicyReceived(revision=1, policy=POLICY))
    _, out = linked.assign(with_data(spec, "eu", data_class="personal"))
    assert [ack.accepted for ack in ask.sent(out, AssignAck)] == [True]


def test_a_run_gets_no_more_time_than_is_left_of_the_deadline(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    limits = []
    for timeout in (0, 5_000, 90_000):
        asked = changed(spec, run=RunSpec(command=("true",), timeout=timeout))
        _, out = linked.assign(asked, deadline_ms=60_000)
        limits += [order.execution.timeout for order in ask.sent(out, StartRun)]
    assert limits == [60_000, 5_000, 60_000]


def test_a_run_that_waits_for_a_node_beyond_the_deadline_times_out(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    linked.assign(changed(spec, resources=WHOLE))
    task, out = linked.assign(changed(spec, resources=WHOLE), deadline_ms=60_000)
    assert not ask.sent(out, StartRun)
    linked.pass_ms(59_000)
    linked.heartbeat()
    assert linked.run(task).is_live
    linked.pass_ms(1_001)
    out = linked.do(Tick())
    (update,) = [u for u in ask.sent(out, RunUpdate) if u.task == task]
    assert update.outcome is Outcome.TIMED_OUT
    assert "deadline" in update.message


def test_a_deadline_outlives_a_restart_of_the_region(linked: Region, spec: TaskSpec) -> None:
    linked.assign(changed(spec, resources=WHOLE))
    task, _ = linked.assign(changed(spec, resources=WHOLE), deadline_ms=60_000)
    linked.restart()
    assert linked.core.deadline is not None
    assert linked.run(task).request.deadline_ms - linked.now.utc_ms == 60_000
