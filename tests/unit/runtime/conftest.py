"""Fixtures that step a runtime manually, with the example bank as its core."""

from collections.abc import Callable, Mapping, Sequence

import pytest

from serverlib.model.store import Put, ShardCommit
from serverlib.runtime.effects import Fail, Reply
from tests.support.bank import bank_runtime
from tests.support.runtime import RuntimeStepper


@pytest.fixture
def stepper() -> RuntimeStepper:
    created = RuntimeStepper(bank_runtime())
    created.load()
    return created


@pytest.fixture
def small() -> RuntimeStepper:
    """Batches of at most three events."""
    created = RuntimeStepper(bank_runtime(max_batch=3))
    created.load()
    return created


@pytest.fixture
def replies() -> Callable[[Sequence[object]], Mapping[int, object]]:
    """Map each correlation ID to its reply. A second reply fails the test."""

    def by_correlation_id(effects: Sequence[object]) -> Mapping[int, object]:
        found: dict[int, object] = {}
        for effect in effects:
            if isinstance(effect, Reply | Fail):
                assert effect.correlation_id not in found, (
                    f"call {effect.correlation_id} is answered twice"
                )
                found[effect.correlation_id] = (
                    effect.value if isinstance(effect, Reply) else effect.error
                )
        return found

    return by_correlation_id


@pytest.fixture
def puts() -> Callable[[Sequence[ShardCommit]], Sequence[Put]]:
    def of(commits: Sequence[ShardCommit]) -> Sequence[Put]:
        changes = [change for commit in commits for change in commit.changes]
        return [change for change in changes if isinstance(change, Put)]

    return of
