"""Wrap gRPC method handlers in the layers, once, when a service is added.

grpc.aio interceptors build a new handler for each call, which is slower. Cancellation propagates
unchanged, unless the server aborted the stream; the client then receives the reason as an error.

To gRPC, every method takes a stream of bytes, which is the same on the wire. The chain can
therefore make a caller wait for its share before a request is read or parsed.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing
from functools import partial
from typing import Any

import grpc
import grpc.aio
from google.protobuf.message import DecodeError, Message

from intertie.base.interfaces import Clock
from intertie.errors import invalid
from intertie.identity.identity import ANONYMOUS
from intertie.transport.metadata import EXTEND_METHOD
from intertie.wire.strictness import check_known, is_unknown_kind
from serverlib.rpc.audit_trail import AuditTrail
from serverlib.rpc.call import Call, Context
from serverlib.rpc.fields import MAX_FIELDS, MAX_PEER_FIELDS, check_field_count
from serverlib.rpc.layers import Layer
from serverlib.rpc.layers.errors import ErrorMapper
from serverlib.rpc.layers.rate_limit import FLOOD_DELAY_S
from serverlib.rpc.layers.streams import OpenStreams
from serverlib.rpc.layers.timeouts import default_deadline
from serverlib.rpc.layers.validation import BOUNDED_ROLES, check_request, check_sizes
from serverlib.rpc.local import LocalContext
from serverlib.rpc.methods import AUDIT_RULES
from serverlib.rpc.shares import Shares, charge_bytes, wait_for_credit

type Handler = "grpc.RpcMethodHandler[Any, Any]"
Behaviour = Callable[[object, Context], Any]
Parse = Callable[[bytes], Awaitable[object]]
Body = Callable[[Call, Behaviour, Any], Awaitable[object]]

_CODES = {code.value[0]: code.name for code in grpc.StatusCode}
_ATTRIBUTES = {
    (False, False): "unary_unary",
    (False, True): "unary_stream",
    (True, False): "stream_unary",
    (True, True): "stream_stream",
}


class Chain:
    """Runs the layers, the audit trail and the error mapping around each handler.

    Args:
        first_layers: Entered before the request is read. They identify the caller.
        shares: Delays callers that use more than their share.
        layers: Entered next, in this order. All layers are left in reverse order.
        errors: Converts exceptions into statuses.
        streams: Tracks open streams, so that they can be aborted.
        clock: Read once per call.
        default_deadline_s: Applied to unary calls without a deadline.
        trail: Records audited calls. None if the server has no audit log.
    """

    def __init__(
        self,
        first_layers: Sequence[Layer],
        shares: Shares,
        layers: Sequence[Layer],
        errors: ErrorMapper,
        streams: OpenStreams,
        clock: Clock,
        default_deadline_s: float,
        trail: AuditTrail | None = None,
    ) -> None:
        self._first_layers = tuple(first_layers)
        self._shares = shares
        self._layers = (*first_layers, *layers)
        self._errors = errors
        self._streams = streams
        self._clock = clock
        self._default_deadline_s = default_deadline_s
        self._trail = trail

    def wrap(self, method: str, handler: Handler) -> Handler:
        """Return the handler wrapped in all layers."""
        call_type = (handler.request_streaming, handler.response_streaming)
        behaviour: Behaviour = getattr(handler, _ATTRIBUTES[call_type])
        body: Body = {
            (False, False): self._audited if self._trail and method in AUDIT_RULES else self._unary,
            (True, False): self._upload,
            (False, True): self._responses,
            (True, True): self._responses,
        }[call_type]

        async def handle(request: object, context: Context) -> object:
            call = Call(
                method,
                streaming=call_type != (False, False),
                context=context,
                request=None,
                arrived=self._clock.now(),
            )
            try:
                return await self._run(call, handler, body, behaviour, request)
            except grpc.aio.AbortError as exc:
                # gRPC keeps this error in a reference cycle. Without this, each refused request
                # would stay in memory until the next garbage collection.
                call.request = request = None
                for each in filter(None, (exc, exc.__context__)):
                    # Do not clear the frames: another task may have raised the same error, and
                    # clearing its frame would close its coroutine.
                    each.__traceback__ = None
                raise

        serialize = partial(_serialize, handler.response_serializer)
        if handler.response_streaming:
            return grpc.stream_stream_rpc_method_handler(handle, None, serialize)
        return grpc.stream_unary_rpc_method_handler(handle, None, serialize)

    async def _run(
        self,
        call: Call,
        handler: Handler,
        body: Body,
        behaviour: Behaviour,
        request: object,
    ) -> object:
        entered = 0
        code = "OK"
        try:
            for layer in self._first_layers:
                layer.enter(call)
                entered += 1
            await self._wait_for_share(call)
            request = await self._read(call, handler, request)
            for layer in self._layers[entered:]:
                layer.enter(call)
                entered += 1
            if call.streaming:
                await _send_headers(call.context)
                self._streams.add(call)
            response = await body(call, behaviour, request)
            code = _code_set(call.context)
        except grpc.aio.AbortError:
            code = _code_set(call.context)
            raise
        except asyncio.CancelledError:
            code = "CANCELLED"
            if call.abort_error is None or call.task is None:
                raise
            call.task.uncancel()
            code = call.abort_error.entry.code
            await self._errors.abort(call, call.abort_error)
        except Exception as exc:  # noqa: BLE001 - every error becomes a status
            reported = self._errors.to_error(call, exc, in_handler=entered == len(self._layers))
            code = reported.entry.code
            if call.refusal_delay_s:
                call.release_slot()
                await asyncio.sleep(call.refusal_delay_s)
            await self._errors.abort(call, reported)
        else:
            return response
        finally:
            call.release_slot()
            if call.streaming:
                self._streams.discard(call)
            for layer in reversed(self._layers[:entered]):
                layer.leave(call, code)

    async def _wait_for_share(self, call: Call) -> None:
        address = call.context.peer().rpartition(":")[0] if call.identity is ANONYMOUS else ""
        share = self._shares.charge_to(call.identity, address, session=_is_session(call))
        call.refusal_delay_s = FLOOD_DELAY_S
        slot = await share.start_call(streaming=call.streaming)
        call.refusal_delay_s = 0.0
        call.release_slot = partial(share.end_call, slot)

    async def _read(self, call: Call, handler: Handler, request: Any) -> object:  # noqa: ANN401 - a message, or several
        """Return the parsed request, or an iterator over the parsed requests of a stream."""
        context: object = call.context
        is_local = isinstance(context, LocalContext)
        parse = None if is_local else partial(_parse, call, handler.request_deserializer)
        if handler.request_streaming:
            return _CheckedRequests(request, parse, call, self._layers)
        if parse is not None:
            data = await call.context.read()
            if not isinstance(data, bytes):
                raise asyncio.CancelledError  # The client left, or gRPC refused the message's size.
            await wait_for_credit()
            request = await parse(data)
        for layer in self._first_layers:
            layer.message(call)  # The caller may have been banned while it waited.
        call.request = request
        return request

    async def _audited(self, call: Call, behaviour: Behaviour, request: object) -> object:
        assert self._trail is not None, "only used with an audit trail"
        rule = self._trail.rule_for(call)
        if rule is None:
            return await self._unary(call, behaviour, request)
        return await self._trail.record(call, rule, lambda: self._unary(call, behaviour, request))

    async def _unary(self, call: Call, behaviour: Behaviour, request: object) -> object:
        check_request(request)
        if call.method == EXTEND_METHOD:
            self._streams.extend(call)
        if call.context.time_remaining() is not None:
            return await behaviour(request, call.context)
        async with default_deadline(self._default_deadline_s):
            return await behaviour(request, call.context)

    async def _upload(self, call: Call, behaviour: Behaviour, requests: object) -> object:
        return await behaviour(requests, call.context)

    async def _responses(self, call: Call, behaviour: Behaviour, request: object) -> None:
        check_request(request)
        produced = behaviour(request, call.context)
        if not hasattr(produced, "__aiter__"):
            await produced
            return
        async with aclosing(produced):
            async for response in produced:
                for layer in self._layers:
                    layer.message(call)
                await call.context.write(response)
                await wait_for_credit()


class _CheckedRequests:
    """Passes each request of a stream through the layers before the handler gets it."""

    __slots__ = ("_call", "_layers", "_parse", "_requests")

    def __init__(
        self, requests: AsyncIterator[Any], parse: Parse | None, call: Call, layers: Sequence[Layer]
    ) -> None:
        self._requests = requests
        self._parse = parse
        self._call = call
        self._layers = layers

    def __aiter__(self) -> _CheckedRequests:
        return self

    async def __anext__(self) -> object:
        while True:
            request = await self._next()
            if not (isinstance(request, Message) and is_unknown_kind(request)):
                return request

    async def _next(self) -> object:
        request = await anext(self._requests)
        await wait_for_credit()
        for layer in self._layers:
            layer.message(self._call)
        if self._parse is not None:
            request = await self._parse(request)
        check_sizes(self._call, request)
        # A session checks each message of a batch itself, so that one can fail alone.
        if isinstance(request, Message) and not _is_session(self._call):
            check_known(request)
        return request


def _is_session(call: Call) -> bool:
    return call.method.endswith("SessionService/Attach")


async def _parse(call: Call, deserialize: Callable[[bytes], object] | None, data: bytes) -> object:
    charge_bytes(len(data))
    message_class: Any = getattr(deserialize, "__self__", None)
    if hasattr(message_class, "DESCRIPTOR"):
        limit = MAX_FIELDS if call.identity.role in BOUNDED_ROLES else MAX_PEER_FIELDS
        await check_field_count(data, message_class.DESCRIPTOR, limit)
    try:
        return data if deserialize is None else deserialize(data)
    except DecodeError:
        raise invalid("request", "is not a valid message of this method") from None


def _serialize(serialize: Callable[[Any], bytes] | None, response: Any) -> bytes:  # noqa: ANN401 - a message or bytes
    data: bytes = response if serialize is None else serialize(response)
    charge_bytes(len(data or b""))  # A handler that has set an error status may return None.
    return data


async def _send_headers(context: Context) -> None:
    """Send the headers before the stream can be aborted.

    Otherwise grpc.aio sends them with the first response. If that write is cancelled, it sends them
    again with the status, which fails and leaves the client waiting forever.
    """
    try:
        await context.send_initial_metadata(())
    except grpc.aio.InternalError:
        raise asyncio.CancelledError from None  # the client disconnected


def _code_set(context: Context) -> str:
    code: Any = context.code()
    return code.name if isinstance(code, grpc.StatusCode) else _CODES.get(code or 0, "UNKNOWN")
