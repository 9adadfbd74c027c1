"""kill -9 of every kind of process while tasks come and go; then every promise is checked.

Once at any instant, and once before and after each commit of a task's life. Chance comes from a
seed, printed with a failure; INTERTIE_TEST_SEED sets another. Processes have their own timing, so a
seed repeats the plan, not the history. INTERTIE_TEST_COMMITS=all ends the processes at every commit
until a task ends in peace (minutes); otherwise at some that the seed draws.
"""

import asyncio
import itertools
import os
import random
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from intertie.devcluster.layout import TRUST_DOMAIN
from intertie.model.task import Task
from intertie.sdk.client import Client
from intertie.sdk.connection import Patience
from tests.support.chaos.guarantees import check_promises
from tests.support.cluster import Person, RealCluster
from tests.support.process_log import WITNESS
from tests.support.waiting import let_pass

pytestmark = [pytest.mark.alone, pytest.mark.timeout(240)]

SEED = int(os.environ.get("INTERTIE_TEST_SEED", "20261130"))
KINDS = ("federation", "region", "link", "supervisor", "node", "etcd")
ROUNDS = 1
PATIENT = Patience(retry_s=60.0)
SHORT = WITNESS + "sleep 0.2; log_event alive $$ $own_start; echo done"
COMMITS = {"federation": 4, "region": 4, "link": 2, "supervisor": 1}
"""How many each process makes at least while a short task lives, also where many go in one."""
EVERY_COMMIT = os.environ.get("INTERTIE_TEST_COMMITS") == "all"
WORK = WITNESS + "for _ in $(seq $1); do sleep 0.1; log_event alive $$ $own_start; done; echo done"


@dataclass
class Stream:
    """Submits tasks until it is told to stop; what was acked is remembered."""

    person: Any
    lives: Path
    rng: random.Random
    acked: list[Task] = field(default_factory=list)
    ended: bool = False

    async def run(self) -> None:
        while not self.ended:
            ticks = self.rng.randint(1, 25)
            spec = self.person.spec(
                WORK,
                str(ticks),
                move=self.rng.random() < 0.5,
                attempts=20,
                env={"PROCESS_LOG": str(self.lives)},
            )
            self.acked.append(await self.person.create(spec))
            await let_pass(self.rng.uniform(0.1, 0.5), "tasks come one after the other")


@dataclass
class Killer:
    """Kills one process after the other, each some time after the last one runs again."""

    cluster: Any
    rng: random.Random
    told: list[str] = field(default_factory=list)

    async def run(self) -> None:
        for _ in range(ROUNDS):
            for kind in self.rng.sample(KINDS, len(KINDS)):
                await let_pass(self.rng.uniform(0.2, 1.2), "the kill may come at any instant")
                name = kind
                if kind in ("link", "supervisor", "node"):
                    name = self.rng.choice(list(self.cluster.description.agents))
                self.told.append(f"{kind} {name}")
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
async def biller(cluster: RealCluster) -> AsyncIterator[Client]:
    config = cluster.layout.context_file
    async with Client.from_context("dev-billing", config=config, patience=PATIENT) as client:
        yield client


@dataclass
class Sniper:
    """Ends one process at one commit of a task's life, and starts it again."""

    person: Any
    cluster: Any
    lives: Path
    directory: Path
    acked: list[Task] = field(default_factory=list)
    struck: list[str] = field(default_factory=list)

    async def shoot(self, kind: str, nth: int, when: str) -> bool:
        """Whether the process came to its nth commit before the task ended."""
        agents = list(self.cluster.description.agents)
        names = agents if kind in ("link", "supervisor") else [kind]
        files = {name: self._file(kind, name) for name in names}
        for file in files.values():
            file.write_text(f"{nth} {when}", encoding="ascii")
        mending = asyncio.create_task(self._mend(kind, names))
        spec = self.person.spec(SHORT, attempts=20, env={"PROCESS_LOG": str(self.lives)})
        task = await self.person.create(spec)
        self.acked.append(task)
        await self.person.ended(task, within_s=60)
        hit = [name for name, file in files.items() if not file.exists()]
        for file in files.values():
            file.unlink(missing_ok=True)
        if hit:
            self.struck.append(f"{kind} {when} {nth}")
            await mending
        mending.cancel()
        return bool(hit)

    def _file(self, kind: str, name: str) -> Path:
        return self.directory / (f"{name}.supervisor" if kind == "supervisor" else name)

    async def _mend(self, kind: str, names: Sequence[str]) -> None:
        """Start the first that ends again: a supervisor is started by its link."""
        while kind != "supervisor":
            await let_pass(0.02, "a process may end at any commit")
            alive = self.cluster.processes.alive()
            for name in names:
                if name not in alive:
                    await asyncio.to_thread(self.cluster.start, name)
                    return


@dataclass(frozen=True)
class Promises:
    """What holds whatever was killed."""

    person: Any
    lives: Path
    biller: Client
    directory: Path

    async def check(self, acked: Sequence[Task]) -> None:
        """See `check_promises`."""
        ended = await self.person.all_ended(acked, within_s=40)
        told = await check_promises(ended, self.lives, self.biller, self.directory, TRUST_DOMAIN)
        print(told)


@pytest.fixture
def promises(person: Person, lives: Path, biller: Client, tmp_path: Path) -> Promises:
    person.client.connection.patience = PATIENT
    return Promises(person, lives, biller, tmp_path)


async def test_nothing_acked_is_lost_and_nothing_runs_twice_whatever_is_killed(
    person: Person, cluster: RealCluster, lives: Path, promises: Promises
) -> None:
    rng = random.Random(SEED)
    stream = Stream(person, lives, random.Random(rng.random()))
    killer = Killer(cluster, random.Random(rng.random()))
    submitting = asyncio.create_task(stream.run())
    await killer.run()
    stream.ended = True
    await submitting
    print(f"seed {SEED}: {len(killer.told)} kills ({', '.join(killer.told)})")
    await promises.check(stream.acked)


async def test_nothing_acked_is_lost_and_nothing_runs_twice_at_whichever_commit_a_process_ends(
    person: Person, cluster: RealCluster, lives: Path, commit_points: Path, promises: Promises
) -> None:
    sniper = Sniper(person, cluster, lives, commit_points)
    rng = random.Random(SEED)
    for kind, fewest in COMMITS.items():
        for when in ("before", "after"):
            drawn = itertools.count(1) if EVERY_COMMIT else [rng.randint(1, fewest)]
            for nth in drawn:
                if not await sniper.shoot(kind, nth, when):
                    break
    print(f"seed {SEED}: {len(sniper.struck)} ends ({', '.join(sniper.struck)})")
    assert len(sniper.struck) >= 2 * len(COMMITS)
    await promises.check(sniper.acked)
