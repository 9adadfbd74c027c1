"""Step a runtime manually, with the example bank as its core."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from intertie.base.interfaces import Now
from serverlib.model.store import NameClaim, ShardCommit, ShardHead
from serverlib.runtime.effects import Request
from serverlib.runtime.runtime import Released, Runtime
from tests.support.bank import SHARDS, SPACE, Bank, Move, digest_of
from tests.support.clock import FakeClock


@dataclass
class RuntimeStepper:
    """Calls a runtime's steps in order, and stores its claims as a store would."""

    runtime: Runtime
    clock: FakeClock = field(default_factory=FakeClock)
    claims: dict[tuple[str, str], NameClaim] = field(default_factory=dict)
    commits: Sequence[ShardCommit] = ()

    @property
    def now(self) -> Now:
        return self.clock.now()

    @property
    def bank(self) -> Bank:
        core = self.runtime.core
        assert isinstance(core, Bank)
        return core

    def load(self, last_seq: int = 0, epoch: int = 1) -> None:
        heads = [ShardHead(shard, epoch, last_seq) for shard in range(SHARDS)]
        self.runtime.load(heads, [], self.now)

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
        self.runtime.push(event, request)

    def decide(self) -> Sequence[ShardCommit]:
        """Decide a batch and return its commits, without confirming them."""
        names = self.runtime.begin_batch()
        assert names is not None
        found = {name: self.claims[name] for name in names if name in self.claims}
        self.commits = self.runtime.decide(found, self.now)
        return self.commits

    def confirm(self) -> Released:
        for change in (change for commit in self.commits for change in commit.changes):
            if isinstance(change, NameClaim):
                self.claims[change.space, change.name] = change
        return self.runtime.on_committed()

    def run_batch(self) -> Released:
        self.decide()
        return self.confirm()
