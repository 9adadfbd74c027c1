"""Converts the administrative commands of a scenario to events."""

from collections.abc import Callable, Mapping

from federation.domain.events import AdmitRegion, ChangeRegion, CreateDrain
from intertie.model.states import RegionState
from regional.domain.events import QuarantineNode, ReturnReclaim

ACTOR, REASON = "op", "requested"
_STATES: Mapping[str, RegionState] = {
    "cordon": RegionState.CORDONED,
    "open": RegionState.ACTIVE,
    "remove": RegionState.REMOVED,
}


def region_event(action: str, region: str, jurisdiction: str) -> Callable[[int], object]:
    """Return the event factory for the command `region ACTION REGION`."""
    if action in _STATES:
        return lambda correlation_id: ChangeRegion(
            correlation_id=correlation_id,
            region=region,
            to=_STATES[action],
            reason=REASON,
            actor=ACTOR,
        )
    if action == "admit":
        return lambda correlation_id: AdmitRegion(
            correlation_id=correlation_id, region=region, jurisdiction=jurisdiction, actor=ACTOR
        )
    assert action in ("drain", "leave"), f"unknown region action: {action}"
    return lambda correlation_id: CreateDrain(
        correlation_id=correlation_id,
        region=region,
        id=f"drain{correlation_id}",
        reason=REASON,
        actor=ACTOR,
        leave=action == "leave",
    )


def quarantine_event(node: str) -> Callable[[int], object]:
    """Return the event factory for the command `quarantine NODE`."""
    return lambda correlation_id: QuarantineNode(
        correlation_id=correlation_id,
        node=node,
        reason=REASON,
        actor=ACTOR,
        request_id=f"suspect{correlation_id}",
        request_digest="quarantine",
    )


def return_event(name: str, correlation_id: int) -> ReturnReclaim:
    """Return the event that ends a reclaim."""
    return ReturnReclaim(correlation_id=correlation_id, name=name, request_id="", request_digest="")
