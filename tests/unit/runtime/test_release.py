"""The runtime releases effects in order, and only after their commit."""

from collections.abc import Callable, Iterable, Mapping, Sequence

import pytest

from intertie.base.codec import encode
from intertie.base.interfaces import Now
from serverlib.model.store import Delete, Put, ShardCommit, ShardHead
from serverlib.runtime.effects import CheckOwnership, Erase, Record, Reply, Reserve, Write
from serverlib.runtime.runtime import LoadedRow, Runtime
from tests.support.bank import (
    ACCOUNT,
    CLOSED,
    SHARDS,
    Account,
    Close,
    DelayedTotal,
    Moved,
    Notice,
    shard_of,
)
from tests.support.clock import FakeClock
from tests.support.runtime import RuntimeStepper


class Scripted:
    """A core whose event is the list of effects to return."""

    deadline: int | None = None

    def handle(self, event: object, now: Now) -> list[object]:
        assert isinstance(event, list)
        return event


@pytest.fixture
def scripted() -> Runtime:
    runtime = Runtime(lambda rows, now: Scripted(), lambda value: repr(value).encode())
    runtime.load([ShardHead(0, 7, 40), ShardHead(1, 3, 0)], [], FakeClock().now())
    return runtime


def decide(runtime: Runtime) -> Sequence[ShardCommit]:
    runtime.begin_batch()
    return runtime.decide({}, FakeClock().now())


def test_external_effects_are_released_in_event_order(stepper: RuntimeStepper) -> None:
    stepper.move(1, 5)
    stepper.move(2, 6)
    stepper.move(3, 7)
    assert list(stepper.run_batch().effects) == [
        Notice("", 5),
        Reply(1, 5),
        Notice("", 6),
        Reply(2, 11),
        Notice("", 7),
        Reply(3, 18),
    ]


def test_view_is_updated_only_after_the_commit(stepper: RuntimeStepper) -> None:
    stepper.move(1, 5)
    stepper.decide()
    assert stepper.runtime.view.count(ACCOUNT) == 0
    stepper.confirm()
    assert stepper.runtime.view.get(ACCOUNT, "bob") == Account("bob", 5, 1)


def test_core_is_ahead_of_the_view_during_a_commit(stepper: RuntimeStepper) -> None:
    stepper.move(1, 5)
    stepper.run_batch()
    stepper.move(2, 5)
    stepper.decide()
    assert stepper.bank.accounts["bob"].balance == 10
    assert stepper.runtime.view.get(ACCOUNT, "bob") == Account("bob", 5, 1)


def test_a_snapshot_of_the_view_survives_later_commits(stepper: RuntimeStepper) -> None:
    stepper.move(1, 5)
    stepper.run_batch()
    values = stepper.runtime.view.values(ACCOUNT)
    stepper.runtime.push(Close(2, "bob"))
    stepper.run_batch()
    assert {account.name for account in values if isinstance(account, Account)} == {"ann", "bob"}
    assert stepper.runtime.view.get(ACCOUNT, "bob") is None


def test_an_event_pushed_during_a_commit_waits_for_the_next_batch(stepper: RuntimeStepper) -> None:
    stepper.move(1, 5)
    stepper.decide()
    stepper.move(2, 6)
    assert [e for e in stepper.confirm().effects if isinstance(e, Reply)] == [Reply(1, 5)]
    assert stepper.runtime.backlog == 1
    assert [e for e in stepper.run_batch().effects if isinstance(e, Reply)] == [Reply(2, 11)]


def test_the_last_change_of_a_row_wins_and_is_the_only_one_written(
    stepper: RuntimeStepper, puts: Callable[[Sequence[ShardCommit]], Sequence[Put]]
) -> None:
    for correlation_id in range(1, 6):
        stepper.move(correlation_id, 1)
    written = {put.key: put.body for put in puts(stepper.decide())}
    assert written == {
        "ann": encode(Account("ann", -5, 5)),
        "bob": encode(Account("bob", 5, 5)),
    }
    assert len(puts(stepper.commits)) == 2


