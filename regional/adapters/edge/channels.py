"""Channels that translate every message of every call, for one federation.

gRPC swallows the exceptions of serializers and then sends an empty message. So this module wraps
the calls instead. A refused message fails its call with AioRpcError, which all callers handle.
"""

from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any, cast

import grpc.aio
from google.protobuf.message import Message

from intertie.base.interfaces import Clock
from intertie.errors import IntertieError
from intertie.identity.load import IdentityDirectory
from intertie.model.partners import OWN_FEDERATION
from intertie.transport.channels import Channels
from intertie.transport.metadata import EXTEND_METHOD
from intertie.transport.rpc_errors import preserve_status
from regional.adapters.edge.rules import NodeNames
from regional.adapters.edge.translator import Translator
from serverlib.rpc.channels import monitored_channels
from serverlib.rpc.methods import PARTNER_METHODS, RUN_GATEWAY_METHODS
from serverlib.telemetry.registry import Metrics

_OPAQUE_METHODS = RUN_GATEWAY_METHODS | {EXTEND_METHOD}
"""What the region calls with plain bytes. A run writes those itself, in its federation's names."""


def translated_channels(
    federation: str, identity: IdentityDirectory, clock: Clock, metrics: Metrics, nodes: NodeNames
) -> Channels:
    """Return the channels to a federation and its regions. Callers use the region's names.

    The metrics of certificates and channels are those of the own federation.
    """
    wrap = partial(translated_channel, Translator(federation, nodes))
    if federation == OWN_FEDERATION:
        return monitored_channels(identity, clock, metrics, wrap=wrap)
    return Channels(identity, clock, wrap=wrap)


def translated_channel(translator: Translator, channel: grpc.aio.Channel) -> grpc.aio.Channel:
    """Return a channel that translates its calls. It has only the methods that regions use."""
    return cast(grpc.aio.Channel, _TranslatedChannel(translator, channel))


class _TranslatedChannel:
    def __init__(self, translator: Translator, channel: grpc.aio.Channel) -> None:
        self._translator = translator
        self.close = channel.close
        self.unary_unary = partial(self._method, channel.unary_unary, _unary_unary)
        self.unary_stream = partial(self._method, channel.unary_stream, _unary_stream)
        self.stream_unary = partial(self._method, channel.stream_unary, _stream_unary)
        self.stream_stream = partial(self._method, channel.stream_stream, _StreamStream)

    def _method(
        self, create: Callable[..., Any], wrap: Callable[..., object], path: str, **options: object
    ) -> object:
        method = create(path, **options)
        is_opaque = "request_serializer" not in options
        allowed = _OPAQUE_METHODS if is_opaque else PARTNER_METHODS
        if self._translator.federation != OWN_FEDERATION and path not in allowed:
            return partial(_refuse_method, path)
        return method if is_opaque else wrap(self._translator, method)


def _refuse_method(path: str, *_requests: object, **_options: object) -> None:
    raise _rpc_error(f"A region does not call {path} at a partner.")


def _unary_unary(translator: Translator, method: Callable[..., Any]) -> Callable[..., object]:
    async def call(request: Message, **options: object) -> Message:
        response = await method(_checked(translator.outgoing, request), **options)
        return _checked(translator.incoming, response)

    return call


def _unary_stream(translator: Translator, method: Callable[..., Any]) -> Callable[..., object]:
    def call(request: Message, **options: object) -> _TranslatedCall:
        return _TranslatedCall(translator, method, request, options)

    return call


def _stream_unary(_translator: Translator, _method: Callable[..., Any]) -> Callable[..., object]:
    return partial(_refuse_method, "a method that uploads")


class _StreamStream(grpc.aio.StreamStreamMultiCallable):  # type: ignore[type-arg] # Only its stub is generic.
    """`Channels` recognizes debug sessions by the base class. The caller uses `write`."""

    def __init__(self, translator: Translator, method: Callable[..., Any]) -> None:
        self._translator = translator
        self._method = method

    def __call__(self, **options: object) -> Any:  # type: ignore[override] # noqa: ANN401 - it acts as a call
        return _TranslatedCall(self._translator, self._method, None, options)


class _TranslatedCall:
    """A call with a stream of responses. `request` is None if the requests are a stream too."""

    def __init__(
        self,
        translator: Translator,
        method: Callable[..., Any],
        request: Message | None,
        options: dict[str, object],
    ) -> None:
        self._translator = translator
        self._call: Any = None
        self._failure: grpc.aio.AioRpcError | None = None
        if request is None:
            self._call = preserve_status(method(**options))
            return
        try:
            self._call = method(_checked(translator.outgoing, request), **options)
        except grpc.aio.AioRpcError as failure:  # Callers expect it when they read.
            self._failure = failure

    def __getattr__(self, name: str) -> object:
        return getattr(self._call, name)

    def add_done_callback(self, callback: Callable[[object], None]) -> None:
        self._call.add_done_callback(lambda _: callback(self))

    def cancel(self) -> bool:
        return self._call is not None and bool(self._call.cancel())

    async def write(self, request: Message) -> None:
        await self._call.write(_checked(self._translator.outgoing, request))

    async def read(self) -> object:
        response = await self._call.read()
        if response is grpc.aio.EOF:
            return response
        return _checked(self._translator.incoming, response)

    def __aiter__(self) -> AsyncIterator[object]:
        return self

    async def __anext__(self) -> Message:
        if self._failure is not None:
            raise self._failure
        return _checked(self._translator.incoming, await anext(aiter(self._call)))


def _checked(translate: Callable[[Message], Message], message: Message | None) -> Message:
    if message is None:  # That is what gRPC returns for bytes that it cannot decode.
        raise _rpc_error("The response is not a valid message.")
    try:
        return translate(message)
    except IntertieError as exc:
        raise _rpc_error(exc.message) from None


def _rpc_error(details: str) -> grpc.aio.AioRpcError:
    empty = grpc.aio.Metadata()
    return grpc.aio.AioRpcError(grpc.StatusCode.INVALID_ARGUMENT, empty, empty, details)
