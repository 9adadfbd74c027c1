"""The beacon: a UDP port that echoes probes, so that peers can measure their latency to a region.

It is unauthenticated, so it must not amplify traffic. A reply is no larger than its probe, other
packets are ignored, and replies are rate-limited both in total and per host.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import cast

from intertie.base.interfaces import NS_PER_S, Clock
from intertie.errors import Reason, error
from intertie.rules.latency import echo

MAX_HOSTS = 1_024
"""Maximum hosts with their own rate limit. The least recently seen host is evicted first."""
SHARE = 4
"""One host may use at most 1/SHARE of the total rate."""


class TokenBucket:
    """A token bucket with a burst of one second. It starts full."""

    def __init__(self, per_s: int, now_ns: int) -> None:
        self._per_s = per_s
        self._tokens = float(per_s)
        self._at_ns = now_ns

    def take(self, now_ns: int) -> bool:
        """Take a token, and return whether one was available."""
        refill = (now_ns - self._at_ns) / NS_PER_S * self._per_s
        self._tokens = min(float(self._per_s), self._tokens + refill)
        self._at_ns = now_ns
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True


class Echo(asyncio.DatagramProtocol):
    """Echoes valid probes, at most `per_s` per second over all hosts."""

    def __init__(self, clock: Clock, per_s: int, ignores: Callable[[bytes], bool]) -> None:
        self._clock = clock
        self._ignores = ignores
        self._per_host = max(1, per_s // SHARE)
        self._all = TokenBucket(per_s, clock.now().boot_ns)
        self._hosts: OrderedDict[str, TokenBucket] = OrderedDict()
        self._transport: asyncio.DatagramTransport | None = None
        self.answered = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport."""
        # asyncio's UDP transport does not inherit from DatagramTransport.
        self._transport = cast(asyncio.DatagramTransport, transport)

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        """Echo a probe, unless it is invalid, ignored or over the rate limit."""
        reply = echo(data)
        if reply is None or self._ignores(data) or not self._is_within_rate(addr[0]):
            return
        assert self._transport is not None, "received a datagram before connection_made"
        self._transport.sendto(reply, addr)
        self.answered += 1

    def _is_within_rate(self, host: str) -> bool:
        now_ns = self._clock.now().boot_ns
        rate = self._hosts.get(host) or TokenBucket(self._per_host, now_ns)
        self._hosts[host] = rate
        self._hosts.move_to_end(host)
        if len(self._hosts) > MAX_HOSTS:
            self._hosts.popitem(last=False)
        return rate.take(now_ns) and self._all.take(now_ns)


class BeaconServer:
    """Serves an `Echo` on a UDP port.

    Args:
        clock: The time source.
        listen: `host:port`. Port 0 picks a free port.
        per_s: Maximum replies per second.
        ignores: Returns whether a valid probe must get no reply.
    """

    def __init__(
        self,
        clock: Clock,
        listen: str,
        per_s: int,
        ignores: Callable[[bytes], bool] = lambda _: False,
    ) -> None:
        self._listen = listen
        self._echo = Echo(clock, per_s, ignores)
        self._transport: asyncio.DatagramTransport | None = None
        self.port = 0

    @property
    def answered(self) -> int:
        """The number of probes echoed."""
        return self._echo.answered

    async def start(self) -> None:
        """Start listening. Raises CONFIG_INVALID if the address cannot be bound."""
        host, _, port = self._listen.rpartition(":")
        loop = asyncio.get_running_loop()
        try:
            self._transport, _ = await loop.create_datagram_endpoint(
                lambda: self._echo, local_addr=(host.strip("[]"), int(port))
            )
        except OSError as exc:
            raise error(
                Reason.CONFIG_INVALID,
                f"beacon.listen: {self._listen} cannot be used: {exc.strerror or exc}.",
                remedy="Set a free UDP port of this machine as host:port.",
            ) from None
        self.port = self._transport.get_extra_info("sockname")[1]

    async def stop(self) -> None:
        """Close the port. Idempotent."""
        if self._transport is not None:
            self._transport.close()
            self._transport = None
