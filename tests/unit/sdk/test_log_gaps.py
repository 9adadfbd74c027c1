"""Gaps in a log are marked between whole lines, without stalling a follower."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing

from intertie.sdk.calls.log_gaps import mark_gaps
from intertie.sdk.resources import LogChunk


async def test_follow_emits_unfinished_line_before_gap_marker() -> None:
    seen = asyncio.Event()

    async def log() -> AsyncGenerator[LogChunk, None]:
        yield LogChunk(1, "stdout", 0, b"loading")
        await seen.wait()
        yield LogChunk(1, "stdout", 100, b"cut\nend")

    async with aclosing(mark_gaps(log(), 0, follow=True)) as chunks:
        assert (await anext(chunks)).data == b"loading"
        seen.set()
        marker, rest = [chunk async for chunk in chunks]
    assert marker.data.startswith(b"\n[intertie: 97 bytes omitted")
    assert (marker.end, rest.offset, rest.data) == (104, 104, b"end")
