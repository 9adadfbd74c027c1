"""Inject kills, freezes, partitions, full disks and clock skew into a running federation.

Afterwards the test checks every guarantee and runs the simulator's checkers over the recorded
history. `make chaos` runs a larger cluster for longer.

INTERTIE_CHAOS_S sets the duration, INTERTIE_CHAOS_AGENTS the agents per region and
INTERTIE_TEST_SEED the seed. A seed repeats the sequence of faults, but not the timing of processes.
"""

import asyncio
import json
import os
import random
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from devcluster.cluster import StoreChoice
from devcluster.layout import TRUST_DOMAIN
from devcluster.plan import read_plan
from devcluster.postgres import postgres_programs
from federation.domain.rows import CATALOG
from federation.domain.task_state.catalog_entries import CatalogEntry
from federation.server.rows import DECODERS as FEDERATION_ROWS
from federation.server.task.lists import decode_event
from intertie.base.clock import SystemClock
from intertie.base.codec import decoder
from intertie.errors import IntertieError, Reason
from intertie.model.pool import NodeCapability
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from intertie.sdk.client import Client
from intertie.sdk.connection import Timeouts
from intertie.sdk.pool import PoolClient
from regional.adapters.rows import DECODERS as REGION_ROWS
from tests.simulator.checkers.all import all_checkers
from tests.simulator.checkers.base import CheckerSet, Violation
from tests.simulator.engine.history import ClusterHealed, Entry, NodeJoined, TaskAcknowledged
from tests.support.chaos.guarantees import check_guarantees
from tests.support.chaos_cluster import ChaosCluster
from tests.support.cluster import User
from tests.support.commit_log.history import Decoders, in_order, process_events, read_commits
from tests.support.process_log import LOG_SCRIPT, create_process_log, read_lifetimes
from tests.support.waiting import eventually, let_pass

SEED = int(os.environ.get("INTERTIE_TEST_SEED", "20261201"))
CHAOS_S = float(os.environ.get("INTERTIE_CHAOS_S", "45"))
AGENTS = int(os.environ.get("INTERTIE_CHAOS_AGENTS", "1"))
"""Agents per region."""
CONCURRENT_FAULTS = 2
"""Number of faults that are injected concurrently."""
SETTLE_S = 240.0
pytestmark = [
    pytest.mark.heavy,
    pytest.mark.alone,
    pytest.mark.timeout(CHAOS_S + 2 * SETTLE_S + 240),
]

REGIONS = ("north", "middle", "south")
DURATIONS_S = (0.5, 3.0, 9.0, 25.0)
"""Fault durations, both shorter and longer than the leases of 6 s and 20 s."""
MAX_CLOCK_OFFSET_MS = 240_000
"""Maximum clock offset. Any two clocks stay within the tolerated skew of 10 minutes."""
FULL_S = 4.0
LONG_TIMEOUTS = Timeouts(retry_s=180.0)
WORK = (
    LOG_SCRIPT + "for _ in $(seq $1); do sleep 0.1; log_event alive $$ $own_start; done; echo done"
)
CPU, MEMORY = 200, 64 << 20
"""Resources of a task made by `User.spec`."""
NODE = NodeCapability(cpu=2_000, memory=4 << 30, disk=8 << 30, architecture="")
CHANGES: Mapping[str, Any] = {
    "federation": {
        "timing": {"heartbeat": "1s", "lease": "20s", "unknown_after": "3s"},
        "etcd": {"ttl_seconds": 3},
    },
    "region": {
        "timing": {"agent_lease": "6s", "unknown_after": "2s"},
        "log": {"heartbeat": "1s"},
    },
}
REGION = """
[[region]]
id = "{id}"
jurisdiction = "CN/CN-JS/park"
place = "{id}"
coordinates = [31.3, 120.7]
agents = {agents}
"""
RTT = """
[[rtt]]
between = ["{first}", "{second}"]
ms = 2
source = "test"
"""


