"""The federation of `undisturbed.py`: one region with a small store, and two nodes."""

import asyncio
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial

from bench.undisturbed_programs import ML_PYTHON
from intertie.errors import IntertieError
from intertie.formats.run_status import format_status
from intertie.model.states import RunState, TaskState
from intertie.model.task import Task
from intertie.sdk.pool import PoolClient
from tests.support.cluster import (
    LONG_LEASES,
    LeaseSettings,
    RealCluster,
    User,
    connect,
    make_cluster,
)
from tests.support.waiting import eventually

MAIN_NODE = "agent-1"
"""Runs every program, so that its loss hits all."""
_SMALL_DISK = "768MiB"
"""The other node fits a rank of the gang and a task that fills the store, but no default task."""
_STORE_MIB = 128
_BALLAST_MIB = 8
"""Less than the model of `large_model`, so that this does not fit into a filled store."""
_SPARE_MIB = 3
"""A filled store has at least this much space, which logs and small snapshots need."""
_TIMEOUT_S = 180


def waits_for_space(task: Task) -> bool:
    """Return whether `task show` says that the task waits for space in the store."""
    if task.is_final or task.run is None:
        return False
    return "store is full" in format_status(task.run.conditions, task.run.progress)


@dataclass
class FaultySite:
    """A running federation, and what can go wrong in it."""

    cluster: RealCluster
    user: User
    pool: PoolClient
    _ballast: list[str] = field(default_factory=list)

    @property
    def cores(self) -> int:
        """The cores of the main node, which are those of this machine."""
        return len(os.sched_getaffinity(0))

    async def evict(self, task: str) -> bool:
        """Evict the run of a task, and return whether it had one."""
        with suppress(IntertieError):
            await self.pool.evict_run(task, "a benchmark")
            return True
        return False

    async def lose_node(self, tasks: Sequence[str]) -> None:
        """Kill the main node with its tasks, give up their runs, and then start it again.

        By default, a task waits for an unreachable node until an operator attests its loss.
        """
        await asyncio.to_thread(self.cluster.kill, MAIN_NODE)
        for task in tasks:
            await eventually(partial(self._fence, task), _TIMEOUT_S, 0.5, what="the fence")
        await asyncio.to_thread(self.cluster.heal)

    async def _fence(self, task: str) -> bool:
        """The region refuses this while the run may be alive. Return whether the run has ended."""
        with suppress(IntertieError):
            await self.pool.fence_run(task, "the benchmark has killed its node")
            return True
        run = (await self.user.client.get_task(task)).run
        return run is None or run.state in (RunState.QUEUED, RunState.ENDED)

    async def fill_store(self) -> None:
        """Run tasks with large outputs until one must wait. The region drops what it can."""
        if self._ballast:
            return
        spare, _ = await self._store(_SPARE_MIB)
        while True:
            name, has_fit = await self._store(_BALLAST_MIB)
            if not has_fit:
                break
            self._ballast.append(name)
        await self._delete([name, spare])

    async def free_store(self) -> None:
        """Delete the tasks that fill the store, as its message advises."""
        await self._delete(self._ballast)
        self._ballast.clear()

    async def _store(self, mib: int) -> tuple[str, bool]:
        script = f"head -c {mib}M /dev/urandom > ballast"
        task = await self.user.client.create_task(self.user.spec(script, outputs=["ballast"]))
        task = await self.user.wait_until(
            task, lambda each: each.is_final or waits_for_space(each), "its output", _TIMEOUT_S
        )
        if not task.is_final:
            await self.user.client.cancel_task(str(task.name))
            await self.user.wait(task, _TIMEOUT_S)
        return str(task.name), task.state is TaskState.SUCCEEDED

    async def _delete(self, names: list[str]) -> None:
        if names:
            await self.user.client.delete_tasks(names)


@asynccontextmanager
async def faulty_site() -> AsyncIterator[FaultySite]:
    """Start the federation, and remove it afterwards."""
    os.environ["INTERTIE_TEST_ML_PYTHON"] = str(ML_PYTHON)  # The sandbox then shows it.
    cluster = make_cluster()
    timing = {"agent_lease": "30s", "unknown_after": "10s", "notice": "20s"}
    cluster.leases = LeaseSettings(LONG_LEASES.federation, timing)
    size = f"{_STORE_MIB}MiB"
    cluster.change("region", "retention", max_bytes=size, max_project_bytes="1GiB")
    cluster.change(MAIN_NODE, "capacity", cpu="0", memory="12GiB", disk="16GiB")
    cluster.change("agent-2", "capacity", disk=_SMALL_DISK)
    try:
        await asyncio.to_thread(cluster.up, 2)
        pool = PoolClient.from_context("dev", config=cluster.layout.context_file)
        async with connect(cluster) as user, pool:
            yield FaultySite(cluster, user, pool)
    finally:
        await asyncio.to_thread(cluster.end)
