"""The event loop of asynchronous tests."""

import asyncio

import pytest
import uvloop


async def test_tests_run_on_the_loop_of_the_services() -> None:
    assert isinstance(asyncio.get_running_loop(), uvloop.Loop)


@pytest.mark.xfail(raises=SystemExit, reason="it must reach its timeout")
@pytest.mark.timeout(0.5, func_only=True)
async def test_a_test_that_hangs_is_stopped() -> None:
    await asyncio.wait([asyncio.Future[None]()], timeout=30)
