"""A cache of channels that are rebuilt when the client certificate rotates.

gRPC cannot reload a client certificate. The identity directory is checked every `POLL_S` seconds,
and new calls use the new certificate. A replaced channel stays open until its certificate has
expired: closing it would raise CancelledError in its callers, whereas the server ends their streams
with a retryable error. Debug sessions cannot be resumed, so they keep their channel, and the server
is shown the new certificate on another one.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar, cast

import grpc.aio

from intertie.api.federation.v1.debug_service_pb2_grpc import DebugServiceStub
from intertie.base.background import cancel_and_wait
from intertie.base.clock import SystemIds
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason
from intertie.identity.expiry import expiry_error
from intertie.identity.load import IdentityDirectory
from intertie.identity.profile import MAX_SKEW_MS
from intertie.transport.channel import ChannelOptions, open_channel
from intertie.transport.credentials import channel_credentials
from intertie.transport.metadata import EXTEND_METHOD, STREAM_OWNER_KEY
from intertie.transport.rpc_errors import error_from_rpc

POLL_S = 10.0


Stub = TypeVar("Stub")

_log = logger(__name__)


@dataclass(slots=True, eq=False)
class _Open:
    channel: grpc.aio.Channel
    server: tuple[str, str, bytes]
    """The target, the server name and the trust anchor."""
    stubs: dict[Callable[..., Any], object] = field(default_factory=dict)
    sessions: set[grpc.aio.Call] = field(default_factory=set)


class Channels:
    """The channels of one identity, by target and server name. Use it from one event loop.

    Args:
        identity: The client's identity directory.
        clock: Its time is sent with each call.
        options: Size limits and timeouts of the channels.
        on_rebuild: Called for each channel that is replaced.
        wrap: Returns what callers get in place of a new channel.
    """

    def __init__(
        self,
        identity: IdentityDirectory,
        clock: Clock,
        *,
        options: ChannelOptions = ChannelOptions(),
        on_rebuild: Callable[[], None] = lambda: None,
        wrap: Callable[[grpc.aio.Channel], grpc.aio.Channel] = lambda channel: channel,
    ) -> None:
        self._wrap = wrap
        self.identity = identity
        self._clock = clock
        self._on_rebuild = on_rebuild
        self._options = options
        self._credentials = identity.current
        self._open: dict[tuple[str, str, bytes, bool, str], _Open] = {}
        self._replaced: dict[_Open, int] = {}
        """When to close each replaced channel, in UTC milliseconds."""
        self._owner = (STREAM_OWNER_KEY, SystemIds().token_hex(16))
        self._poller: asyncio.Task[None] | None = None

    def start(self, poll_s: float = POLL_S) -> None:
        """Start checking for rotated certificates in the background."""
        assert self._poller is None, "already started"
        self._poller = asyncio.create_task(self._poll(poll_s))

    def get(self, target: str, server_name: str, *, group: str = "") -> grpc.aio.Channel:
        """Return the current channel. Call this for each RPC instead of keeping the result.

        Each `group` has its own connection, and therefore its own limit of concurrent streams.
        """
        return self._entry(target, server_name, group=group).channel

    def stub(
        self, target: str, server_name: str, stub_class: Callable[..., Stub], trust_pem: bytes = b""
    ) -> Stub:
        """Return a cached stub on the current channel. `trust_pem` overrides the trust anchor.

        Debug sessions cannot be resumed, so they use a second channel that outlasts an outage.
        """
        is_persistent = stub_class is DebugServiceStub
        entry = self._entry(target, server_name, trust_pem, is_persistent=is_persistent)
        stub = entry.stubs.get(stub_class)
        if stub is None:
            stub = entry.stubs[stub_class] = stub_class(entry.channel)
            for name, method in vars(stub).items() if is_persistent else ():
                if isinstance(method, grpc.aio.StreamStreamMultiCallable):
                    setattr(stub, name, partial(self._start_session, entry, method))
        return cast(Stub, stub)

    def _start_session(
        self,
        entry: _Open,
        method: Callable[..., Any],
        *requests: object,
        metadata: Iterable[tuple[str, str | bytes]] = (),
        **options: object,
    ) -> object:
        call = method(*requests, metadata=(*metadata, self._owner), **options)
        entry.sessions.add(call)
        call.add_done_callback(entry.sessions.discard)
        return call

    def convert_error(self, failure: grpc.aio.AioRpcError) -> IntertieError:
        """Convert a failed call's error. Report an expired local certificate as such."""
        exc = error_from_rpc(failure, [target for target, *_ in self._open])
        if exc.reason not in (
            Reason.UNREACHABLE,
            Reason.CERTIFICATE_EXPIRED,
            Reason.STREAM_EXPIRED,
        ):
            return exc
        self._refresh_if_expired()
        return expiry_error(self.identity, self._clock.now()) or exc

    def refresh(self) -> bool:
        """Replace all channels if the certificate was rotated, and return whether it was.

        Raises:
            IntertieError: CONFIG_INVALID if the files are invalid. The old channels stay in use.
        """
        self.identity.refresh()
        if self.identity.current is self._credentials:
            return False
        # The server's clock may be behind this one.
        close_ms = self._credentials.identity.not_after_ms + MAX_SKEW_MS
        self._credentials = self.identity.current
        replaced, self._open = self._open, {}
        for entry in replaced.values():
            self._on_rebuild()
            self._replaced[entry] = close_ms
        return True

    async def close(self) -> None:
        """Close all channels."""
        await cancel_and_wait(self._poller)
        channels = [entry.channel for entry in (*self._replaced, *self._open.values())]
        self._replaced.clear()
        self._open.clear()
        await asyncio.gather(*(channel.close() for channel in channels))

    def _refresh_if_expired(self) -> None:
        """Pick up a renewal that happened since the last periodic check."""
        if self._clock.now().utc_ms >= self._credentials.identity.not_after_ms:
            with suppress(IntertieError):  # the periodic check logs it
                self.refresh()

    def _entry(
        self,
        target: str,
        server_name: str,
        trust_pem: bytes = b"",
        *,
        is_persistent: bool = False,
        group: str = "",
    ) -> _Open:
        self._refresh_if_expired()
        key = (target, server_name, trust_pem, is_persistent, group)
        entry = self._open.get(key)
        if entry is None:
            channel = open_channel(
                target,
                server_name,
                channel_credentials(self._credentials, server_name, trust_pem),
                self._clock,
                self._options.persistent() if is_persistent else self._options,
            )
            entry = self._open[key] = _Open(self._wrap(channel), (target, server_name, trust_pem))
        return entry

    async def _poll(self, poll_s: float) -> None:
        while True:
            await asyncio.sleep(poll_s)
            for entry, close_ms in tuple(self._replaced.items()):
                if self._clock.now().utc_ms >= close_ms and not entry.sessions:
                    await entry.channel.close()
                    del self._replaced[entry]
            try:
                self.refresh()
            except IntertieError as exc:
                _log.warning("failed to reload the identity", error=str(exc))
            servers = {entry.server for entry in self._replaced if entry.sessions}
            await asyncio.gather(*map(self._extend_sessions, servers))

    async def _extend_sessions(self, server: tuple[str, str, bytes]) -> None:
        extend: Any = self._entry(*server, is_persistent=True).channel.unary_unary(EXTEND_METHOD)
        with suppress(grpc.aio.AioRpcError):  # The next poll tries again.
            await extend(b"", metadata=(self._owner,), timeout=POLL_S)
