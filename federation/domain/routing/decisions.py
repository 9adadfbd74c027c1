"""Replay a stored routing decision and compare its inputs with the current ones.

A replay samples regions again from the stored weights and seed, and ranks the stored offers again.
It needs nothing but the decision's row.
"""

from collections.abc import Iterable, Mapping

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing.ranking import rank
from federation.domain.routing.sampling import sample
from intertie.model.decision import Decision
from intertie.model.spec import Objective

DECISION = "decision"
"""Row kind of decisions, in the shard of the first assigned task. The key is `ID/RUN`."""
DECISION_RETENTION_MS = 7 * 24 * 3_600_000


def replay_differences(decision: Decision) -> tuple[str, ...]:
    """Replay a decision and describe each difference from the stored result."""
    notes: list[str] = []
    weights = [candidate.weight for candidate in decision.candidates]
    indices = sample(weights, decision.seed, decision.count)
    replayed = tuple(decision.candidates[index].region for index in indices)
    if replayed != decision.sampled:
        notes.append(f"sampled regions: {_join(decision.sampled)} then, {_join(replayed)} now")
    if not all(part.score.run_ms for part in decision.offer_parts):
        return (*notes, "order of offers: version 0.6 ranked them by other rules")
    order = rank(decision.offer_parts, Objective(decision.objective))
    if tuple(order) != decision.offer_parts:
        then, now = (
            _join(part.region for part in parts) for parts in (decision.offer_parts, order)
        )
        notes.append(f"order of offers: {then} then, {now} now")
    remaining = decision.units
    assert remaining >= 0, "the number of tasks cannot be negative"
    for part in order:
        if part.assigned_units > min(part.units, remaining):
            notes.append(
                f"{part.region}: {part.assigned_units} were taken of {min(part.units, remaining)}"
            )
        remaining -= part.assigned_units
    return tuple(notes)


def changed_inputs(
    decision: Decision, members: Mapping[str, FleetMember], inputs: str
) -> tuple[str, ...]:
    """Describe the inputs of a decision that have changed. `inputs` is `Router.input_revisions`."""
    notes: list[str] = []
    for candidate in decision.candidates:
        member = members.get(candidate.region)
        if not candidate.region:
            continue
        summary = member.summary if member is not None else None
        if summary is None:
            notes.append(f"{candidate.region}: summary {candidate.revision} then, none now")
        elif (summary.incarnation, summary.revision) != (candidate.incarnation, candidate.revision):
            notes.append(
                f"{candidate.region}: summary {candidate.revision} then, {summary.revision} now"
            )
    if decision.inputs != inputs:
        notes.append(f"{decision.inputs} then, {inputs} now")
    return tuple(notes)


def _join(names: Iterable[str]) -> str:
    return ", ".join(names) or "none"
