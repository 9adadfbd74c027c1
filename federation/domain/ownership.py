"""The rule for access to the work of another member (docs/tasks/shared-projects.md, ADR 38)."""

from collections.abc import Container, Mapping
from enum import Enum

from federation.domain.members import ProjectMembers
from intertie.errors import IntertieError, Reason, error
from intertie.model.members import MemberRole
from intertie.model.task import Task


class AccessKind(Enum):
    """What somebody wants to do with a task, a service or a secret. The value is for messages."""

    READ = "read"
    CHANGE = "change"
    ENTER = "enter"
    HOME = "use the disk or home of"


def access_error(
    members: ProjectMembers,
    user: str | None,
    access: AccessKind,
    resource: str,
    owner: str,
    shared_with: Container[str | None] = (),
) -> IntertieError | None:
    """Return PERMISSION_DENIED, or None if the access is allowed.

    Args:
        members: The roles.
        user: The name of a member of the resource's project, or None for an administrator.
        access: What they want to do.
        resource: A full name, `projects/PROJECT/...`.
        owner: The member who created the resource.
        shared_with: The members whom the owner has let in.
    """
    if user == owner or access is AccessKind.READ:
        return None
    project = resource.split("/")[1]
    manages = user is None or members.role(project, user) is MemberRole.MANAGER
    has_left = members.role(project, owner) is MemberRole.REMOVED
    if access is AccessKind.CHANGE:
        is_allowed = manages
        remedy = f"Ask {owner} or a project manager."
    else:
        is_allowed = user in shared_with or (access is AccessKind.HOME and manages and has_left)
        remedy = f"{owner} can let a member in with `intertie task share ID NAME`."
        if access is AccessKind.HOME:
            remedy += " After a task's end, members can read only its logs and outputs."
    if is_allowed:
        return None
    return error(
        Reason.PERMISSION_DENIED,
        f"{user or 'An administrator'} may not {access.value} {resource}: it belongs to {owner}.",
        remedy=f"{owner} has left. A manager can retry or end their work, and download disks."
        if has_left
        else remedy,
        metadata={"resource": resource},
    )


def shared_users(live: Mapping[str, Task], task: Task) -> tuple[str, ...]:
    """Return the members with whom a task, or its array, is shared. That ends with the task."""
    shared = live.get(task.group or task.id)
    return shared.shared_with if shared else ()
