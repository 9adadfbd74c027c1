"""Banks on real event loops: a pump over a store in memory or in a file, with a queue of faults."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from intertie.ports import Clock
from intertie.runtime.commit_loop import CommitLoop
from intertie.runtime.runtime import LogEntry
from tests.support.bank import (
    ACCOUNT,
    DECODERS,
    SHARDS,
    SPACE,
    Account,
    Move,
    bank_runtime,
    digest_of,
)
from tests.support.faulty_store import FaultyStore


@dataclass
class RunningBank:
    """A bank with its pump. `released` and `logged` are what left it."""

    store: FaultyStore
    clock: Clock
    max_batch: int
    gives_way: bool = False
    released: list[object] = field(default_factory=list)
    logged: list[LogEntry] = field(default_factory=list)
    on_release: Callable[[Sequence[object]], None] = lambda effects: None

    def __post_init__(self) -> None:
        self.pump = CommitLoop(
            bank_runtime(self.max_batch),
            self.store,
            self.clock,
            shards=range(SHARDS),
            decoders={ACCOUNT: DECODERS[ACCOUNT]},
            release=self._release,
            yields_to_leader=self.gives_way,
        )

    def _release(self, effects: Sequence[object], logged: Sequence[LogEntry]) -> None:
        self.released.extend(effects)
        self.logged.extend(logged)
        self.on_release(effects)

    def move(self, amount: int, name: str = "", to: str = "bob") -> asyncio.Future[object]:
        """Ask for a move from ann, in a request if it has a name."""
        digest = digest_of(Move(0, "ann", to, amount, name))
        return self.pump.submit(
            lambda correlation_id: Move(correlation_id, "ann", to, amount, name),
            (SPACE, name, digest) if name else None,
        )

    def seen(self, account: str = "bob") -> int:
        """The balance that readers see."""
        found = self.pump.runtime.view.get(ACCOUNT, account)
        return found.balance if isinstance(found, Account) else 0

    async def stored(self, account: str = "bob") -> int:
        """The balance in the store."""
        for shard in range(SHARDS):
            body = await self.store.inner.get(shard, ACCOUNT, account)
            if body is not None:
                found = DECODERS[ACCOUNT](body)
                return found.balance
        return 0


StartBank = Callable[..., Awaitable[RunningBank]]
