"""A drive over a bank, and a hand on its crank."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from intertie.ports import Claim, Now, ShardCommit, ShardHead
from intertie.runtime.effects import Request
from intertie.runtime.runtime import Released, Runtime
from tests.support.bank import SHARDS, SPACE, Bank, Move, digest_of
from tests.support.clock import FakeClock


@dataclass
class Crank:
    """Turns one drive by hand; keeps claims as a store would."""

    drive: Runtime
    clock: FakeClock = field(default_factory=FakeClock)
    claims: dict[tuple[str, str], Claim] = field(default_factory=dict)
    commits: Sequence[ShardCommit] = ()

    @property
    def now(self) -> Now:
        return self.clock.now()

    @property
    def bank(self) -> Bank:
        core = self.drive.core
        assert isinstance(core, Bank)
        return core

    def load(self, last_seq: int = 0, epoch: int = 1) -> None:
        heads = [ShardHead(shard, epoch, last_seq) for shard in range(SHARDS)]
        self.drive.load(heads, [], self.now)

    def move(
        self,
        correlation_id: int,
        amount: int,
        name: str = "",
        source: str = "ann",
        target: str = "bob",
    ) -> None:
        event = Move(correlation_id, source, target, amount, name)
        request = Request(SPACE, name, digest_of(event), correlation_id) if name else None
        self.drive.push(event, request)

    def begin(self) -> Sequence[ShardCommit]:
        """Up to the commit, without making it."""
        names = self.drive.begin_batch()
        assert names is not None
        found = {name: self.claims[name] for name in names if name in self.claims}
        self.commits = self.drive.decide(found, self.now)
        return self.commits

    def finish(self) -> Released:
        for change in (change for commit in self.commits for change in commit.changes):
            if isinstance(change, Claim):
                self.claims[change.space, change.name] = change
        return self.drive.on_committed()

    def turn(self) -> Released:
        self.begin()
        return self.finish()
