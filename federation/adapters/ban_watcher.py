"""Watch the ban list in etcd, so that a ban takes effect in this process within a second.

Bans stay in effect during an etcd outage. If etcd is restored from an older backup, the watcher
writes the missing bans back.
"""

import asyncio
from contextlib import aclosing

from intertie.base.background import cancel_and_wait
from intertie.base.logs import logger
from intertie.errors import IntertieError
from serverlib.enrollment.bans import ID, PREFIX, SERIAL
from serverlib.etcd.interface import (
    Absent,
    KeyDeleted,
    KeyWritten,
    Membership,
    Resync,
    WatchEvent,
    WriteKey,
)
from serverlib.identity.bans import ETCD, Bans

_log = logger(__name__)


class BanWatcher:
    """Keeps `bans` in sync with etcd. It does not close the client."""

    def __init__(self, etcd: Membership, bans: Bans) -> None:
        self._etcd = etcd
        self._bans = bans
        self._banned: dict[str, bytes] = {}
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start watching in the background."""
        self._task = asyncio.create_task(self._watch(), name="ban list")

    async def stop(self) -> None:
        """Stop watching. Idempotent."""
        await cancel_and_wait(self._task)
        self._task = None

    async def _watch(self) -> None:
        async with aclosing(self._etcd.watch(PREFIX)) as changes:
            async for change in changes:
                if isinstance(change, Resync) and change.is_older:
                    await self._restore_missing(change)
                self._apply(change)

    async def _restore_missing(self, change: Resync) -> None:
        """Write back the bans that a restored cluster lacks."""
        lost = self._banned.keys() - {entry.key for entry in change.entries}
        for key in sorted(lost):
            _log.warning("writing a missing ban back to restored etcd", key=key)
            write = WriteKey(key, self._banned[key])
            try:
                await self._etcd.txn((Absent(key),), (write,), repeatable=True)
            # the ban still applies here; another replica may succeed
            except IntertieError as exc:
                _log.warning("failed to write the ban back", key=key, error=str(exc))

    def _apply(self, change: WatchEvent) -> None:
        match change:
            case Resync(entries=entries, is_older=is_older):
                known = self._banned if is_older else {}
                self._banned = {**known, **{entry.key: entry.value for entry in entries}}
            case KeyWritten(entry=entry):
                self._banned[entry.key] = entry.value
            case KeyDeleted(key=key):
                self._banned.pop(key, None)
        self._bans.replace(
            serials=[k.removeprefix(SERIAL) for k in self._banned if k.startswith(SERIAL)],
            ids=[k.removeprefix(ID) for k in self._banned if k.startswith(ID)],
            source=ETCD,
        )
