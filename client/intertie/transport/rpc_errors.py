"""Convert grpc.aio errors into IntertieError, for the SDK and for services.

If a server ends a call while the client is still writing, the write fails. grpc.aio then overwrites
the server's status with INTERNAL ("Internal error from Core"; see `_write` in grpc/aio/_call.py,
grpcio 1.82). Wrap client-streaming calls in `preserve_status` to keep the real error.
"""

from collections.abc import Iterable
from typing import Any, TypeVar, cast

import grpc.aio
from google.protobuf.message import DecodeError
from google.rpc import status_pb2
from grpc._cython import cygrpc  # type: ignore[attr-defined] # made by Cython, without types

from intertie.errors import IntertieError, Reason, error
from intertie.transport.connection_errors import ConnectionCause, FailureKind, connection_cause
from intertie.transport.proxy import proxy_for
from intertie.transport.status import DETAILS_KEY, error_of

C = TypeVar("C")
Pairs = Iterable[tuple[str, str | bytes]]
FAILURE_KEY = "connection_failure"
"""The metadata of a connection error that holds its `FailureKind`."""


def error_from_rpc(failure: grpc.aio.AioRpcError, targets: Iterable[str] = ()) -> IntertieError:
    """Convert a failed call's error. Raise the result `from` the failure.

    A connection error names the proxy, if one of the `targets` uses one.
    """
    status = _status(failure)
    if status is not None:
        return error_of(status)
    text = failure.details() or failure.code().name
    if _is_too_large(failure.code(), text):
        return error(Reason.TOO_LARGE, text, remedy="Send smaller messages.")
    if failure.code() is grpc.StatusCode.UNIMPLEMENTED:
        remedy = "The server may be older than this client. Upgrade it, or check its address."
        return error(Reason.VERSION_UNSUPPORTED, text, remedy=remedy)
    status = status_pb2.Status(code=failure.code().value[0], message=text)
    converted = error_of(status)
    for target in targets if converted.reason is Reason.UNREACHABLE else ():
        if proxy := proxy_for(target):
            return proxy.unreachable(target, text.rpartition("last error: ")[2])
    if converted.reason is Reason.UNREACHABLE and (cause := connection_cause(text)):
        return _connection_error(cause, f"{cause.description} ({text})")
    return error(converted.reason, text)


def _status(failure: grpc.aio.AioRpcError) -> status_pb2.Status | None:
    # The type stubs declare a mapping, but grpc.aio returns pairs.
    for key, value in cast(Pairs, failure.trailing_metadata() or ()):
        if key == DETAILS_KEY and isinstance(value, bytes):
            try:
                return status_pb2.Status.FromString(value)
            except DecodeError:
                return None
    return None


def _is_too_large(code: grpc.StatusCode, text: str) -> bool:
    return code is grpc.StatusCode.RESOURCE_EXHAUSTED and "larger than max" in text


def _connection_error(cause: ConnectionCause, message: str) -> IntertieError:
    metadata = {FAILURE_KEY: cause.kind.value}
    return error(Reason.UNREACHABLE, message, remedy=cause.remedy, metadata=metadata)


def shorten_connection_error(exc: IntertieError, target: str) -> IntertieError:
    """Name the target in a connection error, and drop gRPC's text unless it is about certificates.

    Other errors are returned unchanged.
    """
    if exc.reason is Reason.DEADLINE_EXCEEDED and exc.message == "Deadline Exceeded":
        return error(exc.reason, f"No answer from {target} in time.")
    cause = connection_cause(exc.message) if FAILURE_KEY in exc.metadata else None
    if cause is None and exc.message.startswith("failed to connect"):
        return error(exc.reason, f"Cannot reach {target}: {exc.message}")
    if cause is None:
        return exc
    detail = exc.message if cause.kind is FailureKind.CERTIFICATE else f"{cause.description}."
    return _connection_error(cause, f"Cannot reach {target}: {detail}")


class _StatusPreservingCall:
    """Wraps grpc.aio's internal call object so that its status is never overwritten."""

    __slots__ = ("_core",)

    def __init__(self, core: Any) -> None:  # noqa: ANN401 - an untyped Cython class
        self._core = core

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401 - any attribute of the Cython class
        return getattr(self._core, name)

    async def send_serialized_message(self, message: bytes) -> None:
        try:
            await self._core.send_serialized_message(message)
        except cygrpc.InternalError:
            await self._core.status()
            raise

    def set_internal_error(self, text: str) -> None:
        """Do nothing, to keep the server's status."""


def preserve_status(call: C) -> C:
    """Patch a client-streaming call to keep the server's status after a failed write."""
    inside: Any = call
    if isinstance(call, grpc.aio.Call):  # A local call has no such fault.
        inside._cython_call = _StatusPreservingCall(inside._cython_call)  # noqa: SLF001 - there is no public way
    return call


async def error_of_call(call: Any) -> IntertieError | None:  # noqa: ANN401 - any call type
    """Wait for a call to finish. Return its error, or None if it succeeded."""
    code = await call.code()
    if code is grpc.StatusCode.OK:
        return None
    initial, trailing = await call.initial_metadata(), await call.trailing_metadata()
    return error_from_rpc(grpc.aio.AioRpcError(code, initial, trailing, await call.details()))
