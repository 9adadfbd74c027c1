"""What counts as taking shards back from whoever took them."""

from intertie.twin.checkers.base import Judge
from intertie.twin.checkers.owners import Owners
from intertie.twin.engine.history import Owned


def _found(*history: Owned) -> list[str]:
    judge = Judge([Owners()])
    for entry in history:
        judge.see(entry)
    return [violation.invariant for violation in judge.found]


def test_who_was_refused_leaves_the_shards_to_others_for_a_while() -> None:
    first, next_ = Owned(0, "taken", 0, 1, "fed-1/1"), Owned(500, "taken", 0, 2, "fed-2/1")
    refused = Owned(600, "refused to", 0, 1, "fed-1/1")
    assert _found(first, next_, refused, Owned(2_000, "taken", 0, 3, "fed-1/1")) == []
    assert _found(first, next_, refused, Owned(700, "taken", 0, 3, "fed-1/1")) == ["I5"]


def test_who_takes_its_own_shards_anew_is_refused_by_nobody_else() -> None:
    first, again = Owned(0, "taken", 0, 1, "fed-1/1"), Owned(500, "taken", 0, 2, "fed-1/1")
    refused = Owned(501, "refused to", 0, 1, "fed-1/1")
    assert _found(first, again, refused, Owned(510, "taken", 1, 2, "fed-1/1")) == []
