"""Keep TLS connections to peers and nodes open, so that a burst waits for no handshakes.

HAProxy opens a connection only for a request that finds no idle one. A pool is therefore filled
with concurrent warm-up requests, which the next proxy answers itself (warmup.cfg.j2).
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass

from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import NS_PER_S
from intertie.base.logs import logger
from intertie.model.spec import ServiceProtocol
from regional.adapters.serving.files import service_id
from serverlib.haproxy.process import TIMEOUT_S, HAProxy, Stat
from serverlib.model.service_routes import ServiceRoute

POOL_SIZE = 64
"""Connections to one peer. A replica gets one for each of its slots, up to this number."""
NEAREST_POOL_SIZE = 256
"""The nearest peer gets a burst first, and each request in its queue also holds a connection."""
MAX_POOLED = 1_000
"""The limit for all peers together, and separately for all replicas."""
_ROUND = 64
"""New connections after which the pool is released to real requests for a moment."""
_PAUSE_S = 0.001
"""The pause before a round, for each new connection."""
_MAX_HANDSHAKES = 8
"""At a time, per pool. Each one blocks HAProxy for about 3 ms."""
_REFILL_NS = 2 * NS_PER_S
_RETRY_NS = 30 * NS_PER_S
_REFRESH_NS = 240 * NS_PER_S
"""Shorter than `pool-purge-delay`, after which HAProxy closes unused connections."""

_log = logger(__name__)


def pool_sizes(routes: Iterable[ServiceRoute], stats: Sequence[Stat]) -> dict[tuple[str, str], int]:
    """Return the connections to keep to each healthy replica and peer, by backend and server."""
    healthy = [row for row in stats if row.is_current and row.status in ("UP", "NOLB")]
    peers = {
        f"{service_id(route.project, route.name)}:queue{number}": peer
        for route in routes
        if route.protocol is ServiceProtocol.HTTP
        for number, peer in enumerate(route.peers, 1)
    }
    to_peers: dict[tuple[str, str], int] = {}
    to_replicas = {}
    for row in healthy:
        service, _, kind = row.backend.partition(":")
        if row.backend in peers and row.server == "queue":
            key = f"{peers[row.backend]}:pool", "try"
            size = NEAREST_POOL_SIZE if kind == "queue1" else POOL_SIZE
            to_peers[key] = max(size, to_peers.get(key, 0))
        elif kind == "local" and row.server != "BACKEND":
            to_replicas[f"{service}:pool", row.server] = min(row.max_active, POOL_SIZE)
    return _within_limit(to_peers) | _within_limit(to_replicas)


def _within_limit(sizes: dict[tuple[str, str], int]) -> dict[tuple[str, str], int]:
    total = max(sum(sizes.values()), MAX_POOLED)
    return {key: size * MAX_POOLED // total for key, size in sizes.items()}


@dataclass(slots=True)
class _Pool:
    filled_ns: int = -_REFRESH_NS
    retry_ns: int = 0
    task: asyncio.Task[None] | None = None


class PoolWarmer:
    """Fills the pools of a gateway in the background."""

    def __init__(self, proxy: HAProxy) -> None:
        self._proxy = proxy
        self._pools: dict[tuple[str, str], _Pool] = {}
        self._pacing = asyncio.Lock()

    def update(self, routes: Iterable[ServiceRoute], stats: Sequence[Stat], now_ns: int) -> None:
        """Start filling the pools that lack connections. `now_ns` is boot time."""
        sizes = pool_sizes(routes, stats)
        for row in stats:
            wanted = sizes.get((row.backend, row.server), 0) - row.active
            if not row.is_current or wanted <= 0:
                continue
            pool = self._pools.setdefault((row.backend, row.server), _Pool())
            if now_ns < pool.retry_ns or (pool.task is not None and not pool.task.done()):
                continue
            # Filling occupies the idle connections for a moment, so a small loss is tolerated.
            is_low = row.idle < 0.75 * wanted
            is_due = now_ns - pool.filled_ns >= (_REFILL_NS if is_low else _REFRESH_NS)
            if is_due:
                pool.filled_ns = now_ns
            # Peers reload far more often than nodes, and only a request shows it.
            if is_due or (row.server == "try" and row.idle):
                pool.task = asyncio.create_task(self._fill(row, wanted, now_ns, is_due=is_due))

    async def reset(self) -> None:
        """Stop filling. The next `update` starts again at once, as a new worker needs."""
        await cancel_and_wait(*(pool.task for pool in self._pools.values()))
        self._pools.clear()

    async def _fill(self, row: Stat, wanted: int, now_ns: int, *, is_due: bool) -> None:
        count = min(row.idle, wanted - 1)
        try:
            if row.idle and not await self._use(row, idle=1):
                await self._use(row, idle=count)  # This closes the other outdated connections.
                count = 0
            elif not is_due:
                return
            while count < wanted:
                new = min(_ROUND, wanted - count)
                async with self._pacing:
                    await asyncio.sleep(new * _PAUSE_S)
                if not await self._use(row, idle=count, new=new):
                    return
                count += new
        except (OSError, EOFError, asyncio.LimitOverrunError) as exc:
            # Requests then open their own connections, and health checks report the failure.
            _log.debug("cannot open connections in advance", pool=row.backend, error=str(exc))
            if isinstance(exc, ConnectionRefusedError):
                self._pools[row.backend, row.server].retry_ns = now_ns + _RETRY_NS

    async def _use(self, row: Stat, *, idle: int, new: int = 0) -> bool:
        """Occupy `idle` connections and open `new` ones. Return whether they all stay open."""
        batches = [idle, *(min(_MAX_HANDSHAKES, left) for left in range(new, 0, -_MAX_HANDSHAKES))]
        head = (
            f"POST / HTTP/1.1\r\nhost: pool\r\nintertie-pool: {row.backend}\r\n"
            f"intertie-replica: {row.server}\r\nintertie-warmup: 1\r\n"
            "expect: 100-continue\r\ncontent-length: 1\r\n\r\n"
        )
        streams: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
        with ExitStack() as stack:
            path = stack.enter_context(self._proxy.socket_path("pools.sock"))
            async with asyncio.timeout(TIMEOUT_S):
                for size in batches:
                    first = len(streams)
                    for _ in range(size):
                        reader, writer = await asyncio.open_unix_connection(path)
                        stack.enter_context(closing(writer)).write(head.encode())
                        streams.append((reader, writer))
                    for reader, _ in streams[first:]:
                        if not await _has_status(reader, 100):
                            raise ConnectionRefusedError("the next proxy is unreachable or busy")
                for _, writer in streams:
                    writer.write(b".")
                kept = [await _has_status(reader, 200) for reader, _ in streams]
        return all(kept)


async def _has_status(reader: asyncio.StreamReader, status: int) -> bool:
    return (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 %d" % status)
