"""Limit each identity's call rate and open streams. Excess calls fail with RESOURCE_EXHAUSTED.

The least recently used token buckets are evicted, to bound memory. An evicted bucket starts full
again, as it would be after a quiet period.
"""

from collections import OrderedDict
from dataclasses import dataclass

from intertie.errors import Reason, error
from intertie.pki.spiffe import Role
from intertie.ports import NS_PER_S
from intertie.transport.call import Call

MAX_BUCKETS = 10_000


@dataclass(frozen=True, slots=True)
class Limits:
    """Limits per identity: average calls per second, burst size, and open streams."""

    calls_per_s: float = 2000.0
    burst: int = 4000
    streams: int = 200


@dataclass(slots=True)
class _Bucket:
    tokens: float
    filled_ns: int
    streams: int = 0


class RateLimitLayer:
    """Enforces `Limits` per identity, or per address for anonymous peers."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._buckets: OrderedDict[str, _Bucket] = OrderedDict()

    def enter(self, call: Call) -> None:
        """Take a token, and a stream slot if the call is a stream.

        Raises:
            IntertieError: RATE_LIMITED if none is available.
        """
        bucket = self._bucket(_key(call), call.arrived.boot_ns)
        if bucket.tokens < 1.0:
            wait_ms = int((1.0 - bucket.tokens) / self._limits.calls_per_s * 1000) + 1
            raise error(
                Reason.RATE_LIMITED,
                f"{call.identity} exceeded {self._limits.calls_per_s:g} calls per second.",
                remedy="Send batches, or wait.",
                retry_after_ms=wait_ms,
            )
        if call.streaming and bucket.streams >= self._limits.streams:
            raise error(
                Reason.RATE_LIMITED,
                f"{call.identity} has reached the limit of {bucket.streams} open streams.",
                remedy="Close some first.",
                retry_after_ms=1000,
            )
        bucket.tokens -= 1.0
        bucket.streams += call.streaming

    def message(self, call: Call) -> None:
        """Do nothing. Flow control and the message size limit apply instead."""

    def leave(self, call: Call, _code: str) -> None:
        """Release the stream slot."""
        if call.streaming:
            self._buckets[_key(call)].streams -= 1

    def _bucket(self, key: str, now_ns: int) -> _Bucket:
        bucket = self._buckets.get(key)
        if bucket is None:
            self._evict_idle()
            bucket = self._buckets[key] = _Bucket(float(self._limits.burst), now_ns)
            return bucket
        self._buckets.move_to_end(key)
        gained = (now_ns - bucket.filled_ns) / NS_PER_S * self._limits.calls_per_s
        bucket.tokens = min(float(self._limits.burst), bucket.tokens + gained)
        bucket.filled_ns = now_ns
        return bucket

    def _evict_idle(self) -> None:
        if len(self._buckets) < MAX_BUCKETS:
            return
        for key, bucket in self._buckets.items():
            if bucket.streams == 0:
                del self._buckets[key]
                return


def _key(call: Call) -> str:
    if call.identity.role is Role.ANONYMOUS:
        return call.context.peer().rpartition(":")[0]
    return str(call.identity)
