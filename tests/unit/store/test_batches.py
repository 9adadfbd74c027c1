"""Requests for chunks share a call only while their link is busy, and each gets its own answer."""

import asyncio
from collections.abc import Sequence

import pytest

from intertie.model.chunks import CHUNK_BYTES
from serverlib.blobs.batches import RequestBatches
from serverlib.blobs.window import TransferWindow


@pytest.mark.parametrize(
    ("digests", "expected_calls"),
    [
        ("abcdefgh", ["abcd", "efgh"]),
        pytest.param("ab?d", ["ab?d", "?"], id="not ready"),
        pytest.param("!bcd", ["!bcd", "b", "c", "d"], id="the first fails"),
        pytest.param("aabcd", ["a", "abcd"], id="equal chunks"),
    ],
)
async def test_batches(
    digests: str, expected_calls: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("serverlib.blobs.batches.MAX_WAIT_S", None)
    window = TransferWindow()
    batches = RequestBatches[str]()
    calls = []

    async def call(batch: Sequence[str]) -> dict[str, str]:
        calls.append("".join(batch))
        if batch[0] == "!":
            raise OSError("!")
        return {each: each for each in batch if each != "?" or len(batch) == 1}

    async with window.slot(CHUNK_BYTES), window.slot(CHUNK_BYTES):
        assert await batches.request(window, "run", "y", call) == calls.pop(), (
            "a slow link never waits"
        )
    async with window.slot(10 * CHUNK_BYTES):
        pass
    async with window.slot(CHUNK_BYTES), window.slot(CHUNK_BYTES):
        other = asyncio.create_task(batches.request(window, "another run", "z", call))
        requests = [batches.request(window, "run", each, call) for each in digests]
        answers = await asyncio.gather(*requests, return_exceptions=True)
        assert "".join(map(str, answers)) == digests
        assert calls == expected_calls
    assert await other == "z", "an idle link ends the wait"
