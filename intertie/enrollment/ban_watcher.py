"""Follows the ban list in etcd: what is banned there is banned here within a second.

Loss of etcd changes nothing: what was banned stays banned. Nor does an old copy that is restored
over it: whoever followed the list writes back what the copy lacks.
"""

import asyncio
from contextlib import aclosing

from intertie.enrollment.bans import ID, PREFIX, SERIAL
from intertie.errors import IntertieError
from intertie.etcd.port import (
    Absent,
    Delete,
    Membership,
    Put,
    Resync,
    WatchEvent,
    Write,
)
from intertie.pki.bans import ETCD, Bans
from intertie.telemetry.logs import logger

_log = logger(__name__)


class BanWatcher:
    """See the module's text.

    Args:
        etcd: the cluster; not closed here.
        bans: kept as etcd says.
    """

    def __init__(self, etcd: Membership, bans: Bans) -> None:
        self._etcd = etcd
        self._bans = bans
        self._banned: dict[str, bytes] = {}
        self._watching: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Begin, in the background."""
        self._watching = asyncio.create_task(self._watch(), name="ban list")

    async def stop(self) -> None:
        """Follow no longer; idempotent."""
        if self._watching is not None:
            self._watching.cancel()
            await asyncio.gather(self._watching, return_exceptions=True)
            self._watching = None

    async def _watch(self) -> None:
        async with aclosing(self._etcd.watch(PREFIX)) as changes:
            async for change in changes:
                if isinstance(change, Resync) and change.is_older:
                    await self._put_back(change)
                self._apply(change)

    async def _put_back(self, change: Resync) -> None:
        """Write what a restored copy lacks; the watch tells of it like of any other ban."""
        lost = self._banned.keys() - {entry.key for entry in change.entries}
        for key in sorted(lost):
            _log.warning("ban put back into a restored etcd", key=key)
            write = Write(key, self._banned[key])
            try:
                await self._etcd.txn((Absent(key),), (write,), repeatable=True)
            except IntertieError as fault:  # it holds here; another follower may have more luck
                _log.warning("ban not put back", key=key, fault=str(fault))

    def _apply(self, change: WatchEvent) -> None:
        match change:
            case Resync(entries=entries, is_older=is_older):
                known = self._banned if is_older else {}
                self._banned = {**known, **{entry.key: entry.value for entry in entries}}
            case Put(entry=entry):
                self._banned[entry.key] = entry.value
            case Delete(key=key):
                self._banned.pop(key, None)
        self._bans.replace(
            serials=[k.removeprefix(SERIAL) for k in self._banned if k.startswith(SERIAL)],
            ids=[k.removeprefix(ID) for k in self._banned if k.startswith(ID)],
            side=ETCD,
        )
