"""The members of a project (docs/tasks/shared-projects.md)."""

from enum import StrEnum

from intertie.base.values import Value


class MemberRole(StrEnum):
    """What a name stands for. A removed name stays taken, so that nobody inherits its data."""

    MEMBER = "member"
    MANAGER = "manager"
    SERVICE = "service"
    REMOVED = "removed"


class ProjectMember(Value, frozen=True, kw_only=True):
    """A person or a service account. With `by_group`, an OIDC group makes them a manager."""

    project: str
    name: str
    role: MemberRole = MemberRole.MEMBER
    by_group: bool = False


class MemberRemoval(Value, frozen=True, kw_only=True):
    """What a member had when they were removed. enrollment_service.proto describes the fields."""

    keys: tuple[str, ...] = ()
    service_accounts: tuple[str, ...] = ()
    tasks: tuple[str, ...] = ()
    task_count: int = 0
    workspaces: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    was_last_manager: bool = False
