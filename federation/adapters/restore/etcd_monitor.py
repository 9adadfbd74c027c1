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
from intertie.base.background import cancel_and_wait
from intertie.base.codec import decoder, encode
from intertie.base.logs import logger
from intertie.errors import InfrastructureError
from serverlib.enrollment.ledger import EnrollmentLedger
from serverlib.etcd.claims import swap
from serverlib.etcd.client import EtcdClient
from serverlib.etcd.interface import KeyEntry, Membership
from serverlib.model.federation_session import HighWater

KEY = "federation/high_water"
POLL_INTERVAL_S = 2.0
FIRST_POLL_TIMEOUT_S = 2.0
"""How long startup waits for the first poll."""

_decode = decoder(HighWater)
_log = logger(__name__)


class EtcdMonitor:
    """Polls etcd for the high-water mark and this replica's session, and saves newer marks."""

    def __init__(self, replica: str) -> None:
        self._session = f"replicas/{replica}/session"
        self._key = b""
        self._on_change: Callable[[object], None] = lambda _: None
        self._newest: HighWater | None = None
        self._seen: EtcdObserved | None = None
        self._had_session = False
        self._polled = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    async def start(
        self, ledger: EnrollmentLedger, key: bytes, on_change: Callable[[object], None]
    ) -> None:
        """Start polling if the ledger is in etcd, and wait briefly for the first result.

        Args:
            ledger: The enrollment ledger. The caller closes it.
            key: The key that authenticates marks.
            on_change: Receives each new observation as an event for the core.
        """
        self._key, self._on_change = key, on_change
        if not isinstance(ledger, EtcdClient):
            return
        self._task = asyncio.create_task(self._run(ledger), name="etcd monitor")
        with suppress(TimeoutError):
            async with asyncio.timeout(FIRST_POLL_TIMEOUT_S):
                await self._polled.wait()

    async def stop(self) -> None:
        """Stop polling. Idempotent."""
        self._polled.set()
        await cancel_and_wait(self._task)
        self._task = None

    def save_mark(self, mark: HighWater) -> None:
        """Record a committed mark, which the next poll writes to etcd."""
        self._newest = mark

    def resend(self) -> None:
        """Resend the last observation, for a core that was reloaded."""
        if self._seen is not None:
            self._on_change(self._seen)

    async def _run(self, etcd: Membership) -> None:
        while True:
            seen = await self._poll(etcd)
            if seen != self._seen:
                self._seen = seen
                self._on_change(seen)
            self._polled.set()
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _poll(self, etcd: Membership) -> EtcdObserved:
        """Read the mark and the session, and save the newest mark."""
        try:
            entry = await etcd.get(KEY)
            stored = decode_mark(entry)
            await self._write_mark(etcd, entry, stored)
            has_session = await etcd.get(self._session) is not None
        except InfrastructureError as exc:
            if self._seen is None or self._seen.is_reachable:
                _log.warning("etcd is unreachable", error=str(exc))
            return EtcdObserved(is_reachable=False)
        self._had_session = self._had_session or has_session
        return EtcdObserved(has_session=has_session or not self._had_session, mark=stored)

    async def _write_mark(
        self, etcd: Membership, entry: KeyEntry | None, stored: HighWater | None
    ) -> None:
        """Write the newest mark, unless etcd holds an authentic mark that is ahead of it."""
        newest = self._newest
        if newest is None or newest == stored:
            return
        if stored is None or newest.is_newer_than(stored) or not is_authentic(stored, self._key):
            with suppress(LookupError):  # The key was deleted. The next poll writes it.
                await swap(etcd, KEY, encode(newest), seen=entry)


def decode_mark(entry: KeyEntry | None) -> HighWater | None:
    """Decode the entry stored under `KEY`."""
    return _decode(entry.value) if entry is not None else None
