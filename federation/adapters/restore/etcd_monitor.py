"""Keep the store's high-water mark in etcd, and report the state of etcd to the core.

A store that is behind the mark was restored from a backup. The mark lets the leader detect this at
startup, before any region connects. An etcd outage blocks only the rescheduling that the circuit
breaker holds back.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from federation.domain.events import EtcdObserved
from federation.domain.restore.generation import is_authentic
from intertie.enrollment.ledger import Ledger
from intertie.errors import InfrastructureError
from intertie.etcd.claims import swap
from intertie.etcd.client import EtcdClient
from intertie.etcd.port import Entry, Membership
from intertie.model.federation_session import HighWater
from intertie.runtime.background import cancel_and_wait
from intertie.store.codec import decoder, encode
from intertie.telemetry.logs import logger

KEY = "federation/high_water"
EVERY_S = 2.0
FIRST_S = 2.0
"""How long startup waits for the first poll."""

_decode = decoder(HighWater)
_log = logger(__name__)


class EtcdEvidence:
    """Polls etcd for the high-water mark and this replica's session, and saves newer marks."""

    def __init__(self, replica: str) -> None:
        self._session = f"replicas/{replica}/session"
        self._key = b""
        self._tell: Callable[[object], None] = lambda _: None
        self._newest: HighWater | None = None
        self._seen: EtcdObserved | None = None
        self._had_session = False
        self._asked = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    async def start(self, ledger: Ledger, key: bytes, tell: Callable[[object], None]) -> None:
        """Start polling if the ledger is in etcd, and wait briefly for the first result.

        Args:
            ledger: The enrollment ledger. The caller closes it.
            key: The key that authenticates marks.
            on_change: Receives each new observation as an event for the core.
        """
        self._key, self._tell = key, tell
        if not isinstance(ledger, EtcdClient):
            return
        self._task = asyncio.create_task(self._run(ledger), name="etcd monitor")
        with suppress(TimeoutError):
            async with asyncio.timeout(FIRST_S):
                await self._asked.wait()

    async def stop(self) -> None:
        """Stop polling. Idempotent."""
        self._asked.set()
        await cancel_and_wait(self._task)
        self._task = None

    def keep(self, mark: HighWater) -> None:
        """Record a committed mark, which the next poll writes to etcd."""
        self._newest = mark

    def tell_again(self) -> None:
        """Resend the last observation, for a core that was reloaded."""
        if self._seen is not None:
            self._tell(self._seen)

    async def _run(self, etcd: Membership) -> None:
        while True:
            seen = await self._look(etcd)
            if seen != self._seen:
                self._seen = seen
                self._tell(seen)
            self._asked.set()
            await asyncio.sleep(EVERY_S)

    async def _look(self, etcd: Membership) -> EtcdObserved:
        """Read the mark and the session, and save the newest mark."""
        try:
            entry = await etcd.get(KEY)
            kept = mark_of(entry)
            await self._keep(etcd, entry, kept)
            has_session = await etcd.get(self._session) is not None
        except InfrastructureError as fault:
            if self._seen is None or self._seen.is_reachable:
                _log.warning("etcd is unreachable", fault=str(fault))
            return EtcdObserved(is_reachable=False)
        self._had_session = self._had_session or has_session
        return EtcdObserved(has_session=has_session or not self._had_session, mark=kept)

    async def _keep(self, etcd: Membership, entry: Entry | None, kept: HighWater | None) -> None:
        """Write the newest mark, unless etcd holds an authentic mark that is ahead of it."""
        newest = self._newest
        if newest is None or newest == kept:
            return
        if kept is None or newest.is_newer_than(kept) or not is_authentic(kept, self._key):
            with suppress(LookupError):  # The key was deleted. The next poll writes it.
                await swap(etcd, KEY, encode(newest), seen=entry)


def mark_of(entry: Entry | None) -> HighWater | None:
    """Decode the entry stored under `KEY`."""
    return _decode(entry.value) if entry is not None else None
