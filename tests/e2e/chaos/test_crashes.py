"""Kill every kind of process with SIGKILL under load, then check the guarantees.

One test kills at random times. The other kills just before and just after the commits of a task.
INTERTIE_TEST_SEED sets the seed, which repeats the sequence of kills but not the timing of
processes. INTERTIE_TEST_COMMITS=all tries every commit instead of a sample, which takes minutes.
"""

import asyncio
import itertools
import os
import random
import signal
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from devcluster.layout import TRUST_DOMAIN
from intertie.model.task import Task
from intertie.sdk.client import Client
from intertie.sdk.connection import Timeouts
from tests.support.chaos.guarantees import check_guarantees
from tests.support.cluster import RealCluster, User
from tests.support.process_log import LOG_SCRIPT
from tests.support.waiting import let_pass

pytestmark = [pytest.mark.short_leases, pytest.mark.alone, pytest.mark.timeout(240)]

SEED = int(os.environ.get("INTERTIE_TEST_SEED", "20261130"))
KINDS = ("federation", "region", "agent", "supervisor", "node", "etcd")
ROUNDS = 1
LONG_TIMEOUTS = Timeouts(retry_s=60.0)
SHORT = LOG_SCRIPT + "sleep 0.2; log_event alive $$ $own_start; echo done"
COMMITS = {"federation": 4, "region": 4, "agent": 2, "supervisor": 1}
"""Minimum number of commits that each process makes for a short task, even with batching."""
EVERY_COMMIT = os.environ.get("INTERTIE_TEST_COMMITS") == "all"
WORK = (
    LOG_SCRIPT + "for _ in $(seq $1); do sleep 0.1; log_event alive $$ $own_start; done; echo done"
)


@dataclass
class Workload:
    """Submits tasks until `wait` is set, and records the acknowledged ones."""

    user: User
    liveness_file: Path
    rng: random.Random
    acked: list[Task] = field(default_factory=list)
    ended: bool = False

    async def run(self) -> None:
        while not self.ended:
            ticks = self.rng.randint(1, 25)
            spec = self.user.spec(
                WORK,
                str(ticks),
                move=self.rng.random() < 0.5,
                attempts=20,
                env={"PROCESS_LOG": str(self.liveness_file)},
            )
            self.acked.append(await self.user.create(spec))
            await let_pass(self.rng.uniform(0.1, 0.5), "tasks come one after the other")


@dataclass
class Killer:
    """Kills and restarts one process after another, at random intervals."""

    cluster: RealCluster
    rng: random.Random
    kills: list[str] = field(default_factory=list)

    async def run(self) -> None:
        for _ in range(ROUNDS):
            for kind in self.rng.sample(KINDS, len(KINDS)):
                await let_pass(self.rng.uniform(0.2, 1.2), "the kill may come at any instant")
                name = kind
                if kind in ("agent", "supervisor", "node"):
                    name = self.rng.choice(list(self.cluster.description.agents))
                self.kills.append(f"{kind} {name}")
                await asyncio.to_thread(self._kill, kind, name)

    def _kill(self, kind: str, name: str) -> None:
        if kind == "supervisor":
            self.cluster.crash_supervisor(name)
            return
        if kind == "node":
            self.cluster.kill(name)
        else:
            self.cluster.crash(name)
        self.cluster.start(name)


@pytest.fixture
async def billing_client(cluster: RealCluster) -> AsyncIterator[Client]:
    config = cluster.layout.context_file
    async with Client.from_context("dev-billing", config=config, timeouts=LONG_TIMEOUTS) as client:
        yield client


