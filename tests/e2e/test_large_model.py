"""The example `large-model`, as it is written. It needs PyPI and the Hub."""

import re
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from intertie.formats.specfile import load_spec
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Task
from tests.support.cluster import User, connect, is_running
from tests.support.examples import EXAMPLES
from tests.support.software_cluster import SoftwareCluster, software_cluster
from tests.support.waiting import eventually

EXAMPLE = EXAMPLES / "large-model"
WHEELS = EXAMPLES.with_name(".tools") / "wheels"
LONG_S = 900
TRAINER = """
import os, signal, transformers as hf
from transformers.trainer_utils import get_last_checkpoint
saves = os.environ["INTERTIE_CHECKPOINT_DIR"]
last = get_last_checkpoint(saves)
config = hf.GPT2Config(vocab_size=32, n_positions=8, n_embd=16, n_layer=1, n_head=1)
hf.Trainer(
    model=hf.GPT2LMHeadModel(config),
    args=hf.TrainingArguments(
        saves, max_steps=8 if last else 4, save_steps=1, use_cpu=True,
        save_total_limit=2, save_on_each_node=True,
    ),
    train_dataset=[{"input_ids": [1, 2, n], "labels": [1, 2, n]} for n in range(32)],
).train(resume_from_checkpoint=last)
print("kept", sorted(os.listdir(saves)), flush=True)
last or signal.pause()
"""

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(4 * LONG_S),
    pytest.mark.skipif(not WHEELS.exists(), reason="make test-all downloads the PyTorch wheel"),
]


@pytest.fixture(scope="module")
def volume(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("scratch")
    directory.chmod(0o1777)
    (directory / "README").touch()
    return directory


@pytest.fixture(scope="module")
def site(volume: Path) -> Iterator[SoftwareCluster]:
    settings: Any = {
        "network": {"mirrors": {}},
        "python": {"wheel_dir": str(WHEELS.resolve())},
        "capacity": {"memory": "7GiB", "disk": "8GiB"},
        "volumes": {"scratch": {"path": str(volume), "projects": ["*"], "writable": True}},
    }
    with software_cluster({"west": 2}, settings) as site:
        yield site


@pytest.fixture
async def user(site: SoftwareCluster) -> AsyncIterator[User]:
    async with connect(site.cluster) as user:
        yield user


async def wait_for_line(user: User, task: Task, text: str) -> None:
    async def has_line_or_ended() -> bool:
        now = await user.client.get_task(str(task.name))
        has_line = is_running(now) and text.encode() in await user.logs(task)
        return has_line or now.is_final or bool(now.held)

    await eventually(has_line_or_ended, LONG_S, 1, what=text)
    now = await user.client.get_task(str(task.name))
    assert is_running(now), (now.message, await user.logs(task, "stderr"))


async def reclaim(site: SoftwareCluster, user: User, task: Task) -> Task:
    async with site.reclaimed("west"):
        return await user.wait_until(
            task, lambda t: t.runs[0].outcome is Outcome.RECLAIMED, "the reclaim", 120
        )


async def finish(user: User, task: Task) -> Task:
    ended = await user.wait_until(task, lambda t: t.is_final or bool(t.held), "its end", LONG_S)
    assert ended.state is TaskState.SUCCEEDED, (ended.message, await user.logs(task, "stderr"))
    return ended


async def weights_of(user: User, task: Task) -> str:
    await finish(user, task)
    outputs = {each.path: each async for each in user.client.list_outputs(str(task.name))}
    return outputs["model/model.safetensors"].sha256


async def undisturbed_weights(user: User) -> str:
    """Train without a fault. The request ID lets all tests share that task."""
    spec = load_spec(EXAMPLE / "task.yaml", {"name": "undisturbed"})
    request_id = "00000000-0000-4000-8000-000000000001"
    return await weights_of(user, await user.create(spec, base=EXAMPLE, request_id=request_id))


async def test_it_survives_a_reclaim_and_a_killed_node_and_is_served(
    site: SoftwareCluster, user: User
) -> None:
    """A third save would exceed `resources.disk`, so success also shows that no disk grows."""
    cluster = site.cluster
    spec = load_spec(EXAMPLE / "task.yaml")
    task = await user.create(spec, base=EXAMPLE)
    await wait_for_line(user, task, "step 2:")
    await reclaim(site, user, task)
    await wait_for_line(user, task, "step 6:")
    node = site.agents("west")[1]
    cluster.crash(node)
    cluster.crash_supervisor(node)
    cluster.heal()
    weights = await weights_of(user, task)

    deployed = cluster.cli("service", "deploy", EXAMPLE / "service.yaml", timeout_s=LONG_S)
    assert deployed.returncode == 0, deployed.stderr
    (export,) = re.findall(r"export OPENAI_BASE_URL=.*", deployed.stdout)
    key = cluster.cli("service", "key", "create", "tuned", "my-app").stdout.strip()
    assert "Blue Heron" in ask(export, key)
    assert not cluster.cli("service", "delete", "tuned").returncode
    assert weights == await undisturbed_weights(user)
    assert re.search(rb"starting after step [1-9]", await user.logs(task))
    assert (await user.wait(task)).attempts > 1


async def test_it_resumes_from_a_volume_without_a_transfer(
    site: SoftwareCluster, user: User, volume: Path
) -> None:
    task = await user.create(load_spec(EXAMPLE / "volume.yaml"), base=EXAMPLE)
    await wait_for_line(user, task, "step 2:")
    stopped = await reclaim(site, user, task)
    assert stopped.checkpoint is None or stopped.checkpoint.size < 1 << 20
    assert await weights_of(user, task) == await undisturbed_weights(user)
    assert re.search(rb"starting after step [1-9]", await user.logs(task))
    assert [path.name for path in volume.glob("*/*")] == ["step-12"]


def ask(export: str, key: str) -> str:
    command = ["/bin/sh", "-c", f'{export}; exec "$@"', "-", sys.executable, f"{EXAMPLE}/ask.py"]
    return subprocess.check_output(command, env={"INTERTIE_API_KEY": key}, text=True)


async def test_the_recipe_for_the_trainer_deletes_old_saves_on_each_node(
    site: SoftwareCluster, user: User, tmp_path: Path
) -> None:
    (tmp_path / "train.py").write_text(TRAINER)
    (tmp_path / "requirements.txt").write_text((EXAMPLE / "requirements.txt").read_text())
    spec = load_spec(EXAMPLE / "task.yaml", {"model_weights": "[]", "outputs": "[]"})
    task = await user.create(spec, base=tmp_path)
    await wait_for_line(user, task, "kept")
    await reclaim(site, user, task)
    await finish(user, task)
    for rank in (0, 1):
        assert b"kept ['checkpoint-7', 'checkpoint-8']" in await user.logs(task, rank=rank)
