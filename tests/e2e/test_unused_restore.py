"""A resumed run that saves again without having read a restored file is warned once."""

import pytest

from intertie.model.states import TaskState
from tests.e2e.test_checkpoints import CD, OFTEN, evict, start_framework
from tests.support.cluster import RealCluster, User
from tests.support.waiting import eventually

WARNING = "without reading any restored file"
IGNORES_SAVES = """
import transformers.trainer_utils
transformers.trainer_utils.get_last_checkpoint = lambda directory: None
"""


@pytest.mark.parametrize("loads", [True, False])
async def test_only_a_program_that_ignores_its_save_is_warned(
    cluster: RealCluster, user: User, loads: bool
) -> None:
    script = rf"""
    save() {{ printf 'PK\003\004PK\005\006' > new; mv new last.pt; }}
    [ $INTERTIE_RUN = 2 ] || {{ save; echo ready; exec sleep 600; }}
    await() {{ until [ -e $1 ]; do sleep 0.05; done; }}
    echo row > log; echo started; await go
    {"cat last.pt;" if loads else ""} save; await end
    """
    task = await user.submit(CD + script, checkpoint=OFTEN)

    async def create(name: str) -> None:
        async for _ in user.client.exec(str(task.name), ["sh", "-c", f"{CD}mkdir {name}"]):
            pass

    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    await user.wait_for_log(task, b"started")
    await user.wait_running(task)
    await user.client.save_checkpoint(str(task.name))  # The agent reads the restored save.
    await create("go")
    if not loads:

        async def has_warned() -> bool:
            return WARNING.encode() in await user.logs(task, "stderr")

        await eventually(has_warned, what="the warning in the log")
    await create("end")
    ended = await user.wait(task)
    assert ended.state is TaskState.SUCCEEDED
    assert ended.message.count(WARNING) == (0 if loads else 1)
    assert (await user.logs(task, "stderr")).count(WARNING.encode()) == (0 if loads else 1)


@pytest.mark.heavy
@pytest.mark.timeout(600)
@pytest.mark.parametrize("resumes", [True, False])
async def test_the_stock_trainer(cluster: RealCluster, user: User, resumes: bool) -> None:
    task = await start_framework(user, "trainer", "" if resumes else IGNORES_SAVES)
    await user.wait_for_log(task, b"step=35 ", 240)
    await evict(cluster, task)
    ended = await user.wait(task, 240)
    assert ended.state is TaskState.SUCCEEDED, ended.message
    assert (b"step=0 " in await user.logs(task)) != resumes
    assert (WARNING in ended.message) != resumes
