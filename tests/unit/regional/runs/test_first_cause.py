"""The region blames the rank that caused a gang to fail or hang, in any order of reports."""

import pytest

from intertie.base.values import changed
from intertie.formats.run_status import format_status
from intertie.model.failure import Diagnosis, EvidenceSource
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Gang, Resources, RunSpec, TaskSpec
from intertie.model.states import FailureClass, RunState
from regional.domain.execution.first_cause import HOLD_MS
from serverlib.model.agent_session import AckRun, AgentRunUpdate, StartRun, StopRun
from serverlib.model.evidence import Evidence
from tests.support.regional import Region, new_region, sent

F = FailureClass
RESET = Diagnosis(
    failure_class=F.COMMUNICATION,
    confidence=0.7,
    source=EvidenceSource.LOG,
    summary="it lost contact with another rank",
    evidence="patient 17",
    is_symptom=True,
)
WAITS = changed(RESET, failure_class=F.HANG, summary="it has made no progress for 5m")
FROZEN = changed(WAITS, is_symptom=False)


class Pair:
    """A running gang on n1 and n2."""

    def __init__(self) -> None:
        self.region: Region = new_region()
        self.region.connect_federation(lease_ms=3_600_000)
        self.region.attach("n1")
        self.region.attach("n2")
        run = RunSpec(command=("train",))
        spec = TaskSpec(run=run, resources=Resources(cpu=3_000), gang=Gang(nodes=2))
        out = self.region.assign(spec, retries=0)[1]
        self.starts = {node: sent(out, StartRun, node=node)[0] for node in ("n1", "n2")}
        for node, start in self.starts.items():
            self.region.report_running(node, start)

    def end(self, node: str, diagnosis: Diagnosis | None) -> list[object]:
        return self.region.report_ended(node, self.starts[node], exit_code=1, diagnosis=diagnosis)

    def stall(self, node: str, diagnosis: Diagnosis | None, overdue: bool = False) -> list[object]:
        start = self.starts[node]
        update = AgentRunUpdate(
            task=start.task,
            token=start.token,
            state=RunState.RUNNING,
            diagnosis=diagnosis,
            evidence={Evidence.HANG_TIMEOUT: "1"} if overdue else {},
        )
        return self.region.from_node(node, update)


@pytest.fixture
def pair() -> Pair:
    return Pair()


def _blamed(out: list[object]) -> list[tuple[str, FailureClass | None]]:
    return [(f.node, f.failure_class) for f in sent(out, RunUpdate)[-1].failures]


def test_a_symptom_waits_for_the_cause(pair: Pair) -> None:
    assert not sent(pair.end("n1", RESET), AckRun)
    assert sent(pair.end("n2", None), StopRun, node="n1")
    assert _blamed(pair.end("n1", RESET)) == [("n2", F.USER)]


def test_among_symptoms_the_earliest_is_the_cause(pair: Pair) -> None:
    pair.end("n1", changed(RESET, at_ms=1))
    assert _blamed(pair.end("n2", changed(RESET, at_ms=2))) == [("n1", F.COMMUNICATION)]


def test_a_symptom_without_a_cause_counts_after_a_while(pair: Pair) -> None:
    pair.end("n1", RESET)
    for _ in range(HOLD_MS // 1_000):
        pair.region.advance_ms(1_000)
        pair.region.heartbeat("n1")
        pair.region.heartbeat("n2")
    out = pair.end("n1", RESET)
    assert sent(out, AckRun, node="n1")
    assert sent(out, StopRun, node="n2")


def test_a_timeout_is_blamed_on_the_frozen_rank(pair: Pair) -> None:
    update = sent(pair.stall("n2", FROZEN), RunUpdate)[-1]
    expected = f"rank {pair.starts['n2'].rank}: possible hang: it has made no progress"
    assert format_status(update.conditions, None).startswith(expected)
    assert sent(pair.end("n1", RESET), StopRun, node="n2")
    pair.end("n2", None)
    assert _blamed(pair.end("n1", RESET)) == [("n2", F.HANG)]


def test_a_rank_may_wait_while_another_one_works(pair: Pair) -> None:
    out = pair.stall("n1", WAITS, overdue=True)
    assert not sent(out, StopRun)
    assert not sent(out, RunUpdate)
    out = pair.stall("n2", changed(WAITS, confidence=0.8), overdue=True)
    assert sent(out, StopRun) == sent(out, StopRun, node="n2") != []


def test_a_rank_that_still_waits_after_the_others_have_succeeded_is_stopped(pair: Pair) -> None:
    pair.stall("n1", WAITS, overdue=True)
    assert sent(pair.region.report_ended("n2", pair.starts["n2"]), StopRun, node="n1")
