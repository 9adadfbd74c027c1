"""Each writer and rank owns its conditions, and redaction drops only their details."""

from itertools import permutations
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.formats.run_status import format_status
from intertie.model.failure import Diagnosis, EvidenceSource
from intertie.model.gateway import WITHHELD
from intertie.model.report_limits import within_limits
from intertie.model.run_conditions import ConditionKind, ProgressStep, RunCondition, StagingProgress
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Gang, PayloadRef, Resources, RunSpec, TaskSpec
from intertie.model.states import FailureClass, RunState
from regional.domain.events import LinkChanged
from regional.domain.runs.gangs import build_update
from regional.domain.runs.redaction import redacted_update
from regional.domain.runs.run import RegionRank
from regional.server.agent.validation import check_message
from serverlib.model.agent_session import AgentRunUpdate, StartRun
from serverlib.model.evidence import Evidence
from serverlib.wire.agent import agent_message_from_pb, agent_message_to_pb
from tests.support.regional import new_region, sent

K = ConditionKind
SECRET = "patient 17"
FAILING = RunCondition(kind=K.CHECKPOINT_FAILING, detail=SECRET)
FROZEN = Diagnosis(
    failure_class=FailureClass.HANG,
    confidence=0.7,
    source=EvidenceSource.WATCHDOG,
    summary="it has made no progress for 5m",
    evidence=SECRET,
)
WAITS = changed(FROZEN, is_symptom=True)


class PlacedRun:
    """A run whose ranks have got their start commands."""

    def __init__(self, nodes: int) -> None:
        self.region = new_region()
        self.region.connect_federation(lease_ms=3_600_000)
        for n in range(nodes):
            self.region.attach(f"n{n}")
        run = RunSpec(command=("train",))
        spec = TaskSpec(run=run, resources=Resources(cpu=3_000), gang=Gang(nodes=nodes))
        self.start = sent(self.region.assign(spec, retries=0)[1], StartRun)[0]

    @property
    def ranks(self) -> list[RegionRank]:
        return sorted(self.region.core.runs.values(), key=lambda run: run.rank)

    def message(self, state: RunState = RunState.RUNNING, **fields: Any) -> AgentRunUpdate:
        return AgentRunUpdate(task=self.start.task, token=self.start.token, state=state, **fields)

    def report(self, rank: int, **fields: Any) -> list[RunUpdate]:
        return sent(self.region.from_node(self.ranks[rank].node, self.message(**fields)), RunUpdate)

    def link(self, port: int, problem: str) -> None:
        self.region.handle(LinkChanged(key=self.ranks[0].key, port=port, problem=problem))

    def kinds(self) -> set[tuple[ConditionKind, int | None, int]]:
        return {(each.kind, each.rank, each.port) for each in build_update(self.ranks).conditions}

    def redacted(self) -> RunUpdate:
        head = self.ranks[0]
        spec = changed(head.spec, payload=PayloadRef(sha256="a" * 64, salt="s"))
        request = changed(head.request, spec=spec)
        update = redacted_update([changed(rank, request=request) for rank in self.ranks])
        assert SECRET not in repr(update)
        assert update.is_redacted == (SECRET in repr(build_update(self.ranks)))
        return update


def test_a_failing_checkpoint_stays_until_its_own_rank_saves() -> None:
    run = PlacedRun(2)
    run.report(0, conditions=(FAILING,))
    for stall in (WAITS, FROZEN, None):
        run.report(1, diagnosis=stall)
        assert (K.CHECKPOINT_FAILING, 0, 0) in run.kinds()
    assert not run.report(0, conditions=(FAILING,)), "a repetition is no change"
    assert run.report(0)[-1].conditions == ()


@pytest.mark.parametrize("ports", list(permutations((80, 81))))
def test_writers_do_not_hide_each_other(ports: tuple[int, int]) -> None:
    run = PlacedRun(1)
    run.report(0, conditions=(FAILING,), diagnosis=FROZEN)
    run.link(80, SECRET)
    run.link(81, SECRET)
    assert len(run.redacted().conditions) == 4
    run.link(ports[0], "")
    run.report(0, conditions=(FAILING,))
    assert run.kinds() == {(K.CHECKPOINT_FAILING, None, 0), (K.LINK_DOWN, None, ports[1])}


