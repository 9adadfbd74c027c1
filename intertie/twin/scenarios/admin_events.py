"""Converts the administrative commands of a scenario to events."""

from collections.abc import Callable, Mapping

from federation.domain.regions.drains import CreateDrain
from federation.domain.regions.states import AdmitRegion, ChangeRegion
from intertie.model.states import RegionState
from regional.domain.events import QuarantineNode

ACTOR, WHY = "op", "requested"
_STATES: Mapping[str, RegionState] = {
    "cordon": RegionState.CORDONED,
    "open": RegionState.ACTIVE,
    "remove": RegionState.REMOVED,
}


def decision(word: str, region: str, place: str) -> Callable[[int], object]:
    """Return the event factory for the command `region ACTION REGION`."""
    if word in _STATES:
        return lambda correlation_id: ChangeRegion(
            correlation_id=correlation_id, region=region, to=_STATES[word], reason=WHY, actor=ACTOR
        )
    if word == "admit":
        return lambda correlation_id: AdmitRegion(
            correlation_id=correlation_id, region=region, jurisdiction=place, actor=ACTOR
        )
    assert word in ("drain", "leave"), f"unknown region action: {word}"
    return lambda correlation_id: CreateDrain(
        correlation_id=correlation_id,
        region=region,
        id=f"drain{correlation_id}",
        reason=WHY,
        actor=ACTOR,
        leave=word == "leave",
    )


def suspicion(node: str) -> Callable[[int], object]:
    """Return the event factory for the command `quarantine NODE`."""
    return lambda correlation_id: QuarantineNode(
        correlation_id=correlation_id,
        node=node,
        reason=WHY,
        actor=ACTOR,
        request_id=f"suspect{correlation_id}",
        request_digest="quarantine",
    )