@dataclass
class CommitKiller:
    """Kills a process at a chosen commit while a task runs, then restarts it."""

    user: User
    cluster: RealCluster
    liveness_file: Path
    directory: Path
    acked: list[Task] = field(default_factory=list)
    kills: list[str] = field(default_factory=list)

    async def kill_at(self, kind: str, nth: int, when: str) -> bool:
        """Return whether the process reached its nth commit before the task ended."""
        agents = list(self.cluster.description.agents)
        names = agents if kind in ("agent", "supervisor") else [kind]
        files = {name: self._file(kind, name) for name in names}
        for file in files.values():
            unfinished = self.directory / "unfinished"
            unfinished.write_text(f"{nth} {when} {len(self.acked)}", encoding="ascii")
            unfinished.replace(file)
        spec = self.user.spec(SHORT, attempts=20, env={"PROCESS_LOG": str(self.liveness_file)})
        task = await self.user.create(spec)
        self.acked.append(task)
        await self.user.wait_all([task], within_s=60)
        is_hit = False
        for file in files.values():
            try:
                file.unlink()
            except FileNotFoundError:
                is_hit = True
        if is_hit:
            self.kills.append(f"{kind} {when} {nth}")
        return is_hit

    def _file(self, kind: str, name: str) -> Path:
        return self.directory / (f"{name}.supervisor" if kind == "supervisor" else name)

    async def restart_exited(self) -> None:
        """Restart every process that exits. A supervisor is restarted by its agent."""
        while True:
            await let_pass(0.02, "a process may end at any commit")
            for name, process in self.cluster.processes.all().items():
                if not process.is_alive:
                    _, status = await asyncio.to_thread(os.waitpid, process.pid, 0)
                    assert os.waitstatus_to_exitcode(status) == -signal.SIGKILL, (
                        f"{name} has failed"
                    )
                    await asyncio.to_thread(self.cluster.spawn, name)


@dataclass(frozen=True)
class Guarantees:
    """Checks that no task was lost, run twice or billed twice."""

    user: User
    liveness_file: Path
    billing_client: Client
    directory: Path

    async def check(self, acked: Sequence[Task]) -> None:
        """Wait until the acknowledged tasks have ended, then check them."""
        ended = await self.user.wait_all(acked, within_s=40)
        summary = await check_guarantees(
            ended, self.liveness_file, self.billing_client, self.directory, TRUST_DOMAIN
        )
        print(summary)


@pytest.fixture
def guarantees(
    user: User, liveness_file: Path, billing_client: Client, tmp_path: Path
) -> Guarantees:
    user.client.connection.timeouts = LONG_TIMEOUTS
    return Guarantees(user, liveness_file, billing_client, tmp_path)


@pytest.mark.heavy
async def test_kills_at_random_times_lose_and_duplicate_no_task(
    user: User, cluster: RealCluster, liveness_file: Path, guarantees: Guarantees
) -> None:
    rng = random.Random(SEED)
    stream = Workload(user, liveness_file, random.Random(rng.random()))
    killer = Killer(cluster, random.Random(rng.random()))
    submitting = asyncio.create_task(stream.run())
    await killer.run()
    stream.ended = True
    await submitting
    print(f"seed {SEED}: {len(killer.kills)} kills ({', '.join(killer.kills)})")
    await guarantees.check(stream.acked)


async def test_kills_at_commit_points_lose_and_duplicate_no_task(
    user: User,
    cluster: RealCluster,
    liveness_file: Path,
    commit_points: Path,
    guarantees: Guarantees,
) -> None:
    killer = CommitKiller(user, cluster, liveness_file, commit_points)
    rng = random.Random(SEED)
    async with asyncio.TaskGroup() as group:
        restarting = group.create_task(killer.restart_exited())
        for kind, when in itertools.product(COMMITS, ("before", "after")):
            commits = itertools.count(1) if EVERY_COMMIT else [rng.randint(1, COMMITS[kind])]
            for nth in commits:
                if not await killer.kill_at(kind, nth, when):
                    break
        restarting.cancel()
    print(f"seed {SEED}: {len(killer.kills)} ends ({', '.join(killer.kills)})")
    assert len(killer.kills) >= 2 * len(COMMITS)
    await guarantees.check(killer.acked)
