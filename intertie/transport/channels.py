"""Channels that outlive certificates: built again when the identity rotates, old ones closed.

gRPC has no reload on the client's side, and an expired client goes on working on an open connection
until the server cuts it. The directory is checked every `LOOK_S` seconds, and new calls use the new
certificate. A replaced channel stays open until its certificate has expired: closing it would raise
CancelledError in its callers, whereas the server ends their streams with a retryable error.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, TypeVar, cast

import grpc.aio

from intertie.enrollment.expiry import ended
from intertie.errors import IntertieError, Reason
from intertie.pki.load import IdentityDirectory
from intertie.pki.profile import MAX_SKEW_MS
from intertie.ports import Clock
from intertie.telemetry.logs import logger
from intertie.telemetry.metrics import CERTIFICATE_END, CHANNELS_REBUILT
from intertie.transport.channel import ChannelOptions, open_channel
from intertie.transport.credentials import channel_credentials
from intertie.transport.rpc_errors import error_from_rpc

if TYPE_CHECKING:  # clients do not load prometheus_client
    from intertie.telemetry.registry import Metrics

LOOK_S = 10.0


Stub = TypeVar("Stub")

_log = logger(__name__)


@dataclass(slots=True)
class _Open:
    channel: grpc.aio.Channel
    stubs: dict[Callable[..., Any], object] = field(default_factory=dict)


class Channels:
    """The channels of one identity, by target and server name. For one event loop.

    Args:
        identity: our own identity; whoever renews it writes into the directory.
        clock: told to servers with each call.
        metrics: where rebuilding is counted; clients have none.
        options: bounds and timings of the channels.
    """

    def __init__(
        self,
        identity: IdentityDirectory,
        clock: Clock,
        metrics: "Metrics | None" = None,
        *,
        options: ChannelOptions = ChannelOptions(),
    ) -> None:
        self._identity = identity
        self._clock = clock
        self._metrics = metrics
        self._options = options
        self._credentials = identity.current
        self._tell_end()
        self._open: dict[tuple[str, str], _Open] = {}
        self._replaced: dict[grpc.aio.Channel, int] = {}
        """When to close each replaced channel, in UTC milliseconds."""
        self._looking: asyncio.Task[None] | None = None

    def start(self, look_s: float = LOOK_S) -> None:
        """Begin to look for rotations, on the running loop."""
        assert self._looking is None, "started once"
        self._looking = asyncio.create_task(self._look(look_s))

    def get(self, target: str, server_name: str) -> grpc.aio.Channel:
        """The current channel; ask again for each call or stream rather than keeping it."""
        return self._entry(target, server_name).channel

    def stub(self, target: str, server_name: str, make: Callable[..., Stub]) -> Stub:
        """A generated stub (`TaskServiceStub`) on the current channel, made once per channel."""
        entry = self._entry(target, server_name)
        stub = entry.stubs.get(make)
        if stub is None:
            stub = entry.stubs[make] = make(entry.channel)
        return cast(Stub, stub)

    def told(self, failure: grpc.aio.AioRpcError) -> IntertieError:
        """The error of a failed call; that our certificate has ended, if that may be why."""
        problem = error_from_rpc(failure, [target for target, _ in self._open])
        if problem.reason not in (
            Reason.UNREACHABLE,
            Reason.CERTIFICATE_EXPIRED,
            Reason.STREAM_EXPIRED,
        ):
            return problem
        self._refresh_if_expired()
        return ended(self._identity, self._clock.now()) or problem

    def refresh(self) -> bool:
        """Replace all channels if the identity was rotated; True if so.

        Raises:
            IntertieError: CONFIG_INVALID if the files are unusable; the old channels stay.
        """
        self._identity.refresh()
        if self._identity.current is self._credentials:
            return False
        # The server's clock may be behind ours.
        close_ms = self._credentials.identity.not_after_ms + MAX_SKEW_MS
        self._credentials = self._identity.current
        self._tell_end()
        replaced, self._open = self._open, {}
        for entry in replaced.values():
            if self._metrics is not None:
                self._metrics.counter(CHANNELS_REBUILT).inc()
            self._replaced[entry.channel] = close_ms
        return True

    async def close(self) -> None:
        """Close everything now."""
        if self._looking is not None:
            self._looking.cancel()
            await asyncio.gather(self._looking, return_exceptions=True)
        channels = [*self._replaced, *(entry.channel for entry in self._open.values())]
        self._replaced.clear()
        self._open.clear()
        await asyncio.gather(*(channel.close() for channel in channels))

    def _tell_end(self) -> None:
        end_s = self._credentials.identity.not_after_ms / 1000
        if self._metrics is not None:
            self._metrics.gauge(CERTIFICATE_END).set(end_s)

    def _refresh_if_expired(self) -> None:
        """Pick up a renewal that happened since the last periodic check."""
        if self._clock.now().utc_ms >= self._credentials.identity.not_after_ms:
            with suppress(IntertieError):  # the periodic check logs it
                self.refresh()

    def _entry(self, target: str, server_name: str) -> _Open:
        self._refresh_if_expired()
        key = (target, server_name)
        entry = self._open.get(key)
        if entry is None:
            channel = open_channel(
                target,
                server_name,
                channel_credentials(self._credentials, server_name),
                self._clock,
                self._options,
            )
            entry = self._open[key] = _Open(channel)
        return entry

    async def _look(self, look_s: float) -> None:
        while True:
            await asyncio.sleep(look_s)
            for channel, close_ms in tuple(self._replaced.items()):
                if self._clock.now().utc_ms >= close_ms:
                    await channel.close()
                    del self._replaced[channel]
            try:
                self.refresh()
            except IntertieError as problem:
                _log.warning("identity not rotated", problem=str(problem))
