"""The polling helpers of `tests.support.waiting`."""

from collections.abc import Iterator

import pytest

from tests.support.waiting import (
    WaitTimeoutError,
    consistently,
    eventually,
    eventually_sync,
    let_pass,
)


def counter() -> Iterator[int]:
    return iter(range(1_000_000))


async def test_eventually_returns_the_first_true_value() -> None:
    numbers = counter()
    assert await eventually(lambda: next(numbers)) == 1


async def test_eventually_awaits_a_coroutine_function() -> None:
    numbers = counter()

    async def beyond_two() -> bool:
        return next(numbers) > 2

    assert await eventually(beyond_two)
    assert next(numbers) == 4


async def test_eventually_retries_after_a_failed_assertion() -> None:
    numbers = counter()

    def asserted() -> bool:
        assert next(numbers) == 3
        return True

    assert await eventually(asserted)


async def test_timeout_names_the_condition_and_the_last_value() -> None:
    with pytest.raises(WaitTimeoutError, match=r"the lease did not happen within 0 s.*\[\]"):
        await eventually(list, within_s=0, what="the lease")


async def test_other_exceptions_propagate() -> None:
    with pytest.raises(ZeroDivisionError):
        await eventually(lambda: 1 // 0)


def test_eventually_sync_behaves_like_eventually() -> None:
    numbers = counter()

    def asserted() -> int:
        number = next(numbers)
        assert number > 0
        return number - 1

    assert eventually_sync(asserted) == 1
    with pytest.raises(WaitTimeoutError, match="last seen: 0"):
        eventually_sync(lambda: 0, within_s=0)


async def test_consistently_fails_at_the_first_false_value() -> None:
    await consistently(lambda: True, for_s=0.02)
    numbers = counter()
    with pytest.raises(AssertionError, match="quiet stopped being true"):
        await consistently(lambda: next(numbers) < 2, for_s=60, what="quiet")


async def test_let_pass_requires_a_reason() -> None:
    await let_pass(0, why="a pause")
    with pytest.raises(AssertionError, match="which fault"):
        await let_pass(0, why="")
