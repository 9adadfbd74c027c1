"""A town under kills, freezes, cuts, full disks and wrong clocks, several at a time; then every
promise is checked, and the history by the checkers of the simulator.

`make chaos` runs it larger and for longer. INTERTIE_CHAOS_S is for how long faults come, _AGENTS
how many each region has, INTERTIE_TEST_SEED another plan. Processes have their own timing, so a
seed repeats the plan, not the history.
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

from federation.server.rows import DECODERS as FEDERATION_ROWS
from federation.server.task.lists import decode_event
from intertie.clock import SystemClock
from intertie.devcluster.cluster import Store
from intertie.devcluster.layout import TRUST_DOMAIN
from intertie.devcluster.plan import read_plan
from intertie.devcluster.postgres import postgres_programs
from intertie.errors import IntertieError, Reason
from intertie.model.pool import NodeCapability
from intertie.model.task import Task
from intertie.sdk.client import Client
from intertie.sdk.connection import Patience
from intertie.sdk.pool import PoolClient
from intertie.twin.checkers.all import all_checkers
from intertie.twin.checkers.base import CheckerSet, Violation
from intertie.twin.engine.history import ClusterHealed, Entry, NodeJoined, TaskAcknowledged
from regional.adapters.rows import DECODERS as REGION_ROWS
from tests.support.chaos.guarantees import check_promises
from tests.support.commit_log.history import Bodies, in_order, lived, read_commits
from tests.support.process_log import WITNESS, read_lives
from tests.support.waiting import eventually, let_pass

SEED = int(os.environ.get("INTERTIE_TEST_SEED", "20261201"))
CHAOS_S = float(os.environ.get("INTERTIE_CHAOS_S", "45"))
AGENTS = int(os.environ.get("INTERTIE_CHAOS_AGENTS", "1"))
"""Per region."""
HANDS = 2
"""Faults at a time."""
REST_S = 240.0
pytestmark = [pytest.mark.alone, pytest.mark.timeout(CHAOS_S + 2 * REST_S + 240)]

REGIONS = ("north", "middle", "south")
LASTING_S = (0.5, 3.0, 9.0, 25.0)
"""How long a fault lasts: shorter and longer than the leases of 6 s and 20 s."""
OFF_MS = 240_000
"""Clocks are off by at most this: any two of them by less than the 10 minutes that are borne."""
FULL_S = 4.0
PATIENT = Patience(retry_s=180.0)
WORK = WITNESS + "for _ in $(seq $1); do sleep 0.1; log_event alive $$ $own_start; done; echo done"
CPU, MEMORY = 200, 64 << 20
"""Of a task of `person.spec`."""
NODE = NodeCapability(cpu=2_000, memory=2 << 30, disk=4 << 30, architecture="")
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
    """One site, so that any region may take over from any other."""
    text = f'federation = "{REGIONS[0]}"\n'
    text += "".join(REGION.format(id=id_, agents=AGENTS) for id_ in REGIONS)
    pairs = [(a, b) for i, a in enumerate(REGIONS) for b in REGIONS[i + 1 :]]
    return text + "".join(RTT.format(first=a, second=b) for a, b in pairs)


def boot_ns() -> int:
    return SystemClock().now().boot_ns


@pytest.fixture(scope="module")
def town(make_town: Callable[..., Any], tmp_path_factory: pytest.TempPathFactory) -> Any:
    """Three replicas over PostgreSQL and an etcd of three, and three regions."""
    if postgres_programs() is None:
        pytest.skip("PostgreSQL is not installed")
    file = tmp_path_factory.mktemp("plan") / "regions.toml"
    file.write_text(plan_text())
    replicas = ("federation", "federation-2", "federation-3")
    changes = dict.fromkeys(replicas, CHANGES["federation"])
    changes |= dict.fromkeys(REGIONS, CHANGES["region"])
    changes = {name: {k: dict(v) for k, v in tables.items()} for name, tables in changes.items()}
    return make_town(read_plan(file), Store(3, "postgres"), changes)


@dataclass(frozen=True)
class Fault:
    """What one hand does: at once, or for a while."""

    kind: str
    name: str
    for_s: float = 0.0

    def __str__(self) -> str:
        return f"{self.kind} {self.name}" + (f" {self.for_s:g} s" if self.for_s else "")


def draw(rng: random.Random, town: Any) -> Fault:
    """A fault like any other: each kind as often, then each process."""
    services = [*town.replicas, *town.regions, *town.agents]
    at_once = {
        "kill": services,
        "supervisor": town.agents,
        "node": town.agents,
        "postgres": ["postgres"],
        "leader": ["etcd"],
    }
    lasting = {
        "freeze": [*services, *town.etcds],
        "cut": services,
        "mute": services,
        "deaf": services,
        "clock": services,
        "disk": list(town.disks),
    }
    kinds = [kind for kind, names in {**at_once, **lasting}.items() if names]
    kind = rng.choice(kinds)
    if kind in at_once:
        return Fault(kind, rng.choice(at_once[kind]))
    name = rng.choice(lasting[kind])
    return Fault(kind, name, FULL_S if kind == "disk" else rng.choice(LASTING_S))


@dataclass
class Chaos:
    """Does faults to a town, and takes back what lasts."""

    town: Any
    told: list[Fault] = field(default_factory=list)
    restarts: defaultdict[str, asyncio.Lock] = field(
        default_factory=lambda: defaultdict(asyncio.Lock)
    )
    """By process: one hand waits for a start that another one would take for a failed one."""

    async def hand(self, rng: random.Random, until_s: float) -> None:
        """One fault after the other."""
        loop = asyncio.get_running_loop()
        while loop.time() < until_s:
            await let_pass(rng.uniform(0.2, 2.0), "a fault may come at any instant")
            fault = draw(rng, self.town)
            self.told.append(fault)
            await self._do(fault, rng)

    async def _do(self, fault: Fault, rng: random.Random) -> None:
        town, cluster, name = self.town, self.town.cluster, fault.name
        match fault.kind:
            case "kill":
                await self._restart(name, cluster.crash)
            case "node":
                await self._restart(name, cluster.kill)
            case "supervisor":
                cluster.crash_supervisor(name)
            case "postgres":
                await asyncio.to_thread(town.restart_postgres)
            case "leader":
                leader = await asyncio.to_thread(town.etcd_leader)
                await self._restart(leader, cluster.crash)
            case "freeze":
                pid = cluster.freeze(name)
                await let_pass(fault.for_s, "a process hangs")
                cluster.thaw(name, pid)
            case "clock":
                town.shift_clock(name, rng.randint(-OFF_MS, OFF_MS))
                await let_pass(fault.for_s, "a clock is wrong")
                town.shift_clock(name, 0)
            case "disk":
                await asyncio.to_thread(town.disks[name].fill)
                await let_pass(fault.for_s, "a disk is full")
                town.disks[name].free()
            case _:
                await self._cut(fault)

    async def _restart(self, name: str, end: Callable[[str], object]) -> None:
        async with self.restarts[name]:
            await asyncio.to_thread(end, name)
            await asyncio.to_thread(self.town.cluster.start, name)

    async def _cut(self, fault: Fault) -> None:
        town = self.town
        cut = town.cut_region if fault.name in town.regions else town.cut_wires
        ways = {"up": fault.kind != "deaf", "down": fault.kind != "mute"}
        await asyncio.to_thread(cut, fault.name, **ways, is_cut=True)
        await let_pass(fault.for_s, "no byte passes")
        await asyncio.to_thread(cut, fault.name, **ways, is_cut=False)


@dataclass
class Work:
    """Submits tasks until it is told to stop, and cancels some."""

    person: Any
    lives: Path
    rng: random.Random
    acked: list[Task] = field(default_factory=list)
    promised: list[tuple[int, Entry]] = field(default_factory=list)
    ended: bool = False

    async def run(self) -> None:
        while not self.ended:
            spec = self.person.spec(
                WORK,
                str(self.rng.randint(1, 60)),
                move=self.rng.random() < 0.6,
                attempts=20,
                env={"PROCESS_LOG": str(self.lives)},
            )
            request = f"00000000-0000-4000-8000-{self.rng.getrandbits(48):012x}"
            task = await self._submit(spec, request)
            self.acked.append(task)
            self.promised.append((boot_ns(), TaskAcknowledged(0, str(task.name), request)))
            if self.rng.random() < 0.1:
                await self._cancel(str(self.rng.choice(self.acked).name))
            await let_pass(self.rng.uniform(0.2, 0.8), "tasks come one after the other")

    async def _submit(self, spec: object, request: str) -> Task:
        """Ask until there is an answer: a call that took too long may have been carried out."""
        while True:
            try:
                task: Task = await self.person.create(spec, request_id=request)
            except IntertieError as fault:
                if fault.reason is not Reason.DEADLINE_EXCEEDED:
                    raise
            else:
                return task

    async def _cancel(self, name: str) -> None:
        try:
            await self.person.client.cancel_task(name, "chaos")
        except IntertieError as fault:  # it has ended, or nobody knows whether it was heard
            if fault.reason not in (Reason.WRONG_STATE, Reason.DEADLINE_EXCEEDED):
                raise


@dataclass
class Judged:
    """What the checkers of the simulator say of what the processes wrote down."""

    town: Any
    lives: Path
    began_ns: int
    healed_ns: int = 0

    def history(self, promised: list[tuple[int, Entry]]) -> list[Entry]:
        """Everything that was recorded, in order; times count from the beginning."""
        shown = self.town.cluster.description
        region_of = {node: shown.region_of(node).id for node in shown.agents}
        joined = [NodeJoined(0, region_of[n], n, "CN/CN-JS/park", NODE) for n in shown.agents]
        healed = ClusterHealed(0, frozenset(shown.regions), frozenset(shown.agents))
        every: list[tuple[int, Entry]] = [*promised, *read_commits(self.town.history, bodies)]
        for life in read_lives(self.lives)[0]:
            begin, end = lived(life, region_of, CPU, MEMORY)
            every += [(round(life.began_s * 1e9), begin), (round(life.seen_s * 1e9), end)]
        every += [(self.began_ns, entry) for entry in joined] + [(self.healed_ns, healed)]
        return in_order(every)

    def broken(self, promised: list[tuple[int, Entry]]) -> list[Violation]:
        """What does not hold."""
        judge = CheckerSet(all_checkers("federation", kill_ms=2_000))
        history = self.history(promised)
        print("judged:", dict(Counter(type(entry).__name__ for entry in history)))
        for entry in history:
            judge.observe(entry)
        judge.finish(history[-1].at_ms)
        return judge.sorted_violations


def event_of(body: bytes) -> object:
    """An entry of the federation's log: what happened to a task, or something else."""
    found = json.loads(body)
    return decode_event(body) if "after" in found else found


