"""The sentence that tells users about a reservation. It does not name the holders."""

from collections.abc import Sequence

from intertie.model.days import format_utc
from intertie.model.reservations import NodeReservation
from intertie.model.texts import abbreviated


def format_reservation(reservation: NodeReservation, nodes: Sequence[str], now_ms: int) -> str:
    """Return a text for users, such as `w1 is in maintenance until TIME (new fans)`."""
    subject = f"{abbreviated(nodes, 3)} {'are' if len(nodes) > 1 else 'is'}"
    what = "in maintenance" if reservation.is_maintenance else "reserved"
    since = f" from {format_utc(reservation.since_ms)}" if now_ms < reservation.since_ms else ""
    until = format_utc(reservation.until_ms) if reservation.until_ms else "further notice"
    return f"{subject} {what}{since} until {until} ({reservation.reason})"
