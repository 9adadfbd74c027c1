"""Every service restarted in the order of an upgrade, under load (docs/operations.md)."""

import asyncio
import shutil
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from intertie.clock import SystemClock
from intertie.devcluster.cluster import Store
from intertie.devcluster.identities import replica_id
from intertie.devcluster.postgres import postgres_programs
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.connection import Patience
from tests.support.cluster import RealCluster
from tests.support.waiting import let_pass

pytestmark = [pytest.mark.alone, pytest.mark.timeout(420)]

LEASE_S = 10.0
"""Of an owner of the shards (`etcd.ttl_seconds`): no call may be refused for longer."""
PATIENT = {
    "region": {"agent_lease": "90s"},
    "federation": {"lease": "3m"},
    "federation-2": {"lease": "3m"},
    "federation-3": {"lease": "3m"},
}
"""Leases of runs, longer than any one restart here takes, as the page asks for."""


@pytest.fixture(scope="module")
def place(make_federation: Callable[..., Any]) -> Iterator[Any]:
    """Three replicas over PostgreSQL, a region, two agents."""
    if postgres_programs() is None:
        pytest.skip("PostgreSQL is not installed")
    root = Path(tempfile.mkdtemp(prefix="itu-", dir="/tmp"))
    root.chmod(0o711)
    cluster = make_federation(root / "dev")
    for name, timing in PATIENT.items():
        cluster.change(name, "timing", **timing)
    try:
        cluster.up(2, store=Store(3, "postgres"))
        yield cluster
    finally:
        cluster.end()
        shutil.rmtree(root, ignore_errors=True)


@dataclass
class Caller:
    """Submits one task after the other; remembers how long the slowest call took."""

    person: Any
    acked: list[Task] = field(default_factory=list)
    longest_s: float = 0.0
    ended: bool = False

    async def run(self) -> None:
        clock = SystemClock()
        while not self.ended:
            begun_ns = clock.now().boot_ns
            self.acked.append(await self.person.submit("true"))
            self.longest_s = max(self.longest_s, (clock.now().boot_ns - begun_ns) / 1e9)
            await let_pass(0.1, "calls come one after the other")


def restart(place: Any, name: str) -> None:
    """In good order, as for another version of its program."""
    place.processes.stop(name)
    place.start(name)


async def test_services_restarted_in_the_order_of_an_upgrade_refuse_no_call_and_end_no_run(
    place: Any, person_of: Callable[[RealCluster], Any]
) -> None:
    async with person_of(place) as person:
        person.client.connection.patience = Patience(call_s=5.0, retry_s=60.0)
        tasks = [await person.submit("sleep 1000", move=move) for move in (False, True)]
        before = [(await person.running(task)).token for task in tasks]
        processes = [person.processes(task) for task in tasks]
        caller = Caller(person)
        calling = asyncio.create_task(caller.run())
        shown = place.description
        owner = (await person.client.status()).id
        replicas = sorted(shown.replicas, key=lambda name: replica_id(name) == owner)
        for name in (*shown.agents, *shown.regions, *replicas):
            await asyncio.to_thread(restart, place, name)
            have = len(caller.acked)
            while len(caller.acked) == have:
                await let_pass(0.1, "a call passes before the next one is restarted")
        caller.ended = True
        await calling
        ended = await person.all_ended(caller.acked, within_s=60)
        assert {task.state for task in ended} == {TaskState.SUCCEEDED}
        assert [(await person.running(task)).token for task in tasks] == before
        assert [person.processes(task) for task in tasks] == processes
        assert caller.longest_s <= LEASE_S
