"""The shard ownership checker requires a fenced replica to back off."""

from intertie.twin.checkers.base import Judge
from intertie.twin.checkers.shard_ownership import Owners
from intertie.twin.engine.history import Owned


def _found(*history: Owned) -> list[str]:
    judge = Judge([Owners()])
    for entry in history:
        judge.see(entry)
    return [violation.invariant for violation in judge.found]


def test_fenced_replica_must_back_off_before_reacquiring() -> None:
    first, next_ = Owned(0, "acquired", 0, 1, "fed-1/1"), Owned(500, "acquired", 0, 2, "fed-2/1")
    refused = Owned(600, "fenced", 0, 1, "fed-1/1")
    assert _found(first, next_, refused, Owned(2_000, "acquired", 0, 3, "fed-1/1")) == []
    assert _found(first, next_, refused, Owned(700, "acquired", 0, 3, "fed-1/1")) == ["I5"]


def test_replica_fenced_by_its_own_reload_needs_no_backoff() -> None:
    first, again = Owned(0, "acquired", 0, 1, "fed-1/1"), Owned(500, "acquired", 0, 2, "fed-1/1")
    refused = Owned(501, "fenced", 0, 1, "fed-1/1")
    assert _found(first, again, refused, Owned(510, "acquired", 1, 2, "fed-1/1")) == []
