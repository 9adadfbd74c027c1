"""A stateful test of the runtime on a faulty store: no acknowledged change is lost or duplicated.

The test steps the runtime itself, so faults, crashes and late commits can occur between any steps.
"""

from collections import Counter
from collections.abc import Coroutine, Sequence
from enum import Enum, auto
from typing import Any, TypeVar

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from intertie.base.interfaces import FencedError, StoreUnavailableError
from intertie.errors import Reason
from serverlib.model.store import ShardCommit
from serverlib.runtime.effects import Fail, Replayed, Reply, Request
from serverlib.runtime.runtime import LoadedRow, LogEntry, Released
from serverlib.store.memory import MemoryStore
from tests.support.bank import (
    ACCOUNT,
    DECODERS,
    SHARDS,
    SPACE,
    Account,
    DelayedTotal,
    Move,
    Notice,
    balances_after,
    bank_runtime,
    decode_moved,
    digest_of,
)
from tests.support.clock import FakeClock
from tests.support.faulty_store import Fault, FaultyStore
from tests.support.properties import examples

T = TypeVar("T")
accounts = st.sampled_from(["ann", "bob", "cid", "dan", "eve"])


def run_sync(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as done:
        value: T = done.value
        return value
    raise AssertionError("the memory store must not suspend")


class Outcome(Enum):
    """The outcome of a commit."""

    PASS = auto()
    FAIL_BEFORE = auto()
    FAIL_AFTER = auto()
    FENCE = auto()
    FAIL_AND_LAND_LATER = auto()


class BankOnAFaultyStore(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.clock = FakeClock()
        self.inner = MemoryStore()
        self.store = FaultyStore(self.inner)
        self.moves: dict[str, Move] = {}
        self.acked: set[str] = set()
        self.logged_seqs: set[tuple[int, int]] = set()
        self.noticed: Counter[str] = Counter()
        self.late: list[Sequence[ShardCommit]] = []
        self.correlation_ids = 0
        self.incarnation = 0
        self.start()

    # Process lifecycle

    def start(self) -> None:
        self.incarnation += 1
        self.runtime = bank_runtime(max_batch=4)
        self.waiting: dict[int, object] = {}
        self.commits: Sequence[ShardCommit] | None = None
        self.load()

    def load(self) -> None:
        heads = [run_sync(self.store.acquire(shard)) for shard in range(SHARDS)]
        self.runtime.load(heads, self.rows(), self.clock.now())

    def rows(self) -> list[LoadedRow]:
        return run_sync(self.scanned())

    async def scanned(self) -> list[LoadedRow]:
        return [
            LoadedRow(ACCOUNT, row.key, DECODERS[ACCOUNT](row.body))
            for shard in range(SHARDS)
            async for row in self.inner.scan(shard, ACCOUNT)
        ]

    def push(self, event: Move | DelayedTotal, request: Request | None = None) -> None:
        self.waiting[event.correlation_id] = event
        self.runtime.push(event, request)

    def next_correlation_id(self) -> int:
        self.correlation_ids += 1
        return self.correlation_ids

    def submit(self, name: str, source: str, target: str, amount: int) -> Move:
        move = Move(self.next_correlation_id(), source, target, amount, name)
        self.push(move, Request(SPACE, name, digest_of(move), move.correlation_id))
        return move

    # Rules

    @rule(source=accounts, to=accounts, amount=st.integers(1, 9))
    def a_caller_moves_money(self, source: str, to: str, amount: int) -> None:
        name = f"m{len(self.moves)}"
        self.moves[name] = self.submit(name, source, to, amount)

    @precondition(lambda self: self.moves)
    @rule(data=st.data())
    def a_caller_retries(self, data: st.DataObject) -> None:
        move = self.moves[data.draw(st.sampled_from(sorted(self.moves)))]
        self.submit(move.move, move.source, move.target, move.amount)

    @precondition(lambda self: self.acked)
    @rule(data=st.data())
    def a_caller_reuses_a_name(self, data: st.DataObject) -> None:
        move = self.moves[data.draw(st.sampled_from(sorted(self.acked)))]
        self.submit(move.move, move.source, move.target, move.amount + 10)

    @rule(delay_ns=st.integers(0, 50))
    def a_caller_waits_for_a_promise(self, delay_ns: int) -> None:
        self.push(DelayedTotal(self.next_correlation_id(), self.clock.now().boot_ns + delay_ns))

    @rule(duration_ns=st.integers(1, 50))
    def time_passes(self, duration_ns: int) -> None:
        self.runtime.tick(self.clock.advance_ns(duration_ns))

    @precondition(lambda self: self.commits is None)
    @rule()
    def a_batch_begins(self) -> None:
        names = self.runtime.begin_batch()
        if names is None:
            return
        found = run_sync(self.store.claims(names))
        self.commits = self.runtime.decide(found, self.clock.now())

    @precondition(lambda self: self.commits is not None)
    @rule(outcome=st.sampled_from(Outcome))
    def a_commit_ends(self, outcome: Outcome) -> None:
        commits, self.commits = self.commits, None
        assert commits is not None
        try:
            if commits:
                self.commit(commits, outcome)
        except (FencedError, StoreUnavailableError):
            self.check_replies(self.runtime.on_commit_failed())
        else:
            self.released(self.runtime.on_committed())

    def commit(self, commits: Sequence[ShardCommit], outcome: Outcome) -> None:
        if outcome is Outcome.FAIL_AND_LAND_LATER:
            self.late.append(commits)
            raise StoreUnavailableError("delayed in transit")
        if outcome is not Outcome.PASS:
            self.store.inject(Fault[outcome.name])
        run_sync(self.store.commit(commits))

    @precondition(lambda self: self.late)
    @rule()
    def a_late_commit_reaches_the_store(self) -> None:
        commits = self.late.pop(0)
        is_loaded = self.runtime.core is not None
        try:
            run_sync(self.inner.commit(commits))
        except FencedError:
            return
        assert not is_loaded, "a commit of an earlier owner was applied under a new one"

    @precondition(lambda self: self.runtime.core is None)
    @rule()
    def the_core_is_loaded_again(self) -> None:
        self.check_replies(self.runtime.reject_queued())
        self.load()

    @rule()
    def the_process_crashes(self) -> None:
        if self.commits:
            self.late.append(self.commits)
        self.start()

    # Checks of replies and released effects

    def released(self, released: Released) -> None:
        for entry in released.logged:
            self.check_logged(entry)
        self.check_replies(released.effects)
        for effect in released.effects:
            if isinstance(effect, Notice):
                self.noticed[effect.move] += 1
                assert self.in_log(effect.move) == 2, "released before it was durable"

    def check_replies(self, effects: Sequence[object]) -> None:
        for effect in effects:
            if isinstance(effect, Reply | Fail):
                event = self.waiting.pop(effect.correlation_id)  # a second reply raises KeyError
                if isinstance(event, Move):
                    self.check_reply(event, effect)

    def check_reply(self, move: Move, answer: Reply | Fail) -> None:
        is_first_payload = digest_of(move) == digest_of(self.moves[move.move])
        if isinstance(answer, Fail):
            expected = Reason.STORE_UNAVAILABLE if is_first_payload else answer.error.reason
            assert answer.error.reason is expected
            return
        assert is_first_payload, "a reused request_id was accepted with another payload"
        assert move.move not in self.acked or isinstance(answer.value, Replayed)
        self.acked.add(move.move)

    def check_logged(self, entry: LogEntry) -> None:
        assert (entry.shard, entry.seq) not in self.logged_seqs, "a sequence number was used twice"
        self.logged_seqs.add((entry.shard, entry.seq))
        (stored,) = run_sync(self.inner.events(entry.shard, entry.seq - 1, limit=1))
        assert (stored.seq, stored.key) == (entry.seq, entry.key)
        assert decode_moved(stored.body) == entry.value

    # Invariants

    def log(self) -> list[str]:
        return [
            decode_moved(stored.body).move
            for shard in range(SHARDS)
            for stored in run_sync(self.inner.events(shard, 0, limit=10_000))
        ]

    def in_log(self, name: str) -> int:
        return self.log().count(name)

    @invariant()
    def every_acked_move_is_stored_and_none_twice(self) -> None:
        times = Counter(self.log())
        assert all(count == 2 for count in times.values()), times
        assert self.acked <= times.keys()
        assert all(count == 1 for count in self.noticed.values())

    @invariant()
    def the_store_agrees_with_the_reference(self) -> None:
        applied = [self.moves[name] for name in set(self.log())]
        stored = {row.key: row.value for row in self.rows()}
        balances = {k: v.balance for k, v in stored.items() if isinstance(v, Account)}
        assert balances == balances_after(applied)

    @invariant()
    def readers_see_what_is_stored(self) -> None:
        if self.runtime.core is not None:
            stored = {row.key: row.value for row in self.rows()}
            held = {a.name: a for a in self.runtime.view.values(ACCOUNT) if isinstance(a, Account)}
            assert held == stored

    def teardown(self) -> None:
        """Stop the faults and retry everything: all moves apply and all callers get a reply."""
        while self.late:
            self.a_late_commit_reaches_the_store()
        self.settle()
        for move in list(self.moves.values()):
            self.submit(move.move, move.source, move.target, move.amount)
        self.settle()
        assert self.acked == self.moves.keys()
        assert not self.waiting, "a caller never got a reply"
        self.every_acked_move_is_stored_and_none_twice()
        self.the_store_agrees_with_the_reference()
        self.readers_see_what_is_stored()

    def settle(self) -> None:
        if self.commits is not None:
            self.a_commit_ends(Outcome.PASS)
        if self.runtime.core is None:
            self.the_core_is_loaded_again()
        self.time_passes(1_000)
        while self.runtime.backlog:
            self.a_batch_begins()
            self.a_commit_ends(Outcome.PASS)
            assert self.runtime.core is not None, "a commit failed without a fault"
            self.time_passes(1_000)


BankOnAFaultyStore.TestCase.settings = settings(max_examples=examples(150), stateful_step_count=40)
TestABankOnAFaultyStoreLosesNothingAndDoublesNothing = BankOnAFaultyStore.TestCase