@pytest.mark.parametrize(
    ("effects", "left"),
    [
        ([Write(0, "row", "a", 1), Erase(0, "row", "a")], None),
        ([Erase(0, "row", "a"), Write(0, "row", "a", 2)], 2),
        ([Write(1, "row", "a", 1), Erase(1, "row", "a"), Write(0, "row", "a", 3)], 3),
        ([Erase(1, "row", "a"), Write(0, "row", "a", 4)], 4),
    ],
)
def test_the_view_follows_the_order_of_changes_across_shards(
    scripted: Runtime, effects: list[object], left: int | None
) -> None:
    scripted.push(effects)
    decide(scripted)
    scripted.on_committed()
    assert scripted.view.get("row", "a") == left


def test_a_row_that_is_erased_and_written_again_is_put(scripted: Runtime) -> None:
    scripted.push([Erase(0, "row", "a"), Write(0, "row", "a", 2, "s", "o"), Erase(0, "row", "b")])
    (commit,) = decide(scripted)
    assert list(commit.changes) == [Put("row", "a", b"2", "s", "o"), Delete("row", "b")]


def test_each_shard_numbers_its_entries_from_its_own_head(scripted: Runtime) -> None:
    scripted.push([Record(0, "a", "", 1), Record(1, "b", "", 2), Record(0, "c", "", 3)])
    first, second = decide(scripted)
    assert (first.shard, first.epoch, first.first_seq, len(first.events)) == (0, 7, 41, 2)
    assert (second.shard, second.epoch, second.first_seq, len(second.events)) == (1, 3, 1, 1)
    logged = scripted.on_committed().logged
    assert [(entry.shard, entry.seq) for entry in logged] == [(0, 41), (1, 1), (0, 42)]


def test_sequence_numbers_have_no_gaps_across_batches_and_shards(small: RuntimeStepper) -> None:
    names = [f"account-{n}" for n in range(12)]
    seen: dict[int, list[int]] = {shard: [] for shard in range(SHARDS)}
    for n in range(120):
        small.move(n + 1, 1, source=names[n % 12], target=names[n * 7 % 11])
    while small.runtime.backlog:
        for commit in small.decide():
            assert commit.first_seq == len(seen[commit.shard]) + 1
        for entry in small.confirm().logged:
            assert isinstance(entry.value, Moved)
            assert entry.shard == shard_of(entry.value.account)
            seen[entry.shard].append(entry.seq)
    assert all(numbers == list(range(1, len(numbers) + 1)) for numbers in seen.values())
    assert sum(len(numbers) for numbers in seen.values()) == 240


def test_commit_without_entries_keeps_the_sequence_number(scripted: Runtime) -> None:
    scripted.push([Write(0, "row", "a", 1)])
    decide(scripted)
    scripted.on_committed()
    scripted.push([Record(0, "a", "", 1)])
    (commit,) = decide(scripted)
    assert commit.first_seq == 41


def test_a_batch_that_changes_nothing_needs_no_commit(scripted: Runtime) -> None:
    scripted.push([Reply(1, "read")])
    assert not decide(scripted)
    assert list(scripted.on_committed().effects) == [Reply(1, "read")]


def test_check_ownership_delays_effects_until_a_commit(
    scripted: Runtime,
) -> None:
    scripted.push([CheckOwnership(1), Reply(1, "granted")])
    (commit,) = decide(scripted)
    assert (commit.shard, commit.epoch) == (1, 3)
    assert (list(commit.changes), list(commit.events)) == ([], [])
    assert list(scripted.on_commit_failed()) == [], "no caller waits, and nothing is released"
    scripted.load([ShardHead(1, 4, 0)], [], FakeClock().now())
    scripted.push([CheckOwnership(1), Reply(1, "granted")])
    decide(scripted)
    assert list(scripted.on_committed().effects) == [Reply(1, "granted")]


def test_hidden_kinds_are_stored_but_not_in_the_view(
    stepper: RuntimeStepper, puts: Callable[[Sequence[ShardCommit]], Sequence[Put]]
) -> None:
    stepper.move(1, 5)
    stepper.run_batch()
    stepper.runtime.push(Close(2, "bob"))
    assert [put.kind for put in puts(stepper.decide())] == [CLOSED]
    stepper.confirm()
    assert stepper.runtime.view.count(CLOSED) == 0
    assert stepper.runtime.view.get(ACCOUNT, "bob") is None


