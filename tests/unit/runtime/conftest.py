"""A drive over a bank, and a hand on its crank."""

from collections.abc import Callable, Mapping, Sequence

import pytest

from intertie.ports import Put, ShardCommit
from intertie.runtime.effects import Fail, Reply
from tests.support.bank import bank_runtime
from tests.support.runtime import Crank


@pytest.fixture
def crank() -> Crank:
    made = Crank(bank_runtime())
    made.load()
    return made


@pytest.fixture
def small() -> Crank:
    """Batches of at most three events."""
    made = Crank(bank_runtime(max_batch=3))
    made.load()
    return made


@pytest.fixture
def answers() -> Callable[[Sequence[object]], Mapping[int, object]]:
    """Tickets and what each was answered with; twice is an error."""

    def by_ticket(effects: Sequence[object]) -> Mapping[int, object]:
        found: dict[int, object] = {}
        for effect in effects:
            if isinstance(effect, Reply | Fail):
                assert effect.correlation_id not in found, (
                    f"ticket {effect.correlation_id} is answered twice"
                )
                found[effect.correlation_id] = (
                    effect.value if isinstance(effect, Reply) else effect.error
                )
        return found

    return by_ticket


@pytest.fixture
def puts() -> Callable[[Sequence[ShardCommit]], Sequence[Put]]:
    def of(commits: Sequence[ShardCommit]) -> Sequence[Put]:
        changes = [change for commit in commits for change in commit.changes]
        return [change for change in changes if isinstance(change, Put)]

    return of
