"""The time limits of staging and of builds."""

import asyncio

import pytest

from edge_agent.config import PythonSection
from edge_agent.run_files.inputs.time_limit import with_time_limit
from edge_agent.software.python import build_time_limit
from intertie.errors import CallerError


async def test_staging_is_cancelled_at_its_limit_but_waits_for_its_region() -> None:
    attached = [False, False, False, True]
    work: asyncio.Future[None] = asyncio.Future()
    with pytest.raises(CallerError, match=r"timing\.staging"):
        await with_time_limit(work, 1, lambda: attached.pop(0), lambda: "")
    assert (work.cancelled(), attached) == (True, [])


async def test_progress_renews_the_limit() -> None:
    work: asyncio.Future[str] = asyncio.Future()
    percents = iter(range(100))

    def progress() -> str:
        if (percent := next(percents)) == 20:
            work.set_result("staged")
        return f"{percent}%"

    assert await with_time_limit(work, 1, lambda: True, progress) == "staged"


@pytest.mark.parametrize(("timeout_min", "limit_min"), [(0, 60), (1, 11), (120, 60)])
def test_a_build_gets_an_allowance_beyond_the_runs_timeout(
    timeout_min: int, limit_min: int
) -> None:
    limit_ms, _ = build_time_limit(PythonSection().as_settings(), timeout_min * 60_000)
    assert limit_ms == limit_min * 60_000