def test_conditions_keep_their_age_over_a_restart_and_can_still_be_cleared() -> None:
    run = PlacedRun(1)
    before = run.report(0, conditions=(FAILING,), diagnosis=FROZEN)[-1].conditions
    run.region.advance_ms(2_000)
    run.region.restart()
    run.region.connect_federation()
    run.region.attach("n0", runs=(run.start,))
    assert run.ranks[0].conditions == before
    after = run.report(0, conditions=(changed(FAILING, detail="other", since_ms=1),))[-1]
    assert after.conditions == (changed(before[0], detail="other"),)


def test_a_restricted_run_shows_its_progress_and_conditions_without_details() -> None:
    run = PlacedRun(1)
    progress = StagingProgress(ProgressStep.DOWNLOADING, "data[0]", 30, 100, 7, SECRET)
    run.report(0, state=RunState.STAGING, progress=progress)
    assert run.redacted().progress == changed(progress, detail="")
    run.report(0, conditions=(FAILING,))
    update = run.redacted()
    assert format_status(update.conditions, update.progress) == "the checkpoint is not being saved"
    incomplete = RunCondition(kind=K.HOME_INCOMPLETE, detail=SECRET)
    unused = RunCondition(kind=K.DEVICE_UNUSED)
    run.report(0, state=RunState.ENDED, exit_code=0, conditions=(FAILING, incomplete, unused))
    assert {each.kind for each in run.redacted().conditions} == {K.HOME_INCOMPLETE, K.DEVICE_UNUSED}


@pytest.mark.parametrize("key", sorted(set(Evidence) - {Evidence.DEVICE_MEMORY}))
def test_no_evidence_of_a_restricted_run_reaches_the_federation(key: Evidence) -> None:
    """The text of DEVICE_MEMORY has only the node's measurement."""
    run = PlacedRun(2)
    for rank in (1, 0):
        run.report(rank, state=RunState.ENDED, exit_code=1, evidence={key: SECRET})
        run.redacted()


def test_a_restricted_run_keeps_the_summary_of_its_diagnosis() -> None:
    run = PlacedRun(2)
    run.report(1, diagnosis=FROZEN, evidence={Evidence.HANG_TIMEOUT: "1"})
    for rank in (1, 0):
        run.report(rank, state=RunState.ENDED, signal=9)
    assert build_update(run.ranks).message.endswith(FROZEN.message)
    assert run.redacted().message.endswith(f"{FROZEN.summary}: {WITHHELD}")


def test_a_node_cannot_write_for_others_or_without_limit() -> None:
    run = PlacedRun(2)
    for conditions in ((RunCondition(kind=K.LINK_DOWN),), (FAILING, FAILING)):
        with pytest.raises(IntertieError, match="conditions"):
            check_message(run.message(conditions=conditions))
    unknown = agent_message_to_pb(run.message(evidence={"other": "1"}))
    assert agent_message_from_pb(unknown) == run.message(evidence={})
    run.report(0, conditions=(changed(FAILING, detail="x" * 10**6, rank=1, port=5),))
    assert run.kinds() == {(K.CHECKPOINT_FAILING, 0, 0)}
    assert len(repr(run.ranks[0].conditions)) < 3_000


@pytest.mark.parametrize(("done", "total", "rate"), [(-1, -1, -1), (2**62, 1, 0), (0, 2**62, 1)])
def test_the_report_of_a_hostile_region_is_bounded(done: int, total: int, rate: int) -> None:
    text = "\x1b" * 100_000
    flood = tuple(RunCondition(kind=kind, detail=text) for kind in K for _ in range(100))
    progress = StagingProgress(ProgressStep.DOWNLOADING, text, done, total, rate, text)
    honest = build_update(PlacedRun(1).ranks)
    update = within_limits(changed(honest, conditions=flood, progress=progress))
    assert {each.kind for each in update.conditions} == set(K)
    assert update.progress is not None
    assert 0 <= update.progress.done_bytes <= update.progress.total_bytes
    shown = format_status(update.conditions, update.progress)
    assert shown.isprintable()
    assert len(shown) < 10_000 * len(K)


def test_a_rank_that_fails_beside_an_unreachable_one_keeps_its_detail() -> None:
    run = PlacedRun(2)
    run.region.detach(run.ranks[1].node)
    run.report(0, state=RunState.ENDED, evidence={Evidence.STAGING_USER: SECRET})
    assert run.ranks[0].message.endswith(f"was unreachable: {SECRET}")
    run.redacted()
