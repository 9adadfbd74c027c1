"""The example `finetune`, on nodes without PyTorch. It needs PyPI and the Hub."""

import re
import subprocess
from collections.abc import AsyncIterator, Iterator

import pytest

from intertie.formats.specfile import load_spec
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from tests.support.cluster import User
from tests.support.examples import EXAMPLES
from tests.support.registry import SYSTEM_PYTHON
from tests.support.software_cluster import Settings, SoftwareCluster, software_cluster

TOOLS = EXAMPLES.with_name(".tools")
WHEELS = TOOLS / "wheels"
LONG_S = 1_500
SAVE_BYTES = 250_000_000
"""A snapshot above this size contains the saved model and optimizer."""

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(2 * LONG_S),
    pytest.mark.skipif(not WHEELS.exists(), reason="make test-all downloads the PyTorch wheel"),
]


@pytest.fixture(scope="module")
def site() -> Iterator[SoftwareCluster]:
    has_torch = subprocess.run(
        [SYSTEM_PYTHON, "-c", "import torch"], capture_output=True, check=False
    )
    assert has_torch.returncode, "the nodes must not have PyTorch"
    settings: Settings = {
        "network": {"mirrors": {}},
        "python": {
            "wheel_dir": str(WHEELS.resolve()),
        },
        "capacity": {"memory": "6GiB", "disk": "16GiB"},
    }
    with software_cluster({"west": 2, "east": 1}, settings) as site:
        yield site


@pytest.fixture
async def user(site: SoftwareCluster) -> AsyncIterator[User]:
    async with Client.from_context("dev", config=site.cluster.layout.context_file) as client:
        user = User(client)
        yield user
        await user.clear()


async def test_a_reclaimed_fine_tune_resumes_in_another_region(
    site: SoftwareCluster, user: User
) -> None:
    directory = EXAMPLES / "finetune"
    shorter = {"checkpoint.interval": "1s"}
    task = await user.create(load_spec(directory / "task.yaml", shorter), base=directory)

    def has_saved(task: Task) -> bool:
        """Return whether the task has ended, or has a snapshot with a save of the Trainer."""
        return task.is_final or (task.checkpoint is not None and task.checkpoint.size > SAVE_BYTES)

    saved = await user.wait_until(task, has_saved, "a checkpoint", LONG_S)
    assert not saved.is_final, (saved.message, await user.logs(task, "stderr"))
    async with site.reclaimed(saved.region):
        ended = await user.wait(task, LONG_S)
    assert ended.state is TaskState.SUCCEEDED, (ended.message, await user.logs(task, "stderr"))
    before, after = ended.runs[0], ended.runs[-1]
    assert (before.outcome, after.region != before.region) == (Outcome.RECLAIMED, True)
    log = (await user.logs(task)).decode()
    assert re.search(r"(?s)starting from \S+/checkpoint-\d+.*finished at step 300", log), log
    assert "model/model.safetensors" in [
        file.path async for file in user.client.list_outputs(str(task.name))
    ]