def test_hidden_kinds_are_loaded_into_the_core_but_not_the_view(stepper: RuntimeStepper) -> None:
    seen: list[LoadedRow] = []

    def make(rows: Iterable[LoadedRow], now: Now) -> Scripted:
        seen.extend(rows)
        return Scripted()

    runtime = Runtime(make, encode, hidden_kinds=frozenset({CLOSED}))
    rows = [
        LoadedRow(ACCOUNT, "ann", Account("ann", 1, 1)),
        LoadedRow(CLOSED, "bob", Account("bob", 2, 1)),
    ]
    runtime.load([ShardHead(0, 1, 0)], rows, stepper.now)
    assert seen == rows
    assert runtime.view.get(ACCOUNT, "ann") == Account("ann", 1, 1)
    assert runtime.view.count(CLOSED) == 0


def test_batch_size_is_limited(small: RuntimeStepper) -> None:
    for correlation_id in range(1, 8):
        small.move(correlation_id, 1)
    backlogs = []
    while small.runtime.backlog:
        small.run_batch()
        backlogs.append(small.runtime.backlog)
    assert backlogs == [4, 1, 0]


def test_unowned_shard_fails_an_assertion(scripted: Runtime) -> None:
    scripted.push([Write(5, "row", "a", 1)])
    with pytest.raises(AssertionError, match="shard 5 is not owned"):
        decide(scripted)


def test_duplicate_reservation_fails_an_assertion(scripted: Runtime) -> None:
    scripted.push([Reserve(0, "s", "n", "d", "one")])
    scripted.push([Reserve(1, "s", "n", "d", "two")])
    with pytest.raises(AssertionError, match="s/n is reserved twice"):
        decide(scripted)


def test_names_in_different_spaces_do_not_conflict(scripted: Runtime) -> None:
    scripted.push([Reserve(0, "a/b", "c", "d", "one"), Reserve(0, "a", "b/c", "d", "two")])
    (commit,) = decide(scripted)
    assert len(commit.changes) == 2


def test_calls_out_of_order_fail_an_assertion(stepper: RuntimeStepper) -> None:
    runtime = stepper.runtime
    for wrong in (
        runtime.on_committed,
        runtime.on_commit_failed,
        lambda: runtime.decide({}, stepper.now),
    ):
        with pytest.raises(AssertionError):
            wrong()
    stepper.move(1, 5)
    runtime.begin_batch()
    with pytest.raises(AssertionError, match="on_committed without decide"):
        runtime.on_committed()
    with pytest.raises(AssertionError, match="begin_batch during a batch"):
        runtime.begin_batch()
    with pytest.raises(AssertionError, match="load during a batch"):
        stepper.load()


def test_a_tick_is_queued_once_when_the_deadline_is_reached(
    stepper: RuntimeStepper, replies: Callable[[Sequence[object]], Mapping[int, object]]
) -> None:
    runtime = stepper.runtime
    runtime.tick(stepper.now)
    assert runtime.backlog == 0
    runtime.push(DelayedTotal(1, stepper.now.boot_ns + 50))
    stepper.run_batch()
    assert runtime.deadline == stepper.now.boot_ns + 50
    runtime.tick(stepper.clock.advance_ns(49))
    assert runtime.backlog == 0
    runtime.tick(stepper.clock.advance_ns(1))
    runtime.tick(stepper.clock.advance_ns(1))
    assert runtime.backlog == 1
    assert replies(stepper.run_batch().effects) == {1: 0}
    assert runtime.deadline is None


def test_tick_is_queued_behind_earlier_events(
    small: RuntimeStepper, replies: Callable[[Sequence[object]], Mapping[int, object]]
) -> None:
    small.runtime.push(DelayedTotal(99, small.now.boot_ns))
    small.run_batch()
    for correlation_id in range(1, 5):
        small.move(correlation_id, 1)
    small.runtime.tick(small.now)
    small.move(5, 1)
    assert 99 not in replies(small.run_batch().effects)
    small.runtime.tick(small.now)
    assert small.runtime.backlog == 3
    assert 99 in replies(small.run_batch().effects)
    small.runtime.push(DelayedTotal(100, small.now.boot_ns))
    small.run_batch()
    small.runtime.tick(small.now)
    assert replies(small.run_batch().effects) == {100: 0}
