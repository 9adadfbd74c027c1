"""Input data and task deadlines in the region."""

import pytest

from intertie.base.values import changed
from intertie.model.inputs import FEDERATION
from intertie.model.run_update import RunUpdate
from intertie.model.spec import DataItem, FileRef, Resources, RunSpec, TaskSpec
from intertie.model.states import Outcome
from intertie.rules.residency import Policy, TransferRule
from regional.domain.events import PolicyReceived
from serverlib.model.agent_session import StartRun
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import AssignAck
from serverlib.runtime.effects import Tick
from tests.support.regional import (
    Region,
    sent,
)

SHA = "cd" * 32
RULE = TransferRule(name="eu", data_classes=("personal",), source=("FR",), to=("DE",))
POLICY = Policy(data_classes=(("personal", ""),), rules=(RULE,))
WHOLE = Resources(cpu=4_000)


def with_data(spec: TaskSpec, *at: str, data_class: str = "") -> TaskSpec:
    item = DataItem(name="corpus", uri=f"sha256:{SHA}", size=9, at=at, data_class=data_class)
    return changed(spec, data=(item,))


def test_input_data_becomes_staged_files_and_a_variable(connected: Region) -> None:
    run = RunSpec(command=("true",), files=(FileRef(path="a.py", sha256="ab" * 32, size=3),))
    _, out = connected.assign(with_data(TaskSpec(run=run)))
    (start,) = sent(out, StartRun)
    assert [(f.path, f.size) for f in start.execution.files] == [("a.py", 3), ("data/corpus", 9)]
    assert [file.mode for file in start.execution.files] == [0o644, 0o444]
    assert start.execution.env["INTERTIE_DATA_CORPUS"] == "data/corpus"


def test_region_checks_the_origin_of_classified_data(connected: Region, spec: TaskSpec) -> None:
    connected.handle(PolicyReceived(revision=1, policy=POLICY))
    classed = with_data(spec, data_class="personal")
    answers = []
    for places in ({FEDERATION: "FR"}, {FEDERATION: "US"}, {}):
        _, out = connected.assign(classed, places=places)
        answers += sent(out, AssignAck)
    assert [ack.accepted for ack in answers] == [True, False, False]
    assert answers[1].reason == "RESIDENCY_VIOLATION"


def test_local_copy_of_classified_data_is_allowed(connected: Region, spec: TaskSpec) -> None:
    connected.handle(PolicyReceived(revision=1, policy=POLICY))
    _, out = connected.assign(with_data(spec, "eu", data_class="personal"))
    assert [ack.accepted for ack in sent(out, AssignAck)] == [True]


def test_time_limit_is_capped_by_the_deadline(connected: Region, spec: TaskSpec) -> None:
    limits = []
    for timeout in (0, 5_000, 90_000):
        common = changed(spec, run=RunSpec(command=("true",), timeout=timeout))
        _, out = connected.assign(common, deadline_ms=60_000)
        limits += [start.execution.timeout for start in sent(out, StartRun)]
    assert limits == [60_000, 5_000, 60_000]


@pytest.mark.parametrize(
    ("timeout", "field"),
    [(0, "tolerance.deadline"), (5_000, "run.timeout"), (90_000, "tolerance.deadline")],
)
def test_timed_out_run_names_the_limit_that_ended_it(
    connected: Region, spec: TaskSpec, timeout: int, field: str
) -> None:
    spec = changed(spec, run=RunSpec(command=("true",), timeout=timeout))
    (start,) = sent(connected.assign(spec, deadline_ms=60_000)[1], StartRun)
    out = connected.report_ended("n1", start, signal=15, evidence={Evidence.TIMEOUT: "1"})
    assert sent(out, RunUpdate)[-1].message == f"it exceeded {field}"


def test_queued_run_times_out_at_the_deadline(connected: Region, spec: TaskSpec) -> None:
    connected.assign(changed(spec, resources=WHOLE))
    task, out = connected.assign(changed(spec, resources=WHOLE), deadline_ms=60_000)
    assert not sent(out, StartRun)
    connected.advance_ms(59_000)
    connected.heartbeat()
    assert connected.run(task).is_live
    connected.advance_ms(1_001)
    out = connected.handle(Tick())
    update = [u for u in sent(out, RunUpdate) if u.task == task][-1]
    assert update.outcome is Outcome.TIMED_OUT
    assert "deadline" in update.message


def test_deadline_survives_a_restart(connected: Region, spec: TaskSpec) -> None:
    connected.assign(changed(spec, resources=WHOLE))
    task, _ = connected.assign(changed(spec, resources=WHOLE), deadline_ms=60_000)
    connected.restart()
    assert connected.core.deadline is not None
    assert connected.run(task).request.deadline_ms - connected.now.utc_ms == 60_000
