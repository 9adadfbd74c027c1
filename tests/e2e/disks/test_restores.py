"""After a restore from an older backup, each task runs once and is billed once."""

import asyncio
import json
import os
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from intertie.model.states import TaskState
from intertie.model.task import Task
from tests.support.cluster import SHORT_LEASES, RealCluster, User, connect
from tests.support.waiting import eventually

pytestmark = pytest.mark.alone

SCRIPT = "echo $2 >> $1/begun; until [ -e $1/$2.end ]; do sleep 0.1; done; echo $2; exit $3"


class Operator:
    """Runs CLI commands, and submits tasks that exit when the test releases them."""

    def __init__(self, cluster: RealCluster, user: User) -> None:
        self.cluster, self.user = cluster, user
        self.root: Path = cluster.layout.root
        self.tasks: dict[str, Task] = {}
        (self.root / "begun").touch()
        (self.root / "begun").chmod(0o666)

    async def cli(self, *arguments: object) -> str:
        process = await asyncio.create_subprocess_exec(
            Path(sys.executable).with_name("intertie"),
            *map(str, arguments),
            env={**os.environ, "INTERTIE_CONFIG": str(self.cluster.layout.context_file)},
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        out, err = await process.communicate()
        assert process.returncode == 0, (out, err)
        return out.decode()

    async def backup(self, name: str) -> None:
        config = self.cluster.layout.config(name)
        await self.cli(
            "server",
            "backup",
            "save",
            self.root / f"{name}.tar",
            "--config",
            config,
            "--allow-unencrypted",
        )

    async def restore(self, name: str) -> None:
        state = self.cluster.layout.process(name)
        damaged = state.rename(self.root / f"{name}.damaged")
        restored = self.root / f"{name}.restored"
        await self.cli("server", "backup", "restore", self.root / f"{name}.tar", "--dir", restored)
        (restored / "state").rename(state)  # The cluster writes its configuration at each start.
        shutil.copytree(damaged / "blobs", state / "blobs")

    async def confirm(self, name: str) -> None:
        async def has_resumed() -> bool:
            printed = await self.cli("admin", "confirm-restore", "--yes", "-o", "json")
            return bool(json.loads(printed)["resumed"] == [name])

        await eventually(has_resumed, what=f"the confirmation of the {name}")

    async def submit(self, name: str, code: int = 0) -> Task:
        self.tasks[name] = await self.user.submit(SCRIPT, str(self.root), name, str(code))
        return self.tasks[name]

    async def finish(self, name: str) -> tuple[TaskState, int | None]:
        (self.root / f"{name}.end").touch()
        task = await self.user.wait(self.tasks[name])
        assert await self.user.logs(task) == f"{name}\n".encode()
        return task.state, task.exit_code


async def _region_is_restored(operator: Operator) -> None:
    cluster, user = operator.cluster, operator.user
    await operator.backup("region")
    await user.wait_running(await operator.submit("lives"))
    await user.wait_running(await operator.submit("unheard", 3))
    cluster.crash("region")
    (operator.root / "unheard.end").touch()
    await operator.restore("region")
    cluster.start("region")
    await operator.confirm("region")
    assert await operator.finish("unheard") == (TaskState.FAILED, 3)
    await user.wait_running(operator.tasks["lives"])


async def _federation_is_restored(operator: Operator) -> None:
    cluster, user = operator.cluster, operator.user
    cluster.crash("region")
    for name in ("waited", "goes-on"):
        await operator.submit(name)
    await operator.backup("federation")
    cluster.start("region")
    user.names.remove(str((await operator.submit("forgotten")).name))
    for name in ("lives", "waited", "forgotten"):
        await operator.finish(name)
    await user.wait_running(operator.tasks["goes-on"])
    cluster.crash("federation")
    await operator.restore("federation")
    cluster.start("federation")
    await operator.confirm("federation")
    await user.wait_running(operator.tasks["goes-on"])
    for name in ("lives", "waited", "goes-on"):
        assert await operator.finish(name) == (TaskState.SUCCEEDED, 0)


@pytest.mark.heavy
async def test_tasks_run_once_and_are_billed_after_region_and_federation_restores(
    new_cluster: Callable[[], RealCluster],
) -> None:
    cluster = new_cluster()
    cluster.leases = SHORT_LEASES
    try:
        cluster.up(1)
        async with connect(cluster) as user:
            operator = Operator(cluster, user)
            await _region_is_restored(operator)
            await _federation_is_restored(operator)
            assert sorted((operator.root / "begun").read_text().split()) == sorted(operator.tasks)
            pulled = operator.root / "pulled"

            async def is_verified() -> bool:
                await operator.cli("bill", "metering", "pull", pulled)
                policy = ("--trust", pulled / "trust.policy")
                report = await operator.cli("bill", "verify", pulled, *policy, "-o", "json")
                return bool(json.loads(report)["grants_checked"] == len(operator.tasks))

            await eventually(is_verified, what="all grants")
            statement = json.loads((await user.client.metering.statement()).statement)
            assert statement["lines"]
            assert not statement["refused_records"]
    finally:
        cluster.end()
