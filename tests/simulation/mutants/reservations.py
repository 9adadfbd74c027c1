"""Mutants of the reservations of nodes."""

from tests.simulation.mutants.rewriting import Cut, Mutant

MUTANTS = (
    Mutant(
        "place_on_reserved_node",
        "A reserved node gets no run of others",
        ("I26",),
        (
            Cut(
                "regional.domain.scheduler.reservations:Reservations.excluded",
                "nodes |= self.closed(job)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "give_notice_at_the_start",
        "A run gets its notice so early that it has left when a reservation begins",
        ("I26",),
        (
            Cut(
                "regional.domain.nodes.reservations:NodeReservations._warn_or_stop",
                "now_ms < conflict.due_ms",
                "now_ms < conflict.reservation.since_ms + 1_000",
            ),
        ),
    ),
)
