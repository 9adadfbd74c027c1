"""The relay reads ahead: few round trips, the right bytes, and bounded memory."""

import asyncio
import random
from contextlib import aclosing

import pytest

from federation.adapters import read_window, relay
from federation.adapters.read_window import ReadWindow
from federation.adapters.relay import Relay
from federation.server.task.files import CHUNK, read_to_end
from intertie.base.values import changed
from intertie.errors import IntertieError
from serverlib.model.federation_session import ByteChunk, FromFederation, ReadBytes
from tests.support.edge_agent import TASK

MIB = 1 << 20
DATA = random.Random(1).randbytes(16 * MIB + 5)
READ = ReadBytes(
    id=0, task=TASK, run=1, rank=0, stream="", result_blob="a", offset=0, limit=CHUNK, wait_ms=0
)


class DistantRegion:
    """Answers in round trips: all waiting requests at once, when the reader can do nothing more."""

    def __init__(self, segments: list[range]) -> None:
        self.relay = Relay(self._send)
        self.round_trips = 0
        self.sent_bytes = 0
        self._segments = segments
        self._waiting: list[ReadBytes] = []

    async def download(self, request: ReadBytes = READ) -> list[ByteChunk]:
        async def read() -> list[ByteChunk]:
            return [chunk async for chunk in read_to_end(self.relay, "eu", request)]

        reading = asyncio.create_task(read())
        while not reading.done():
            await self.round_trip()
        return reading.result()

    async def round_trip(self) -> None:
        for _ in range(5):
            await asyncio.sleep(0)
        requests = self._waiting
        self._waiting = []
        self.round_trips += bool(requests)
        for request in reversed(requests):
            self.relay.on_response("eu", self._answer(request))

    def _send(self, _region: str, request: FromFederation) -> bool:
        assert isinstance(request, ReadBytes)
        self._waiting.append(request)
        return True

    def _answer(self, request: ReadBytes) -> ByteChunk:
        segment = next(each for each in self._segments if request.offset < each.stop)
        start = max(request.offset, segment.start)
        end = min(start + request.limit, segment.stop)
        self.sent_bytes += end - start
        return ByteChunk(
            id=request.id,
            data=DATA[start:end],
            offset=start,
            next_offset=end,
            final=end == len(DATA),
            end_offset=len(DATA),
        )


@pytest.fixture(autouse=True)
def prompt_link(monkeypatch: pytest.MonkeyPatch) -> None:
    """A busy test machine must not look like a slow link."""
    monkeypatch.setattr(relay, "_now_s", lambda: 0.0)


async def test_a_download_takes_few_round_trips() -> None:
    region = DistantRegion([range(len(DATA))])
    assert b"".join(chunk.data for chunk in await region.download()) == DATA
    assert region.round_trips <= 10
    assert region.sent_bytes == len(DATA)


async def test_short_chunks_and_dropped_log_bytes_lose_and_repeat_nothing() -> None:
    segments = [range(1_000_001), range(1_000_001, 3_000_003), range(9_000_009, len(DATA))]
    chunks = await DistantRegion(segments).download()
    assert b"".join(chunk.data for chunk in chunks) == DATA[:3_000_003] + DATA[9_000_009:]
    assert all(DATA[chunk.offset : chunk.next_offset] == chunk.data for chunk in chunks)


async def test_stalled_readers_use_only_the_memory_of_their_project(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(relay, "MAX_READ_AHEAD_BYTES", 4 * MIB)
    region = DistantRegion([range(len(DATA))])
    await region.download()
    region.sent_bytes = 0
    stalled = [region.relay.stream("eu", READ) for _ in range(20)]
    first_chunks = asyncio.gather(*(anext(stream) for stream in stalled))
    while not first_chunks.done():
        await region.round_trip()
    await region.round_trip()
    assert region.sent_bytes <= 20 * CHUNK + 4 * MIB + read_window.MAX_CHUNK_BYTES

    async def round_trips(request: ReadBytes) -> int:
        region.round_trips = 0
        assert b"".join(chunk.data for chunk in await region.download(request)) == DATA
        return region.round_trips

    assert await round_trips(changed(READ, task=TASK.replace("projects/", "projects/b"))) <= 10
    assert await round_trips(READ) > 200
    for stream in stalled:
        await stream.aclose()
    assert await round_trips(READ) <= 10


async def test_a_region_cannot_send_more_than_was_requested() -> None:
    def send(region: str, request: FromFederation) -> bool:
        assert isinstance(request, ReadBytes)
        chunk = ByteChunk(id=request.id, data=DATA, offset=0, next_offset=1, final=False)
        asyncio.get_running_loop().call_soon(reader.on_response, region, chunk)
        return True

    reader = Relay(send)
    async with aclosing(reader.stream("eu", READ)) as chunks:
        with pytest.raises(IntertieError, match="more bytes than were requested"):
            await anext(chunks)


@pytest.mark.parametrize("bytes_per_s", [100_000, 2_000_000, 50_000_000])
def test_the_window_fills_a_link_without_a_long_queue(bytes_per_s: int) -> None:
    round_trip_s = 0.3
    window = ReadWindow()
    in_flight: list[tuple[float, float, int]] = []
    now_s = link_free_s = worst_s = 0.0
    received = 0
    while now_s < 120:
        while sum(size for _, _, size in in_flight) < window.size(now_s):
            size = window.chunk_size(now_s)
            link_free_s = max(link_free_s, now_s + round_trip_s) + size / bytes_per_s
            in_flight.append((now_s, link_free_s, size))
        sent_s, now_s, size = in_flight.pop(0)
        window.on_response(size, sent_s, now_s)
        received += size
        worst_s = max(worst_s, now_s - sent_s)
    assert received / now_s > 0.9 * bytes_per_s
    assert worst_s < 4
