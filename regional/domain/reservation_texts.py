"""The sentence that tells users about a reservation. It does not name the holders."""

from collections.abc import Sequence

from intertie.model.days import format_utc
from intertie.model.reservations import NodeReservation
from intertie.model.texts import abbreviated


def format_reservation(
    reservation: NodeReservation, nodes: Sequence[str], now_ms: int, *, for_partner: bool = False
) -> str:
    """Return a text for users, such as `w1 is in maintenance until TIME (new fans)`."""
    what = "in maintenance" if reservation.is_maintenance else "reserved"
    since = f" from {format_utc(reservation.since_ms)}" if now_ms < reservation.since_ms else ""
    until = format_utc(reservation.until_ms) if reservation.until_ms else "further notice"
    text = f"{nodes_are(nodes, for_partner=for_partner)} {what}{since} until {until}"
    return text if for_partner else f"{text} ({reservation.reason})"


def nodes_are(nodes: Sequence[str], *, for_partner: bool) -> str:
    """Return the start of a sentence about nodes. A partner gets only their number."""
    if len(nodes) == 1:
        return "a node is" if for_partner else f"{nodes[0]} is"
    return f"{len(nodes)} nodes are" if for_partner else f"{abbreviated(nodes, 3)} are"
