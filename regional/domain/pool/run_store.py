"""The open runs of a region. Every change of a run goes through `RunStore.save`.

A guest run stays open until the federation acknowledges its end. A native run is closed as soon as
its last rank ends. Closed runs exist only in the database.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.billing.metering.grant import SignedGrant
from intertie.model.partners import tenant_of
from intertie.model.token import Token
from regional.domain.effects import EffectBuffer
from regional.domain.events import PurgeRuns
from regional.domain.metering_records import Body
from regional.domain.pool.nodes import NodePool
from regional.domain.rows import DONE, GRANT, LISTED, PREPARATION, PREPARED, RUN, SHARD
from regional.domain.runs.run import RegionRank, key_of
from regional.domain.runs.usage import usage_bodies
from serverlib.runtime.effects import Erase, Record, Reply, Write


def staged_ranks(values: Callable[[str], Iterable[object]]) -> list[RegionRank]:
    """Return the ranks of all open runs and preparations. `values` lists the rows of a kind."""
    return [
        row for kind in (RUN, PREPARATION) for row in values(kind) if isinstance(row, RegionRank)
    ]


@dataclass(eq=False)
class RunStore:
    """Indexes the open runs, writes their changes, and keeps node allocations up to date."""

    region: str
    effects: EffectBuffer
    pool: NodePool
    on_change: Callable[[RegionRank], None]
    """Called after a rank is loaded or changed."""
    on_release: Callable[[], None]
    """Called after a rank has left its node."""

    def __post_init__(self) -> None:
        self.by_key: dict[str, RegionRank] = {}
        self.state_watchers: list[Callable[[RegionRank], None]] = []
        """Called when a rank has changed its state."""
        self._latest_keys: dict[str, str] = {}
        self._ended_keys = defaultdict[str, set[str]](set)
        """By federation."""
        self.storage_refusals: Mapping[str, str] = {}

    def storage_refusal(self, project: str) -> str:
        """Return why a project gets no new runs, or "" if it is below its limit on stored bytes."""
        return self.storage_refusals.get(tenant_of(project), "")

    def count_ended(self, federation: str) -> int:
        """Return how many ranks of a federation have ended, but are not closed yet."""
        return len(self._ended_keys[federation])

    def get(self, key: str) -> RegionRank | None:
        """Return the rank with this key."""
        return self.by_key.get(key)

    def values(self) -> Collection[RegionRank]:
        """Return a live view of all ranks."""
        return self.by_key.values()

    def latest(self, task: str) -> RegionRank | None:
        """Return rank 0 of the newest open run of a task."""
        key = self._latest_keys.get(task)
        return self.by_key.get(key) if key is not None else None

    def ranks(self, run: RegionRank) -> tuple[RegionRank, ...]:
        """Return the current state of all ranks of a run, in order."""
        nodes = run.resources.nodes
        if nodes == 1:
            return (self.by_key.get(run.key, run),)
        keys = (key_of(run.task, run.token.epoch, rank) for rank in range(nodes))
        return tuple(self.by_key[key] for key in keys if key in self.by_key)

    def has_live_rank(self, run: RegionRank) -> bool:
        """Return whether any rank of a run has not ended."""
        return any(rank.is_live for rank in self.ranks(run))

    def find_on_node(self, node_id: str, task: str, token: Token) -> RegionRank | None:
        """Return the rank that is placed on a node, if `token` is its current token (I4)."""
        head = self.by_key.get(key_of(task, token.epoch))
        ranks = self.ranks(head) if head is not None else ()
        return next((run for run in ranks if run.node == node_id and run.token == token), None)

    def resumed_from(self, node_id: str, task: str, token: Token) -> RegionRank | None:
        """Return the live run on a node that has the pinned snapshot of the placement `token`."""
        run = self.by_key.get(key_of(task, token.epoch))
        if run is None or run.placement.pinned is None or not run.is_live:
            return None
        return run if (run.node, run.placement.pinned.token) == (node_id, token) else None

    def load(self, run: RegionRank) -> None:
        """Add a stored rank at startup."""
        self._index(run)

    def save(
        self, before: RegionRank | None, after: RegionRank, usage: Sequence[Body] = ()
    ) -> None:
        """Store a change of a rank, in one commit with its audit record and its usage records.

        Args:
            before: The current state, or None to skip the checks against it, as for a new run.
            after: The new state.
            usage: The usage records that the change produces.
        """
        key = after.key
        if before is not None:
            assert before.key == key, "a run keeps its task and epoch"
            assert before.token <= after.token, (
                "tokens never decrease (docs/internals/guarantees.md, I4)"
            )
            assert before.revision < after.revision, "each change needs a new revision"
            current = self.by_key.get(key)
            assert current is before or current == before, "the change is based on a stale state"
            if before.node and (before.node, before.token) != (after.node, after.token):
                self._release(before)
            interval = before.placement.usage
            if interval.is_open and after.placement.usage == changed(interval, is_open=False):
                usage = [*usage_bodies(before, interval, self.region), *usage]
        if not after.is_live and after.node:
            self._release(after)
        held_only_disk = key in self.by_key and self.by_key[key].holds_only_disk
        self._index(after)
        if after.is_live and after.holds_only_disk and not held_only_disk:
            self.on_release()
        self.effects.emit(Write(SHARD, RUN, key, after, LISTED, after.ord))
        if before is None or before.state is not after.state:
            self.effects.emit(Record(SHARD, key, after.project, _audit_fact(after)))
            for watcher in self.state_watchers:
                watcher(after)
        for body in usage:
            self.effects.add_usage(body, after.federation)

    def save_grant(self, run: RegionRank, signed: SignedGrant | None) -> None:
        """Store the grant of a new run. It is purged together with the run."""
        if signed is not None:
            self.effects.emit(Write(SHARD, GRANT, run.key, signed))

    def save_closed(self, run: RegionRank) -> None:
        """Write the row of a closed rank."""
        assert run.key not in self.by_key, "the run is still open"
        self.effects.emit(Write(SHARD, DONE, run.key, run, LISTED, run.ord))

    def close(self, run: RegionRank) -> None:
        """Remove an ended run from memory and store its ranks as closed."""
        if self._latest_keys.get(run.task) == key_of(run.task, run.token.epoch):
            del self._latest_keys[run.task]
        for rank in self.ranks(run):
            assert not rank.is_live, "a live run cannot be closed"
            del self.by_key[rank.key]
            self._ended_keys[rank.federation].discard(rank.key)
            self.effects.emit(Erase(SHARD, RUN, rank.key))
            self.save_closed(rank)

    def close_if_native(self, run: RegionRank) -> None:
        """Close a native run if all of its ranks have ended."""
        if run.native and not self.has_live_rank(run):
            self.close(run)

    def purge(self, event: PurgeRuns) -> None:
        """Delete closed runs and their grants."""
        for run in event.runs:
            assert run.key not in self.by_key, "an open run cannot be purged"
            if run.preparation:
                self.effects.emit(Erase(SHARD, PREPARED, run.key))
            else:
                self.effects.emit(Erase(SHARD, DONE, run.key))
                self.effects.emit(Erase(SHARD, GRANT, run.key))
        self.effects.emit(Reply(event.correlation_id, len(event.runs)))

    def _index(self, run: RegionRank) -> None:
        key = run.key
        self.by_key[key] = run
        if run.is_live:
            self._ended_keys[run.federation].discard(key)
        else:
            self._ended_keys[run.federation].add(key)
        latest = self.latest(run.task)
        if not run.rank and (latest is None or latest.token.epoch <= run.token.epoch):
            self._latest_keys[run.task] = key
        if run.node and run.is_live:
            self.pool.allocate(run)
        self.on_change(run)

    def _release(self, run: RegionRank) -> None:
        self.pool.release(run)
        self.on_release()


def _audit_fact(run: RegionRank) -> dict[str, str]:
    fact = {"task": run.task, "token": str(run.token), "state": run.state.value}
    if run.stop is not None:
        return fact | {"cause": run.stop.cause, "reason": run.stop.reason}
    return fact if run.is_live else fact | {"cause": run.cause or "", "reason": run.message}