def plan_text() -> str:
    """Return a plan with one site, so that any region can take over from any other."""
    text = f'federation = "{REGIONS[0]}"\n'
    text += "".join(REGION.format(id=id_, agents=AGENTS) for id_ in REGIONS)
    pairs = [(a, b) for i, a in enumerate(REGIONS) for b in REGIONS[i + 1 :]]
    return text + "".join(RTT.format(first=a, second=b) for a, b in pairs)


def boot_ns() -> int:
    return SystemClock().now().boot_ns


@pytest.fixture(scope="module")
def chaos_cluster(
    make_chaos_cluster: Callable[..., ChaosCluster], tmp_path_factory: pytest.TempPathFactory
) -> ChaosCluster:
    """Start three replicas, PostgreSQL, three etcd members and three regions."""
    if postgres_programs() is None:
        pytest.skip("PostgreSQL is not installed")
    file = tmp_path_factory.mktemp("plan") / "regions.toml"
    file.write_text(plan_text())
    replicas = ("federation", "federation-2", "federation-3")
    changes = dict.fromkeys(replicas, CHANGES["federation"])
    changes |= dict.fromkeys(REGIONS, CHANGES["region"])
    changes = {name: {k: dict(v) for k, v in tables.items()} for name, tables in changes.items()}
    return make_chaos_cluster(read_plan(file), StoreChoice(3, "postgres"), changes)


@dataclass(frozen=True)
class Fault:
    """One fault on one process. `for_s` is 0 for an instant fault, such as a kill."""

    kind: str
    name: str
    for_s: float = 0.0

    def __str__(self) -> str:
        return f"{self.kind} {self.name}" + (f" {self.for_s:g} s" if self.for_s else "")


def random_fault(rng: random.Random, chaos_cluster: ChaosCluster) -> Fault:
    """Choose a kind of fault uniformly, then a process that it applies to."""
    services = [*chaos_cluster.replicas, *chaos_cluster.regions, *chaos_cluster.agents]
    instant = {
        "kill": services,
        "supervisor": chaos_cluster.agents,
        "node": chaos_cluster.agents,
        "postgres": ["postgres"],
        "leader": ["etcd"],
    }
    lasting = {
        "freeze": [*services, *chaos_cluster.etcds],
        "cut": services,
        "cut-up": services,
        "cut-down": services,
        "clock": services,
        "disk": list(chaos_cluster.disks),
    }
    kinds = [kind for kind, names in {**instant, **lasting}.items() if names]
    kind = rng.choice(kinds)
    if kind in instant:
        return Fault(kind, rng.choice(instant[kind]))
    name = rng.choice(lasting[kind])
    return Fault(kind, name, FULL_S if kind == "disk" else rng.choice(DURATIONS_S))


@dataclass
class Chaos:
    """Injects faults into a cluster and heals them when their duration ends."""

    chaos_cluster: ChaosCluster
    injected: list[Fault] = field(default_factory=list)
    restarts: defaultdict[str, asyncio.Lock] = field(
        default_factory=lambda: defaultdict(asyncio.Lock)
    )
    """One lock per process, so that a concurrent kill does not look like a failed start."""

    async def inject(self, rng: random.Random, until_s: float) -> None:
        """Inject one fault after another until the event loop's clock reaches `until_s`."""
        loop = asyncio.get_running_loop()
        while loop.time() < until_s:
            await let_pass(rng.uniform(0.2, 2.0), "a fault may come at any instant")
            fault = random_fault(rng, self.chaos_cluster)
            self.injected.append(fault)
            await self._do(fault, rng)

    async def _do(self, fault: Fault, rng: random.Random) -> None:
        chaos_cluster, cluster, name = self.chaos_cluster, self.chaos_cluster.cluster, fault.name
        match fault.kind:
            case "kill":
                await self._restart(name, cluster.crash)
            case "node":
                await self._restart(name, cluster.kill)
            case "supervisor":
                cluster.crash_supervisor(name)
            case "postgres":
                await asyncio.to_thread(chaos_cluster.restart_postgres)
            case "leader":
                leader = await asyncio.to_thread(chaos_cluster.etcd_leader)
                await self._restart(leader, cluster.crash)
            case "freeze":
                pid = cluster.freeze(name)
                await let_pass(fault.for_s, "the process stays frozen")
                cluster.thaw(name, pid)
            case "clock":
                chaos_cluster.shift_clock(
                    name, rng.randint(-MAX_CLOCK_OFFSET_MS, MAX_CLOCK_OFFSET_MS)
                )
                await let_pass(fault.for_s, "a clock is wrong")
                chaos_cluster.shift_clock(name, 0)
            case "disk":
                await asyncio.to_thread(chaos_cluster.disks[name].fill)
                await let_pass(fault.for_s, "a disk is full")
                chaos_cluster.disks[name].free()
            case _:
                await self._cut(fault)

    async def _restart(self, name: str, end: Callable[[str], object]) -> None:
        async with self.restarts[name]:
            await asyncio.to_thread(end, name)
            await asyncio.to_thread(self.chaos_cluster.cluster.start, name)

    async def _cut(self, fault: Fault) -> None:
        chaos_cluster = self.chaos_cluster
        cut = (
            chaos_cluster.cut_region
            if fault.name in chaos_cluster.regions
            else chaos_cluster.cut_process
        )
        ways = {"up": fault.kind != "cut-down", "down": fault.kind != "cut-up"}
        await asyncio.to_thread(cut, fault.name, **ways, is_cut=True)
        await let_pass(fault.for_s, "the partition lasts")
        await asyncio.to_thread(cut, fault.name, **ways, is_cut=False)


