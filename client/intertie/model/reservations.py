"""Reservations of whole nodes (docs/operate/reservations.md).

reservations.proto describes the fields. Times are UTC milliseconds by the region's clock.
"""

from collections.abc import Collection

from intertie.base.values import Value
from intertie.model.partners import OWN_FEDERATION, federation_of


class NodeReservation(Value, frozen=True, kw_only=True):
    """Nodes that only its holders may use for a period. Without holders, it is maintenance.

    Each of `users` is `PROJECT/NAME` or a pseudonym. An `until_ms` of 0 means until it is deleted.
    """

    name: str
    nodes: tuple[str, ...] = ()
    since_ms: int = 0
    until_ms: int = 0
    projects: tuple[str, ...] = ()
    users: tuple[str, ...] = ()
    reason: str = ""
    unavailable_nodes: tuple[str, ...] = ()

    @property
    def id(self) -> str:
        """The name without the `reservations/` prefix."""
        return self.name.removeprefix("reservations/")

    @property
    def is_maintenance(self) -> bool:
        """Whether nobody may use the nodes."""
        return not (self.projects or self.users)

    def has_ended(self, at_ms: int) -> bool:
        """Return whether the period is over at a time."""
        return 0 < self.until_ms <= at_ms

    def overlap(self, other: "NodeReservation") -> list[str]:
        """Return the nodes that both have at the same time."""
        if self.has_ended(other.since_ms) or other.has_ended(self.since_ms):
            return []
        others = set(other.nodes)
        return [node for node in self.nodes if node in others]

    def is_active(self, at_ms: int) -> bool:
        """Return whether a time is within the period."""
        return self.since_ms <= at_ms and not self.has_ended(at_ms)


class InterruptedRun(Value, frozen=True, kw_only=True):
    """A run that a new reservation stops at `at_ms`, unless it has ended by then."""

    task: str
    user: str = ""
    node: str = ""
    can_save: bool = False
    at_ms: int = 0


def is_holder(
    projects: Collection[str], users: Collection[str], *, project: str, user: str, principal: str
) -> bool:
    """Return whether the holders of a reservation include the submitter of a task.

    Args:
        projects: The projects that hold it.
        users: The people who hold it, as in `NodeReservation`.
        project: The task's project.
        user: The submitter's name, or "" if the region may not know it.
        principal: The submitter's pseudonym.
    """
    if project in projects:
        return True
    # A partner chooses the names and pseudonyms of its users, so it could pose as anyone.
    if federation_of(project) != OWN_FEDERATION:
        return False
    return principal in users or f"{project}/{user}" in users
