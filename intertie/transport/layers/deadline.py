"""A default deadline for unary calls, so that no call holds resources forever."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from intertie.errors import Reason, error


@asynccontextmanager
async def default_deadline(seconds: float) -> AsyncIterator[None]:
    """Cancel the body after `seconds` and raise DEADLINE_EXCEEDED."""
    try:
        async with asyncio.timeout(seconds) as timeout:
            yield
    except TimeoutError as exc:
        if not timeout.expired():
            raise
        raise error(
            Reason.DEADLINE_EXCEEDED,
            f"The call had no deadline and exceeded the server's default of {seconds:g} s.",
            remedy="Set a longer deadline explicitly.",
        ) from exc