@dataclass
class Workload:
    """Submits tasks until `ended` is set, and cancels some of them."""

    user: User
    liveness_file: Path
    rng: random.Random
    acked: list[Task] = field(default_factory=list)
    acknowledged: list[tuple[int, Entry]] = field(default_factory=list)
    ended: bool = False

    async def run(self) -> None:
        while not self.ended:
            spec = self.user.spec(
                WORK,
                str(self.rng.randint(1, 60)),
                move=self.rng.random() < 0.6,
                attempts=20,
                env={"PROCESS_LOG": str(self.liveness_file)},
            )
            request = f"00000000-0000-4000-8000-{self.rng.getrandbits(48):012x}"
            task = await self._submit(spec, request)
            self.acked.append(task)
            self.acknowledged.append((boot_ns(), TaskAcknowledged(0, str(task.name), request)))
            if self.rng.random() < 0.1:
                await self._cancel(str(self.rng.choice(self.acked).name))
            await let_pass(self.rng.uniform(0.2, 0.8), "tasks come one after the other")

    async def _submit(self, spec: TaskSpec, request: str) -> Task:
        """Retry with the same request ID, because a call that timed out may have succeeded."""
        while True:
            try:
                task: Task = await self.user.create(spec, request_id=request)
            except IntertieError as fault:
                if fault.reason is not Reason.DEADLINE_EXCEEDED:
                    raise
            else:
                return task

    async def _cancel(self, name: str) -> None:
        try:
            await self.user.client.cancel_task(name, "chaos")
        except IntertieError as fault:  # The task has ended, or the outcome is unknown.
            if fault.reason not in (Reason.WRONG_STATE, Reason.DEADLINE_EXCEEDED):
                raise


@dataclass
class HistoryChecker:
    """Runs the simulator's checkers over the commits that the processes recorded."""

    chaos_cluster: ChaosCluster
    liveness_file: Path
    started_ns: int
    healed_ns: int = 0

    def history(self, acknowledged: list[tuple[int, Entry]]) -> list[Entry]:
        """Return all recorded entries in order, with times relative to the start."""
        description = self.chaos_cluster.cluster.description
        region_of = {node: description.region_of(node).id for node in description.agents}
        joined = [NodeJoined(0, region_of[n], n, "CN/CN-JS/park", NODE) for n in description.agents]
        healed = ClusterHealed(0, frozenset(description.regions), frozenset(description.agents))
        every: list[tuple[int, Entry]] = [
            *acknowledged,
            *read_commits(self.chaos_cluster.history, bodies),
        ]
        for life in read_lifetimes(self.liveness_file)[0]:
            begin, end = process_events(life, region_of, CPU, MEMORY)
            every += [(round(life.started_s * 1e9), begin), (round(life.last_seen_s * 1e9), end)]
        every += [(self.started_ns, entry) for entry in joined] + [(self.healed_ns, healed)]
        return in_order(every)

    def violations(self, acknowledged: list[tuple[int, Entry]]) -> list[Violation]:
        """Return the violated invariants."""
        checkers = CheckerSet(all_checkers("federation", kill_ms=2_000))
        history = self.history(acknowledged)
        print("checked:", dict(Counter(type(entry).__name__ for entry in history)))
        for entry in history:
            checkers.observe(entry)
        checkers.finish(history[-1].at_ms)
        return checkers.sorted_violations