def bodies(store: str) -> Bodies:
    """How the rows and events of a store are read."""
    if store == "federation":
        task = FEDERATION_ROWS["task"]
        return Bodies({**FEDERATION_ROWS, "done": task}, event_of)
    return Bodies({**REGION_ROWS, "done": REGION_ROWS["run"]}, json.loads)


@pytest.fixture
async def client(town: Any) -> AsyncIterator[Client]:
    config = town.cluster.layout.context_file
    async with Client.from_context("dev", config=config, patience=PATIENT) as client:
        yield client


@pytest.fixture
async def biller(town: Any) -> AsyncIterator[Client]:
    config = town.cluster.layout.context_file
    async with Client.from_context("dev-billing", config=config, patience=PATIENT) as client:
        yield client


async def release_nodes(town: Any) -> None:
    """As their operators would: nodes that were set aside, for they lost task after task."""
    for region in REGIONS:
        config = town.cluster.layout.context_file
        async with PoolClient.from_context(region, config=config, patience=PATIENT) as pool:
            async for node in pool.list_nodes():
                if node.quarantine:
                    await pool.release_node(node.id, "it was the chaos")


async def test_promises_hold_whatever_is_killed_frozen_or_cut_off(
    town: Any, client: Client, biller: Client, person_like: Callable[[Client], Any], tmp_path: Path
) -> None:
    rng = random.Random(SEED)
    lives = town.cluster.layout.root / "lives"
    lives.touch(mode=0o666)
    lives.chmod(0o666)
    person = person_like(client)
    work = Work(person, lives, random.Random(rng.random()))
    chaos, judged = Chaos(town), Judged(town, lives, began_ns=0)
    working = asyncio.create_task(work.run())
    until_s = asyncio.get_running_loop().time() + CHAOS_S
    hands = [chaos.hand(random.Random(rng.random()), until_s) for _ in range(HANDS)]
    await asyncio.gather(*hands)
    work.ended = True
    await working
    print(f"seed {SEED}, {len(chaos.told)} faults: {', '.join(map(str, chaos.told))}")
    print(dict(Counter(fault.kind for fault in chaos.told)))
    if not town.ethers:
        print("regions were cut off by a proxy: this machine lets us make no network")
    await asyncio.to_thread(town.heal)
    judged.healed_ns = boot_ns()
    await release_nodes(town)
    ended = await person.all_ended(work.acked, within_s=REST_S)
    shifted = any(fault.kind == "clock" for fault in chaos.told)
    print(await check_promises(ended, lives, biller, tmp_path, TRUST_DOMAIN, wrong_clocks=shifted))

    def holds() -> bool:
        assert [str(violation) for violation in judged.broken(work.promised)] == []
        return True

    await eventually(holds, 60, 5, what="what the checkers of the simulator ask")
