"""Serve ShareTask."""

from federation.domain.events import ShareTask
from federation.server.task.reader import TaskReader
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.errors import Reason, error, invalid
from intertie.identity.identity import Identity
from intertie.model.members import MemberRole
from intertie.model.names import TaskName
from intertie.model.task import Task
from serverlib.runtime.commit_loop import CommitLoop

MAX_USERS = 100


async def share_task(
    commit_loop: CommitLoop, tasks: TaskReader, request: pb.ShareTaskRequest, caller: Identity
) -> Task:
    """Let members into a task. Not even a manager may do that in place of its owner."""
    task = await tasks.get(TaskName.parse(request.name))
    if task.user != caller.name:
        message = f"{caller.name} may not share {task.name}: it belongs to {task.user}."
        raise error(Reason.PERMISSION_DENIED, message, remedy=f"Ask {task.user}.")
    if task.group:
        raise invalid("name", "is a member of an array", remedy=f"Share the array {task.group}.")
    if task.is_final:
        remedy = "All members can already read its logs and outputs."
        raise error(Reason.WRONG_STATE, f"{task.name} has ended.", remedy=remedy)
    if len(request.users) > MAX_USERS:
        raise invalid("users", f"has more than {MAX_USERS} entries")
    users = tuple(sorted(set(request.users)))
    for user in users:
        if tasks.core.members.role(task.project, user) in (None, MemberRole.REMOVED):
            remedy = "Run: intertie project show"
            raise invalid("users", f"{user[:63]!r} is not a member of the project", remedy=remedy)
    shared = await commit_loop.call(
        lambda correlation_id: ShareTask(
            correlation_id=correlation_id,
            id=task.id,
            project=task.project,
            reason=f"shared with {', '.join(users) or 'nobody'}",
            actor=str(caller),
            request_id="",
            request_digest="",
            users=users,
        )
    )
    assert isinstance(shared, Task), "expected a Task"
    return shared
