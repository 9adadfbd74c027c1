"""Read logs, outputs and checkpoints from regions over their sessions."""

import asyncio
from collections import Counter, defaultdict, deque
from collections.abc import AsyncGenerator, Callable
from dataclasses import dataclass, field

from federation.adapters.read_window import MAX_WINDOW_BYTES, MIN_CHUNK_BYTES, ReadWindow
from intertie.base.timeouts import scaled
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.names import project_of
from intertie.model.task_logs import MAX_CHUNK_SPANS, SPAN
from serverlib.model.federation_session import ByteChunk, FromFederation, ReadBytes

RESPONSE_TIMEOUT_S = scaled(10.0)
"""Time to wait for the next chunk, in addition to the request's own `wait_ms`."""
MAX_PENDING = 2_000
"""Maximum unanswered reads per region. An unresponsive region then cannot block the others."""
MAX_READ_AHEAD_BYTES = MAX_WINDOW_BYTES
"""Memory for one project's chunks that are requested or not yet consumed."""


@dataclass(frozen=True, slots=True)
class _Read:
    request: ReadBytes
    sent_s: float
    response: asyncio.Future[ByteChunk]
    stream: int
    """Identifies the stream that reads ahead, or is 0 for a single read."""


@dataclass(slots=True)
class _Region:
    pending: dict[int, _Read] = field(default_factory=dict)
    window: ReadWindow = field(default_factory=ReadWindow)
    requested: Counter[int] = field(default_factory=Counter)
    """The unanswered bytes of each stream that has any."""

    def add(self, read: _Read) -> None:
        self.pending[read.request.id] = read
        self.requested[read.stream] += read.request.limit

    def remove(self, number: int) -> _Read | None:
        read = self.pending.pop(number, None)
        if read is not None:
            self.requested[read.stream] -= read.request.limit
            if not self.requested[read.stream]:
                del self.requested[read.stream]
        return read

    def has_share_left(self, stream: int, now_s: float) -> bool:
        share = self.window.size(now_s) // max(1, len(self.requested))
        return self.requested[stream] < share and len(self.pending) < MAX_PENDING // 2


class Relay:
    """Matches each ReadBytes request with its response by ID. It stores no data.

    Args:
        send: Queues a message for a region, and returns False if the region is not connected.
    """

    def __init__(self, send: Callable[[str, FromFederation], bool]) -> None:
        self._send = send
        self._regions: defaultdict[str, _Region] = defaultdict(_Region)
        self._read_ahead_bytes: Counter[str] = Counter()
        self._count = 0

    async def read(self, region: str, request: ReadBytes) -> ByteChunk:
        """Request one chunk from a region and wait for the response.

        Raises:
            IntertieError: REGION_UNREACHABLE, RATE_LIMITED, or the error that the region returned.
        """
        return await self._receive(region, self._request(region, request, 0))

    async def stream(self, region: str, request: ReadBytes) -> AsyncGenerator[ByteChunk]:
        """Yield the response to `request`, and then the rest of what the file holds at present.

        Later chunks are requested ahead, so that the rate does not depend on the round trip. If the
        project has no memory left for that, the stream ends early, and the caller continues at the
        last `next_offset`.

        Raises:
            IntertieError: as `read`.
        """
        chunk = await self.read(region, request)
        project = project_of(request.task)
        ahead: deque[_Read] = deque()
        try:
            while chunk.data and not chunk.final:
                self._read_ahead(region, request, chunk, ahead)
                yield chunk
                if not ahead:
                    return
                chunk = await self._receive(region, ahead[0])
                self._read_ahead_bytes[project] -= ahead.popleft().request.limit
            yield chunk
        finally:
            while ahead:
                self._discard(region, ahead.popleft())

    def on_response(self, region: str, chunk: ByteChunk) -> None:
        """Deliver a response, unless the request has timed out or was sent to another region."""
        state = self._regions[region]
        read = state.remove(chunk.id)
        if read is None or read.response.done():
            return
        is_long = len(chunk.data) > max(read.request.limit, MIN_CHUNK_BYTES)
        if is_long or len(chunk.index) > MAX_CHUNK_SPANS * SPAN.size:
            message = f"Region {region} sent more bytes than were requested."
            chunk = changed(
                chunk, data=b"", index=b"", error=Reason.INTERNAL.value, error_message=message
            )
        elif not read.request.wait_ms:
            state.window.on_response(len(chunk.data), read.sent_s, _now_s())
        read.response.set_result(chunk)

    def _read_ahead(
        self, region: str, request: ReadBytes, last: ByteChunk, ahead: deque[_Read]
    ) -> None:
        """Make `ahead` begin where `last` ends, and extend it as far as the limits allow."""
        state = self._regions[region]
        project = project_of(request.task)
        stream = id(ahead)

        def read_at(offset: int, limit: int) -> _Read:
            next_request = changed(request, offset=offset, limit=limit, wait_ms=0)
            read = self._request(region, next_request, stream)
            self._read_ahead_bytes[project] += limit
            return read

        # A size-limited log skips bytes, and a chunk is short at the end of a stored segment.
        while ahead and ahead[0].request.offset < last.next_offset:
            self._discard(region, ahead.popleft())
        if ahead and (missing := ahead[0].request.offset - last.next_offset):
            ahead.appendleft(read_at(last.next_offset, min(missing, ahead[0].request.limit)))

        offset = ahead[-1].request.offset + ahead[-1].request.limit if ahead else last.next_offset
        now_s = _now_s()
        while (
            offset < last.end_offset
            and state.has_share_left(stream, now_s)
            and self._read_ahead_bytes[project] < MAX_READ_AHEAD_BYTES
        ):
            limit = min(state.window.chunk_size(now_s), last.end_offset - offset)
            ahead.append(read_at(offset, limit))
            offset += limit

    def _request(self, region: str, request: ReadBytes, stream: int) -> _Read:
        state = self._regions[region]
        if len(state.pending) >= MAX_PENDING:
            raise error(
                Reason.RATE_LIMITED,
                f"{MAX_PENDING} reads are already waiting for {region}.",
                remedy="Read fewer logs at once.",
                retry_after_ms=1_000,
            )
        self._count += 1
        request = changed(request, id=self._count)
        if not self._send(region, request):
            raise _unreachable(region)
        read = _Read(request, _now_s(), asyncio.get_running_loop().create_future(), stream)
        state.add(read)
        return read

    async def _receive(self, region: str, read: _Read) -> ByteChunk:
        try:
            async with asyncio.timeout(RESPONSE_TIMEOUT_S + read.request.wait_ms / 1000):
                response = await read.response
        except TimeoutError:
            raise _unreachable(region) from None
        finally:
            self._regions[region].remove(read.request.id)
        if response.error:
            raise _region_error(response)
        return response

    def _discard(self, region: str, read: _Read) -> None:
        self._regions[region].remove(read.request.id)
        self._read_ahead_bytes[project_of(read.request.task)] -= read.request.limit


def _now_s() -> float:
    return asyncio.get_running_loop().time()


def _unreachable(region: str) -> IntertieError:
    return error(
        Reason.REGION_UNREACHABLE,
        f"Region {region} is unreachable.",
        remedy="Try again when it has reconnected.",
        metadata={"region": region},
        retry_after_ms=2_000,
    )


def _region_error(response: ByteChunk) -> IntertieError:
    is_known = response.error in Reason.__members__
    reason = Reason(response.error) if is_known else Reason.INTERNAL
    return error(reason, response.error_message or response.error)
