"""What all hops of a link share. One OpenLink call carries one TCP connection (ADR 31)."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Any

import grpc.aio

from intertie.api.federation.v1.debug_service_pb2 import (
    DebugRequest,
    DebugResponse,
    DebugStart,
    LinkSource,
    LinkStart,
)
from intertie.base.background import cancel_and_wait
from intertie.errors import IntertieError, Reason, error
from intertie.transport.rpc_errors import preserve_status
from serverlib.rpc.tunnels import RECHECK_S, Requests, Responses

FINAL_REASONS = frozenset({Reason.PERMISSION_DENIED, Reason.RESIDENCY_VIOLATION, Reason.NOT_FOUND})
"""A connection does not wait after these errors. NOT_FOUND means that the target has ended."""


def link_start(received: DebugStart, run: int) -> DebugStart:
    """Return the first message for the next hop, without the fields that only a server may set."""
    link = received.link
    source = LinkSource(task=link.source.task, run=link.source.run)
    return DebugStart(task=received.task, run=run, link=LinkStart(source=source, port=link.port))


async def call_requests(requests: Requests) -> AsyncIterator[bytes]:
    """Yield the serialized requests of a run's API call."""
    async for request in requests:
        if not request.HasField("call_request"):
            return
        yield request.call_request


async def forward_link(
    call: Any,  # noqa: ANN401 - the type stubs lack `write`
    start: DebugStart,
    requests: Requests,
    to_error: Callable[[grpc.aio.AioRpcError], IntertieError],
    check: Callable[[], None] = lambda: None,
) -> Responses:
    """Carry a connection over a new OpenLink call, and yield the responses until its clean end.

    `requests` is not read before the first response, so a caller can then try another route.
    `check` is called every `RECHECK_S`.

    Raises:
        IntertieError: The call has failed, or `requests` or `check` has raised it.
    """
    failures: list[BaseException] = []

    def on_done(task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (failure := task.exception()):
            failures.append(failure)
            call.cancel()

    preserve_status(call)
    checking = asyncio.create_task(_recheck(check))
    checking.add_done_callback(on_done)
    sending = None
    try:
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):  # `read` says why.
            await call.write(DebugRequest(start=start))
        while isinstance(response := await call.read(), DebugResponse):
            if sending is None:
                sending = asyncio.create_task(_send(call, requests))
                sending.add_done_callback(on_done)
            yield response
            if response.HasField("exit_code"):
                return
        raise error(Reason.UNREACHABLE, "The link was lost.")
    except grpc.aio.AioRpcError as failure:
        raise to_error(failure) from failure
    except asyncio.CancelledError:
        current = asyncio.current_task()
        if failures and current is not None and not current.cancelling():
            raise failures[0] from None
        raise
    finally:
        call.cancel()
        await cancel_and_wait(checking, sending)


async def _send(call: Any, requests: Requests) -> None:  # noqa: ANN401 - see above
    with suppress(grpc.aio.BaseError, asyncio.InvalidStateError):  # One of the calls has ended.
        async for request in requests:
            await call.write(request)


async def _recheck(check: Callable[[], None]) -> None:
    while True:
        await asyncio.sleep(RECHECK_S)
        check()
