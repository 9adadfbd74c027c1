"""One task from submission to its output, through every service. Part of `make test`."""

from intertie.model.states import TaskState
from tests.support.cluster import User


async def test_a_task_runs_and_its_log_is_readable(user: User) -> None:
    task = await user.wait(await user.submit("echo hello"))
    assert task.state is TaskState.SUCCEEDED
    assert await user.logs(task) == b"hello\n"
