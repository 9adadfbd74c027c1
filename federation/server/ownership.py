"""Who may do what within a project (docs/tasks/shared-projects.md, ADR 38)."""

from federation.server.task.reader import TaskReader
from intertie.errors import Reason, error
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.model.members import MemberRole


def is_manager(tasks: TaskReader, caller: Identity, project: str) -> bool:
    """Return whether the caller is a manager of the project, or an administrator."""
    if caller.project != project:
        return caller.role is Role.ADMIN
    return tasks.core.members.role(project, caller.name) is MemberRole.MANAGER


def require_manager(tasks: TaskReader, caller: Identity, project: str, action: str) -> None:
    """Raise PERMISSION_DENIED unless `is_manager`. `action` is a phrase like "remove members"."""
    if not is_manager(tasks, caller, project):
        who = f"a manager of project {project[:63]}" if project else "an administrator"
        message = f"{caller} may not {action}."
        raise error(Reason.PERMISSION_DENIED, message, remedy=f"Ask {who}.")
