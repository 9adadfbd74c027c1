"""Apply the rule of `federation.domain.ownership` to callers, and audit what it allows."""

from collections.abc import Sequence

from federation.domain.ownership import AccessKind, access_error, shared_users
from federation.domain.tasks.dependencies import find_live
from federation.server.task.reader import TaskReader
from intertie.errors import IntertieError, Reason, error
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.model.links import link_references
from intertie.model.members import MemberRole
from intertie.model.names import TaskName
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from serverlib.model.copies import COPY_CONSUMERS
from serverlib.rpc.audit_trail import AuditTrail
from serverlib.rpc.call import caller as current_caller
from serverlib.rpc.layers.authorization import denied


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


def member_name(caller: Identity) -> str | None:
    """Return the name of a project's member. An administrator of the same name is not that user."""
    return caller.name if caller.role is Role.PROJECT else None


def require_owner(tasks: TaskReader, caller: Identity, resource: str, owner: str) -> None:
    """Raise PERMISSION_DENIED unless the caller may change a resource. Its method is audited."""
    user = member_name(caller)
    if refusal := access_error(tasks.core.members, user, AccessKind.CHANGE, resource, owner):
        raise refusal


def task_access_error(
    tasks: TaskReader, user: str | None, access: AccessKind, task: Task
) -> IntertieError | None:
    """Return why a `member_name` may not access a task, or None."""
    shared_with = shared_users(tasks.core.tasks.live, task)
    return access_error(tasks.core.members, user, access, str(task.name), task.user, shared_with)


class Ownership:
    """Authorizes the current call for a task. `TaskReader.get_for` does that for regions."""

    def __init__(self, tasks: TaskReader, trail: AuditTrail) -> None:
        self._tasks = tasks
        self._trail = trail

    def refusal(self, access: AccessKind, task: Task) -> IntertieError | None:
        """Return the error that `check` would raise, or None."""
        caller = current_caller()
        if caller.role is Role.SCHEDULER:
            return None
        return task_access_error(self._tasks, member_name(caller), access, task)

    async def check(self, access: AccessKind, task: Task) -> None:
        """Raise PERMISSION_DENIED, or record an access to the task of another person."""
        caller = current_caller()
        if caller.role is Role.SCHEDULER or member_name(caller) == task.user:
            return
        if refusal := self.refusal(access, task):
            raise refusal
        if access is AccessKind.CHANGE and caller.role is Role.ADMIN:
            return  # The audit log already has the call.
        name = str(TaskName(task.project, task.group or task.id))
        await self._trail.record_access(access.name.title(), str(caller), name, task.user)

    async def record_changes(self, tasks: Sequence[Task]) -> None:
        """Record which tasks of other persons a batch changes. Its call names only the project."""
        caller = current_caller()
        user = member_name(caller)
        owners = {
            str(TaskName(task.project, task.group or task.id)): task.user
            for task in tasks
            if task.user != user
        }
        await self._trail.record_accesses(AccessKind.CHANGE.name.title(), str(caller), owners)

    async def checkpoint_refusal(self, task: Task, consumer: str) -> IntertieError | None:
        """Return why the caller may not read a checkpoint. A region names its task, `consumer`."""
        name = str(task.name)
        if current_caller().role is not Role.SCHEDULER or consumer in ("", name, *COPY_CONSUMERS):
            return self.refusal(AccessKind.HOME, task)
        # Any member can use the task's outputs as an input, in a region of their choice.
        origin = (await self._tasks.get(TaskName.parse(consumer, "consumer"))).resumed_from
        if origin is not None and origin.task == name:
            return None
        return denied(f"{consumer} does not resume from {name}.")

    async def check_checkpoint(self, task: Task, consumer: str = "") -> None:
        """Like `check`. A snapshot is private, because it has the task's whole disk or home."""
        if refusal := await self.checkpoint_refusal(task, consumer):
            raise refusal
        await self.check(AccessKind.HOME, task)

    async def check_spec(self, project: str, spec: TaskSpec) -> None:
        """Check the service that a spec replaces, and the live tasks that it connects to."""
        user = member_name(current_caller())
        if spec.service and (refusal := self._tasks.core.deploy_error(project, user, spec)):
            raise refusal
        for _, id_ in link_references(spec):
            if current_caller().run:
                await self._tasks.get(TaskName.parse(f"projects/{project}/tasks/{id_}", "connect"))
            target = find_live(self._tasks.core.tasks.live, id_)
            if target is not None and target.project == project:
                await self.check(AccessKind.ENTER, target)
