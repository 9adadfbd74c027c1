"""A queue of waiting GPU tasks for `bench.control_plane`, and what it costs while it waits."""

import asyncio
import random
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from itertools import cycle, islice

from bench.light_peers import GPUS, LONG, TIMEOUT_S, LightNode, Observed
from bench.processes import pids, usage
from devcluster.admin import add_project
from devcluster.cluster import Cluster
from intertie.model.spec import Accelerators, Resources, RunSpec, TaskSpec
from intertie.model.states import TaskState
from intertie.sdk.client import Client
from tests.support.fakes.peer import cancel

GPU_COUNTS = (1, 2, 4, 8)
CPU_PER_GPU = 8_000
"""A full node has no CPU left, so a task without a GPU goes to another one."""
MAX_WAIT_S = 30.0
"""A start that takes longer counts as this long."""
SAMPLE_PAUSE_S = 0.5
SMALL_TASK = TaskSpec(run=RunSpec(command=("date",)))


def gpu_task(gpus: int, memory_mib: int = 1_024, command: tuple[str, ...] = LONG) -> TaskSpec:
    """Return a task for a light node."""
    resources = Resources(
        cpu=gpus * CPU_PER_GPU, memory=memory_mib << 20, accelerators=Accelerators(count=gpus)
    )
    return TaskSpec(run=RunSpec(command=command), resources=resources)


async def create_all(client: Client, specs: Sequence[TaskSpec]) -> list[str]:
    """Submit tasks and return their names. Raise the first refusal."""
    results = await client.create_tasks(specs)
    for result in results:
        if result.error is not None:
            raise result.error
    return [result.task for result in results]


@asynccontextmanager
async def projects(cluster: Cluster, count: int) -> AsyncIterator[list[Client]]:
    """Create projects with the default quotas, and yield a client of each."""
    async with AsyncExitStack() as stack:
        clients = []
        for number in range(count):
            await add_project(cluster.layout, f"team-{number}")
            client = Client.from_context(f"team-{number}", config=cluster.layout.context_file)
            clients.append(await stack.enter_async_context(client))
        yield clients


@dataclass
class Queue:
    """Keeps nodes full and a constant number of tasks waiting.

    Attributes:
        clients: One for each project. The projects share the sizes out among them.
        sizes: The number of different combinations of GPUs and memory.
        run_s: The mean time of a run, or 0 for runs that never end by themselves.
    """

    clients: Sequence[Client]
    nodes: Sequence[LightNode]
    seen: Observed
    sizes: int
    run_s: float
    rng: random.Random
    _submitted: int = 0
    _sizes: list[tuple[int, int]] = field(default_factory=list)

    async def fill_nodes(self) -> None:
        """Start a task that takes all GPUs on each node."""
        # Such a task can also wait in the queue of a busy region, so repeat until none is idle.
        async with asyncio.timeout(TIMEOUT_S):
            while idle := sum(not node.working for node in self.nodes):
                await create_all(self.clients[0], [gpu_task(GPUS)] * idle)
                await asyncio.sleep(2)

    @asynccontextmanager
    async def waiting(self, tasks: int) -> AsyncIterator[None]:
        """Queue `tasks`. During the block, replace each task that ends."""
        memories_mib = self.rng.sample(range(1 << 10, 64 << 10), self.sizes)
        self._sizes = [(self.rng.choice(GPU_COUNTS), mib) for mib in memories_mib]
        await self._submit(tasks)
        refill = asyncio.create_task(self._refill(tasks - self.seen.ended_runs))
        try:
            if self.run_s:
                for node in self.nodes:
                    node.finish_all()
            yield
        finally:
            await cancel(refill)

    async def _refill(self, tasks: int) -> None:
        while True:
            await asyncio.sleep(1)
            await self._submit(tasks + self.seen.ended_runs - self._submitted)

    async def _submit(self, count: int) -> None:
        specs = defaultdict(list)
        for number in range(self._submitted, self._submitted + count):
            size = number % self.sizes
            sleep = ("sleep", f"{self.run_s * self.rng.uniform(0.5, 1.5):.3f}")
            spec = gpu_task(*self._sizes[size], sleep if self.run_s else LONG)
            specs[size % len(self.clients)].append(spec)
        self._submitted += count
        for project, own in specs.items():
            await create_all(self.clients[project], own)


async def cores(cluster: Cluster, names: Sequence[str], watch_s: float) -> dict[str, float]:
    """Return the cores that some processes use on average, and under `peers` those of this one."""
    by_name = pids(cluster)

    def cpu_s() -> dict[str, float]:
        return {name: usage(by_name[name]).cpu_s for name in names} | {"peers": time.process_time()}

    before = cpu_s()
    started = time.perf_counter()
    await asyncio.sleep(watch_s)
    took_s = time.perf_counter() - started
    return {name: (after - before[name]) / took_s for name, after in cpu_s().items()}


async def start_times_s(client: Client, count: int) -> list[float]:
    """Return the times from the submission of small tasks until their starts, one at a time."""
    times_s = []
    for _ in range(count):
        submitted_s = time.time()  # noqa: TID251 - the only clock that the node shares
        (name,) = await create_all(client, [SMALL_TASK])
        task = await client.wait(name, timeout_s=TIMEOUT_S)
        assert task.state is TaskState.SUCCEEDED, task
        times_s.append(task.runs[-1].started_ms / 1000 - submitted_s)
        await asyncio.sleep(SAMPLE_PAUSE_S)
    return times_s


async def idle_times_s(nodes: Sequence[LightNode], count: int, pause_s: float) -> list[float]:
    """Return the times from the end of all runs of a node until its next start, node by node.

    All runs end, because a single free GPU may rightly stay idle for a larger task.
    """
    times_s = []
    for node in islice(cycle(nodes), count):
        ended_s = time.perf_counter()
        node.finish_all()
        with suppress(TimeoutError):
            await asyncio.wait_for(node.has_started.wait(), MAX_WAIT_S)
        times_s.append(time.perf_counter() - ended_s)
        await asyncio.sleep(pause_s)
    return times_s
