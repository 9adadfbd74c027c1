"""A disk dies, and an operator restores an older backup: each task runs once, and is paid once."""

import asyncio
import json
import os
import shutil
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from intertie.model.states import TaskState
from intertie.model.task import Task
from tests.support.cluster import Person, RealCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.alone

SCRIPT = "echo $2 >> $1/begun; until [ -e $1/$2.end ]; do sleep 0.1; done; echo $2; exit $3"


class Operator:
    """Types commands, and has tasks that end when they are told to."""

    def __init__(self, cluster: RealCluster, person: Person) -> None:
        self.cluster, self.person = cluster, person
        self.root: Path = cluster.layout.root
        self.tasks: dict[str, Task] = {}
        (self.root / "begun").touch()
        (self.root / "begun").chmod(0o666)

    async def types(self, *words: object) -> str:
        process = await asyncio.create_subprocess_exec(
            Path(sys.executable).with_name("intertie"),
            *map(str, words),
            env={**os.environ, "INTERTIE_CONFIG": str(self.cluster.layout.context_file)},
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        out, err = await process.communicate()
        assert process.returncode == 0, (out, err)
        return out.decode()

    async def saves(self, name: str) -> None:
        state = self.cluster.layout.process(name)
        await self.types("backup", "save", self.root / f"{name}.tar", "--state", state)

    async def restores(self, name: str) -> None:
        state = self.cluster.layout.process(name)
        damaged = state.rename(self.root / f"{name}.damaged")
        await self.types("backup", "restore", self.root / f"{name}.tar", "--state", state)
        shutil.copytree(damaged / "blobs", state / "blobs", dirs_exist_ok=True)

    async def submits(self, name: str, code: int = 0) -> Task:
        self.tasks[name] = await self.person.submit(SCRIPT, str(self.root), name, str(code))
        return self.tasks[name]

    async def ends(self, name: str) -> tuple[TaskState, int | None]:
        (self.root / f"{name}.end").touch()
        task = await self.person.ended(self.tasks[name])
        assert await self.person.printed(task) == f"{name}\n".encode()
        return task.state, task.exit_code


async def _region_is_restored(operator: Operator) -> None:
    cluster, person = operator.cluster, operator.person
    await operator.saves("region")
    await person.running(await operator.submits("lives"))
    await person.running(await operator.submits("unheard", 3))
    cluster.crash("region")
    (operator.root / "unheard.end").touch()
    await operator.restores("region")
    cluster.start("region")
    assert await operator.ends("unheard") == (TaskState.FAILED, 3)
    await person.running(operator.tasks["lives"])


async def _federation_is_restored(operator: Operator) -> None:
    cluster, person = operator.cluster, operator.person
    cluster.crash("region")
    for name in ("waited", "goes-on"):
        await operator.submits(name)
    await operator.saves("federation")
    cluster.start("region")
    person.names.remove(str((await operator.submits("forgotten")).name))
    for name in ("lives", "waited", "forgotten"):
        await operator.ends(name)
    await person.running(operator.tasks["goes-on"])
    cluster.crash("federation")
    await operator.restores("federation")
    config = cluster.layout.config("federation")
    await operator.types("federation", "restore", "--config", config, "--reason", "its disk died")
    cluster.start("federation")
    await person.running(operator.tasks["goes-on"])
    for name in ("lives", "waited", "goes-on"):
        assert await operator.ends(name) == (TaskState.SUCCEEDED, 0)


async def test_tasks_run_once_and_are_priced_though_region_and_federation_were_restored(
    new_cluster: Callable[[], RealCluster], person_of: Callable[[RealCluster], Any]
) -> None:
    cluster = new_cluster()
    try:
        cluster.up(1)
        async with person_of(cluster) as person:
            operator = Operator(cluster, person)
            await _region_is_restored(operator)
            await _federation_is_restored(operator)
            assert sorted((operator.root / "begun").read_text().split()) == sorted(operator.tasks)
            pulled = operator.root / "pulled"

            async def is_verified() -> bool:
                await operator.types("metering", "pull", pulled)
                policy = ("--policy", pulled / "trust.policy")
                told = await operator.types("metering", "verify", pulled, *policy, "-o", "json")
                return bool(json.loads(told)["grants_checked"] == len(operator.tasks))

            await eventually(is_verified, what="all grants")
            statement = json.loads((await person.client.metering.statement()).statement)
            assert statement["lines"]
            assert not statement["refused_records"]
    finally:
        cluster.end()
