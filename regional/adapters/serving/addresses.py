"""Resolve the host names of nodes and peers, so that HAProxy receives only IP addresses.

Nodes and peers choose these names. If HAProxy resolved them, one malformed name would make it
reject the whole configuration, and one slow name server would delay every reload.
"""

import asyncio
from typing import NamedTuple

from intertie.base.logs import logger
from intertie.identity.authority import is_address
from intertie.transport.proxy import join_host_port

REFRESH_S = 10.0
WAIT_S = 0.2
"""A slower lookup continues in the background."""

_log = logger(__name__)


class _Lookup(NamedTuple):
    target: tuple[str, int]
    expires_s: float
    task: asyncio.Task[None]


class Addresses:
    """Keeps the last known `ip:port` of each node or peer in `known`, by its name."""

    def __init__(self) -> None:
        self.known: dict[str, str] = {}
        self._lookups: dict[str, _Lookup] = {}

    async def refresh(self, name: str, host: str, port: int) -> None:
        """Resolve `host` if it has changed or the last result is old. Waits at most `WAIT_S`."""
        if is_address(host):
            self.known[name] = join_host_port(host, port)
            return
        now_s, last = asyncio.get_running_loop().time(), self._lookups.get(name)
        is_due = last is None or last.target != (host, port) or last.expires_s <= now_s
        if is_due and (last is None or last.task.done()):
            task = asyncio.create_task(self._resolve(name, host, port))
            self._lookups[name] = _Lookup((host, port), now_s + REFRESH_S, task)
            await asyncio.wait([task], timeout=WAIT_S)

    async def _resolve(self, name: str, host: str, port: int) -> None:
        try:
            found = await asyncio.get_running_loop().getaddrinfo(host, port)
        except (OSError, UnicodeError) as exc:
            _log.warning("cannot resolve an address", name=name, host=host, error=str(exc))
            return
        # The lowest address keeps the choice stable.
        _, ip = min((family, str(address[0])) for family, *_, address in found)
        self.known[name] = join_host_port(ip, port)
