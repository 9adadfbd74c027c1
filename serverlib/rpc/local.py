"""Call a server's methods from its own process, through all of its layers.

Only TLS is skipped: the caller has authenticated the identity in another way. Its expiry, bans,
permissions and rate limits are checked as for any other call.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from typing import Any, NoReturn

import grpc.aio
from google.rpc.status_pb2 import Status

from intertie.errors import IntertieError
from intertie.identity.identity import Identity
from intertie.transport.status import DETAILS_KEY, error_of


class LocalContext:
    """The part of `grpc.aio.ServicerContext` that layers and handlers use."""

    def __init__(self, identity: Identity) -> None:
        self.identity = identity
        self.error: IntertieError | None = None
        self.responses: asyncio.Queue[object] = asyncio.Queue(maxsize=1)

    def invocation_metadata(self) -> tuple[()]:
        return ()

    def peer(self) -> str:
        """Return one address for all local callers. Anonymous ones share its rate limits."""
        return "local:0"

    def time_remaining(self) -> None:
        """Return no deadline, so that the server's default applies."""

    def code(self) -> grpc.StatusCode:
        return grpc.StatusCode[self.error.entry.code if self.error else "OK"]

    def set_compression(self, compression: object) -> None:
        """Do nothing."""

    async def send_initial_metadata(self, metadata: object) -> None:
        """Do nothing."""

    async def write(self, response: object) -> None:
        await self.responses.put(response)

    async def abort(self, code: object, text: str, trailers: list[tuple[str, bytes]]) -> NoReturn:
        self.error = error_of(Status.FromString(dict(trailers)[DETAILS_KEY]))
        raise grpc.aio.AbortError


class _LocalCall:
    """One call. Await it for a single response, or iterate over it for a stream."""

    def __init__(self, handler: Any, identity: Identity, request: object, **_: object) -> None:  # noqa: ANN401 - a handler of any kind
        self._context = LocalContext(identity)
        # A task of its own keeps `caller()` separate, and is what a ban cancels.
        self._task = asyncio.create_task(self._run(handler, request))

    async def _run(self, handler: Any, request: object) -> object:  # noqa: ANN401 - same
        try:
            behaviour = handler.stream_unary or handler.stream_stream
            return await behaviour(request, self._context)
        except grpc.aio.AbortError:
            return None

    async def _result(self) -> object:
        response = await self._task
        if self._context.error is not None:
            raise self._context.error
        return response

    def __await__(self) -> Any:  # noqa: ANN401 - the response message of the method
        return self._result().__await__()

    async def __aiter__(self) -> AsyncIterator[object]:
        responses = self._context.responses
        while not (self._task.done() and responses.empty()):
            if not responses.empty():
                yield responses.get_nowait()
                continue
            response = asyncio.create_task(responses.get())
            try:
                await asyncio.wait((response, self._task), return_when=asyncio.FIRST_COMPLETED)
            finally:
                response.cancel()
            if response.done():
                yield response.result()
        await self._result()

    def cancel(self) -> None:
        self._task.cancel()


class LocalChannel:
    """A channel for generated stubs. Failed calls raise `IntertieError` directly."""

    def __init__(self, handlers: Mapping[str, object], identity: Identity) -> None:
        self._handlers = handlers
        self.identity = identity

    def unary_unary(self, method: str, **_: object) -> Callable[..., _LocalCall]:
        """Return the function that calls a method, given its full name."""
        return partial(_LocalCall, self._handlers[method], self.identity)

    unary_stream = stream_unary = stream_stream = unary_unary
