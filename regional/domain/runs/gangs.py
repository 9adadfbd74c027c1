"""What ties the ranks of a run: they start together, and what ends one ends the others.

Placement gives nodes to all of them or to none. When one is lost and may start elsewhere, the
others are stopped and wait again with it; when one ends otherwise than well, they end as it did.
When one has succeeded, the others go on. A run of one node is a gang of one, for which nothing of
this does anything. To the federation a run is one, whatever its ranks.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from intertie.model.federation_session import InventoryEntry, RunUpdate
from intertie.model.outputs import BUNDLE_PREFIX, missing_outputs
from intertie.model.states import FailureClass, Outcome, RunState
from intertie.values import changed
from regional.domain.runs.checkpoints import newest_checkpoint
from regional.domain.runs.classify import Cause
from regional.domain.runs.run import RegionRun, StopRequest

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

_OF_PROGRAMS = frozenset({FailureClass.USER, FailureClass.UNKNOWN})
"""How a program ends that has lost touch with another: by an exit code or a signal of its own."""
_ADVANCES = (RunState.QUEUED, RunState.STAGING, RunState.STARTING, RunState.RUNNING)


def gather(core: "RegionCore", run: RegionRun, cause: Cause, *, again: bool) -> None:
    """A rank has ended, or waits `requeue`: the others do as it does, unless it succeeded."""
    assert 0 <= run.rank < run.resources.nodes, "a gang has as many ranks as nodes"
    if run.resources.nodes == 1 or (cause.outcome is Outcome.SUCCEEDED and not again):
        return
    order = StopRequest(
        outcome=Outcome.LOST if again else cause.outcome,
        reason=f"rank {run.rank} on {run.node or 'no node'}: {cause.message}",
        cause=cause.cause,
        caused_by_rank=run.rank,
        requeue=again,
    )
    for other in core.ranks(run):
        waits = again and other.state is RunState.QUEUED
        is_told = other.stop is not None and (again or not other.stop.requeue)
        if other.rank != run.rank and other.is_live and not waits and not is_told:
            core.downward.stop_rank(other, order)


def blamed(core: "RegionCore", run: RegionRun, cause: Cause) -> Cause:
    """What a rank died of whose program gave up: another rank, if that one's node is silent."""
    if run.resources.nodes == 1 or cause.failure_class not in _OF_PROGRAMS:
        return cause
    away = [other for other in core.ranks(run) if other.node in core.downward.silent]
    if not away:
        return cause
    why = f"{cause.message} while {away[0].node}, with rank {away[0].rank}, was unreachable"
    return Cause(Outcome.LOST, None, "region", why)


def require_outputs(ranks: Sequence[RegionRun], run: RegionRun, cause: Cause) -> Cause:
    """Fail the last rank of a successful gang if no rank wrote one of the declared outputs."""
    others = [other for other in ranks if other.rank != run.rank]
    if not others or {cause.outcome, *(other.outcome for other in others)} != {Outcome.SUCCEEDED}:
        return cause
    paths = [file.path for rank in (run, *others) for file in rank.outputs]
    if any(path.startswith(BUNDLE_PREFIX) for path in paths):
        return cause  # its file names are in a blob, which the scheduler does not read
    missing = missing_outputs([output.path for output in run.spec.outputs], paths)
    return Cause(Outcome.FAILED, FailureClass.USER, "task", missing) if missing else cause


def gang_state(ranks: Sequence[RegionRun]) -> RunState:
    """That of the rank that is least far; a run ends with its last rank.

    One of which some ranks wait again while others are on their nodes is being stopped.
    """
    live = {run.state for run in ranks if run.is_live}
    if not live:
        return RunState.ENDED
    if RunState.STOPPING in live or (RunState.QUEUED in live and len(live) > 1):
        return RunState.STOPPING
    return min(live, key=_ADVANCES.index)


def gang_revision(ranks: Sequence[RegionRun]) -> int:
    """Grows with each change of any rank."""
    return sum(run.revision for run in ranks)


def inventory_entry(ranks: Sequence[RegionRun]) -> InventoryEntry:
    """The run in a digest."""
    return InventoryEntry(
        task=ranks[0].task,
        token=max(run.token for run in ranks),
        state=gang_state(ranks),
        revision=gang_revision(ranks),
    )


def build_update(ranks: Sequence[RegionRun]) -> RunUpdate:
    """The whole state of a run: how it ended is how the first rank ended that did not succeed."""
    assert [run.rank for run in ranks] == list(range(len(ranks))), "all ranks, in order"
    head, state = ranks[0], gang_state(ranks)
    assert state is not RunState.ENDED or all(run.outcome for run in ranks), "an end has an outcome"
    telling = [r for r in ranks if r.outcome is not Outcome.SUCCEEDED and r.follows < 0]
    first = telling[0] if telling and state is RunState.ENDED else head
    has_begun = all(run.started_ms for run in ranks)
    is_gang = len(ranks) > 1
    return RunUpdate(
        task=head.task,
        token=max(run.token for run in ranks),
        revision=gang_revision(ranks),
        state=state,
        outcome=first.outcome if state is RunState.ENDED else None,
        node=first.node,
        placements=head.placements,
        started_ms=max(run.started_ms for run in ranks) if has_begun else 0,
        ended_ms=max(run.ended_ms for run in ranks) if state is RunState.ENDED else 0,
        exit_code=first.exit_code,
        signal=first.signal,
        failure_class=first.failure_class,
        cause=first.cause,
        message=_message(ranks, first) if is_gang else head.message,
        useful_ms=head.run_ms - head.lost_ms if state is RunState.ENDED else 0,
        run_ms=max(run.run_ms for run in ranks),
        lost_ms=head.lost_ms,
        reclaimed_ms=head.reclaimed_ms,
        resumed_step=head.resumed_step,
        checkpoint=newest_checkpoint(ranks),
        outputs=tuple(changed(file, rank=run.rank) for run in ranks for file in run.outputs),
        logs=head.logs,
        excluded=excluded_nodes(ranks),
        failures=tuple(failure for run in ranks for failure in run.failures),
        attestation=next((run.attestation for run in ranks if run.attestation), None),
        wait=next((run.wait for run in ranks if run.wait), None),
        nodes=tuple(run.node for run in ranks) if is_gang and any(r.node for r in ranks) else (),
    )


def excluded_nodes(ranks: Sequence[RegionRun]) -> tuple[str, ...]:
    """Nodes that a run is not to be tried on again: what failed one rank is shunned by all."""
    if len(ranks) == 1:
        return ranks[0].excluded
    return tuple(sorted({node for run in ranks for node in run.excluded}))


def _message(ranks: Sequence[RegionRun], first: RegionRun) -> str:
    """What there is to say, and of which rank."""
    told = first if first.message else next((run for run in ranks if run.message), first)
    return f"rank {told.rank} on {told.node}: {told.message}" if told.message else ""