def event_of(body: bytes) -> object:
    """Decode an entry of the federation's change log: a task event or plain JSON."""
    found = json.loads(body)
    return decode_event(body) if "after" in found else found


def bodies(store: str) -> Decoders:
    """Return the decoders for the rows and events of a store."""
    if store == "federation":
        task = FEDERATION_ROWS["task"]
        return Decoders({**FEDERATION_ROWS, "done": task, CATALOG: decoder(CatalogEntry)}, event_of)
    return Decoders({**REGION_ROWS, "done": REGION_ROWS["run"]}, json.loads)


@pytest.fixture
async def client(chaos_cluster: ChaosCluster) -> AsyncIterator[Client]:
    config = chaos_cluster.cluster.layout.context_file
    async with Client.from_context("dev", config=config, timeouts=LONG_TIMEOUTS) as client:
        yield client


@pytest.fixture
async def billing_client(chaos_cluster: ChaosCluster) -> AsyncIterator[Client]:
    config = chaos_cluster.cluster.layout.context_file
    async with Client.from_context("dev-billing", config=config, timeouts=LONG_TIMEOUTS) as client:
        yield client


async def release_nodes(chaos_cluster: ChaosCluster) -> None:
    """Release the nodes that were quarantined for losing tasks, as their operators would."""
    for region in REGIONS:
        config = chaos_cluster.cluster.layout.context_file
        async with PoolClient.from_context(region, config=config, timeouts=LONG_TIMEOUTS) as pool:
            async for node in pool.list_nodes():
                if node.quarantine:
                    await pool.release_node(node.id, "chaos test")


async def test_guarantees_hold_under_kills_freezes_and_partitions(
    chaos_cluster: ChaosCluster, client: Client, billing_client: Client, tmp_path: Path
) -> None:
    rng = random.Random(SEED)
    liveness_file = create_process_log(chaos_cluster.cluster.layout.root)
    user = User(client)
    work = Workload(user, liveness_file, random.Random(rng.random()))
    chaos, checker = (
        Chaos(chaos_cluster),
        HistoryChecker(chaos_cluster, liveness_file, started_ns=0),
    )
    working = asyncio.create_task(work.run())
    until_s = asyncio.get_running_loop().time() + CHAOS_S
    injectors = [
        chaos.inject(random.Random(rng.random()), until_s) for _ in range(CONCURRENT_FAULTS)
    ]
    await asyncio.gather(*injectors)
    work.ended = True
    await working
    print(f"seed {SEED}, {len(chaos.injected)} faults: {', '.join(map(str, chaos.injected))}")
    print(dict(Counter(fault.kind for fault in chaos.injected)))
    if not chaos_cluster.networks:
        print("regions were cut off by a proxy: network namespaces are unavailable")
    await asyncio.to_thread(chaos_cluster.heal)
    checker.healed_ns = boot_ns()
    await release_nodes(chaos_cluster)
    ended = await user.wait_all(work.acked, within_s=SETTLE_S)
    shifted = any(fault.kind == "clock" for fault in chaos.injected)
    print(
        await check_guarantees(
            ended, liveness_file, billing_client, tmp_path, TRUST_DOMAIN, wrong_clocks=shifted
        )
    )

    def condition() -> bool:
        assert [str(violation) for violation in checker.violations(work.acknowledged)] == []
        return True

    await eventually(condition, 60, 5, what="no invariant violation")
