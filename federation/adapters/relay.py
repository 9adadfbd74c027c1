"""Read logs, outputs and checkpoints from regions over their sessions."""

import asyncio
from collections.abc import Callable

from intertie.errors import IntertieError, Reason, error
from intertie.model.federation_session import ByteChunk, FromFederation, ReadBytes
from intertie.values import changed

ANSWER_WITHIN_S = 10.0
MAX_OPEN = 2_000


class Relay:
    """Matches each ReadBytes request with its response by ID. It stores no data.

    Args:
        send: Queues a message for a region, and returns False if the region is not connected.
        timeout_s: Time to wait in addition to the request's own `wait_ms`.
    """

    def __init__(
        self, send: Callable[[str, FromFederation], bool], within_s: float = ANSWER_WITHIN_S
    ) -> None:
        self._send = send
        self._within_s = within_s
        self._open: dict[int, tuple[str, asyncio.Future[ByteChunk]]] = {}
        self._count = 0

    async def read(self, region: str, question: ReadBytes) -> ByteChunk:
        """Request one chunk from a region and wait for the response.

        Raises:
            IntertieError: REGION_UNREACHABLE, RATE_LIMITED, or the error that the region returned.
        """
        if len(self._open) >= MAX_OPEN:
            raise error(
                Reason.RATE_LIMITED,
                f"{MAX_OPEN} reads are already waiting for regions.",
                remedy="Read fewer logs at once.",
                retry_after_ms=1_000,
            )
        self._count += 1
        number = self._count
        future: asyncio.Future[ByteChunk] = asyncio.get_running_loop().create_future()
        self._open[number] = (region, future)
        try:
            if not self._send(region, changed(question, id=number)):
                raise _unreachable(region)
            async with asyncio.timeout(self._within_s + question.wait_ms / 1000):
                answer = await future
        except TimeoutError:
            raise _unreachable(region) from None
        finally:
            del self._open[number]
        if answer.error:
            raise _told(answer)
        return answer

    def answered(self, region: str, chunk: ByteChunk) -> None:
        """Deliver a response, unless the request has timed out or was sent to another region."""
        asked = self._open.get(chunk.id)
        if asked is not None and asked[0] == region and not asked[1].done():
            asked[1].set_result(chunk)


def _unreachable(region: str) -> IntertieError:
    return error(
        Reason.REGION_UNREACHABLE,
        f"Region {region} is unreachable.",
        remedy="Try again when it has reconnected. Its data is not lost.",
        metadata={"region": region},
        retry_after_ms=2_000,
    )


def _told(answer: ByteChunk) -> IntertieError:
    known = answer.error in Reason.__members__
    reason = Reason(answer.error) if known else Reason.INTERNAL
    return error(reason, answer.error_message or answer.error)
