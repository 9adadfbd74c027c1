"""Track open streams, and abort those whose certificate is banned or has expired.

A ban takes effect immediately. Expiry is checked every `SWEEP_S` seconds, because an idle stream
would not be checked otherwise.
"""

import asyncio
from typing import cast

from intertie.base.interfaces import Clock
from intertie.errors import IntertieError
from intertie.transport.metadata import STREAM_OWNER_KEY
from serverlib.identity.peer_check import PeerCheck
from serverlib.rpc.call import Call
from serverlib.rpc.layers.identity import Pairs
from serverlib.telemetry.metrics import RPC_STREAMS_ABORTED
from serverlib.telemetry.registry import Metrics

SWEEP_S = 1.0


class OpenStreams:
    """All open streams of one server."""

    def __init__(self, check: PeerCheck, clock: Clock, metrics: Metrics) -> None:
        self._check = check
        self._clock = clock
        self._metrics = metrics
        self._calls: set[Call] = set()
        self._timer: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        return len(self._calls)

    def start(self) -> None:
        """Start watching for bans and expiry."""
        self._check.bans.listen(self.sweep)
        self._arm()

    def stop(self) -> None:
        """Stop watching."""
        if self._timer is not None:
            self._check.bans.unlisten(self.sweep)
            self._timer.cancel()
            self._timer = None

    def add(self, call: Call) -> None:
        """Register a stream. Call this from the task that handles it."""
        call.task = asyncio.current_task()
        self._calls.add(call)

    def discard(self, call: Call) -> None:
        """Unregister a stream."""
        self._calls.discard(call)

    def extend(self, call: Call) -> None:
        """Move the caller's debug sessions to the certificate of `call`, if that lasts longer.

        The owner must match too. Otherwise a user's renewal would keep alive the session of someone
        who has stolen the old certificate.
        """
        if not (owner := _owner(call)):
            return
        new = call.peer
        for stream in self._calls:
            old = stream.peer
            is_same = (old.spiffe_id, old.location) == (new.spiffe_id, new.location)
            is_renewal = is_same and old.not_after_ms < new.not_after_ms
            if is_renewal and stream.identity is old and _owner(stream) == owner:
                stream.peer = stream.identity = new

    def sweep(self) -> None:
        """Abort every stream whose identity is no longer valid."""
        now = self._clock.now()
        for call in tuple(self._calls):
            try:
                self._check.check_stream(call.peer, now)
                self._check.check_stream(call.identity, now)
            except IntertieError as exc:
                self._abort(call, exc)

    def _abort(self, call: Call, exc: IntertieError) -> None:
        assert call.task is not None, "add() sets the task"
        self._calls.discard(call)
        call.abort_error = exc
        call.task.cancel()
        self._metrics.counter(RPC_STREAMS_ABORTED, exc.reason.value).inc()

    def _arm(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(SWEEP_S, self._tick)

    def _tick(self) -> None:
        self.sweep()
        self._arm()


def _owner(call: Call) -> str | bytes | None:
    return dict(cast(Pairs, call.context.invocation_metadata() or ())).get(STREAM_OWNER_KEY)
