"""Whose work a user may change. Pages hide the other buttons, and the API decides."""

from collections.abc import Iterable

from intertie.model.members import MemberRole
from intertie.sdk.membership.admin import AdminClient
from serverlib.console.visit import Visit


async def changeable_owners(visit: Visit, owners: Iterable[str]) -> set[str]:
    """Return those `owners` whose work the user may change: all, for a manager, or else itself."""
    wanted, user = set(owners), visit.identity
    if user.project is None or wanted <= {user.name}:
        return wanted
    async for member in AdminClient(visit.connection).list_members(user.project):
        if member.name == user.name and member.role is MemberRole.MANAGER:
            return wanted
    return wanted & {user.name}
