"""A batch that is decided while the one before it is written."""

from collections.abc import Callable, Mapping, Sequence

from intertie.runtime.effects import Replayed
from tests.support.bank import ACCOUNT, Account
from tests.support.runtime import Crank

FIRST = Replayed("m1 of 5")


def test_a_batch_that_is_decided_ahead_builds_on_the_one_before(
    crank: Crank, answers: Callable[[Sequence[object]], Mapping[int, object]]
) -> None:
    crank.move(1, 5)
    written = crank.begin()
    crank.move(2, 7)
    ahead = crank.begin()
    assert [commit.first_seq for commit in ahead] == [
        commit.first_seq + len(commit.events) for commit in written
    ]
    assert answers(crank.drive.on_committed().effects) == {1: 5}
    assert crank.drive.view.get(ACCOUNT, "bob") == Account("bob", 5, 1)
    assert answers(crank.drive.on_committed().effects) == {2: 12}


def test_a_retry_is_known_though_the_store_was_asked_before_it_had_the_name(
    crank: Crank, answers: Callable[[Sequence[object]], Mapping[int, object]]
) -> None:
    crank.move(1, 5, "m1")
    crank.begin()
    crank.move(2, 5, "m1")
    crank.drive.begin_batch()
    assert answers(crank.drive.on_committed().effects) == {1: 5}
    assert not crank.drive.decide({}, crank.now)
    assert answers(crank.drive.on_committed().effects) == {2: FIRST}


def test_when_a_commit_fails_all_that_was_decided_after_it_is_lost(
    crank: Crank, answers: Callable[[Sequence[object]], Mapping[int, object]]
) -> None:
    crank.move(1, 5, "m1")
    crank.begin()
    crank.move(2, 7, "m2")
    crank.begin()
    assert [fail.correlation_id for fail in crank.drive.on_commit_failed()] == [1, 2]
    crank.load()
    crank.move(3, 7, "m2")
    assert answers(crank.turn().effects) == {3: 7}


def test_a_batch_is_full_when_it_would_grow_no_more(small: Crank) -> None:
    for correlation_id in (1, 2):
        small.move(correlation_id, 1)
    assert not small.drive.is_full
    small.move(3, 1)
    assert small.drive.is_full
