"""The beacon: a UDP port that echoes probes, so that peers can measure their latency to a region.

It is unauthenticated, so it must not amplify traffic. A reply is no larger than its probe, other
packets are ignored, and replies are rate-limited both in total and per host.
"""

import asyncio
import socket
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress

from intertie.base.interfaces import NS_PER_S, Clock
from intertie.errors import Reason, error
from intertie.rules.latency.probe import SIZE, echo

MAX_HOSTS = 1_024
"""Maximum hosts with their own rate limit. The least recently seen host is evicted first."""
SHARE = 4
"""One host may use at most 1/SHARE of the total rate."""
_PACKET_INFO = {
    socket.AF_INET: (socket.IPPROTO_IP, socket.IP_PKTINFO),
    socket.AF_INET6: (socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO),
}
"""The socket option that reports the address to which a datagram was sent."""
_ANCILLARY_BYTES = 64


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


class Echo:
    """Echoes valid probes, at most `per_s` per second over all hosts."""

    def __init__(self, clock: Clock, per_s: int, ignores: Callable[[bytes], bool]) -> None:
        self._clock = clock
        self._ignores = ignores
        self._per_host = max(1, per_s // SHARE)
        self._all = TokenBucket(per_s, clock.now().boot_ns)
        self._hosts: OrderedDict[str, TokenBucket] = OrderedDict()
        self.answered = 0

    def answer(self, listener: socket.socket) -> None:
        """Echo the next probe, unless it is invalid, ignored or over the rate limit."""
        with suppress(OSError):  # A probe that cannot be read or answered counts as lost.
            data, ancillary, _, sender = listener.recvmsg(SIZE + 1, _ANCILLARY_BYTES)
            reply = echo(data)
            if reply is None or self._ignores(data) or not self._is_within_rate(sender[0]):
                return
            # The sender and its firewall accept a reply only from the address that was probed.
            # On a machine with several addresses, the kernel could choose another one.
            listener.sendmsg([reply], map(_on_any_interface, ancillary), 0, sender)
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
        self._listener: socket.socket | None = None
        self.port = 0

    @property
    def answered(self) -> int:
        """The number of probes echoed."""
        return self._echo.answered

    async def start(self) -> None:
        """Start listening. Raises CONFIG_INVALID if the address cannot be bound."""
        host, _, port = self._listen.rpartition(":")
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            with socket.socket(family, socket.SOCK_DGRAM) as listener:
                listener.setsockopt(*_PACKET_INFO[family], 1)
                listener.bind((host.strip("[]"), int(port)))
                self._listener = listener.dup()
        except OSError as exc:
            raise error(
                Reason.CONFIG_INVALID,
                f"beacon.listen: {self._listen} cannot be used: {exc.strerror or exc}.",
                remedy="Set a free UDP port of this machine as host:port.",
            ) from None
        self._listener.setblocking(False)
        self.port = self._listener.getsockname()[1]
        asyncio.get_running_loop().add_reader(self._listener, self._echo.answer, self._listener)

    async def stop(self) -> None:
        """Close the port. Idempotent."""
        if self._listener is not None:
            asyncio.get_running_loop().remove_reader(self._listener)
            self._listener.close()
            self._listener = None


def _on_any_interface(message: tuple[int, int, bytes]) -> tuple[int, int, bytes]:
    """Clear the interface in `in_pktinfo` or `in6_pktinfo`, so that routing chooses it (ip(7))."""
    level, kind, info = message
    if level == socket.IPPROTO_IP:
        return level, kind, bytes(4) + info[4:]
    return level, kind, info[:-4] + bytes(4)
