"""What etcd knows that we cannot know alone: how far our store once was.

Every heartbeat it is asked for the newest mark that was kept of our store (see
`domain.recovery.generation`) and for our own session; a newer mark of ours is
kept there. So a store that was restored is noticed at its start, though no region has attached
since. Loss of etcd hinders nothing but what the guard holds back. Must not judge what it sees.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from federation.domain.events import EtcdSeen
from federation.domain.restore.generation import is_given
from intertie.enrollment.ledger import Ledger
from intertie.errors import InfrastructureError
from intertie.etcd.claims import swap
from intertie.etcd.client import EtcdClient
from intertie.etcd.port import Entry, Membership
from intertie.model.federation_session import HighWater
from intertie.store.codec import decoder, encode
from intertie.telemetry.logs import logger

KEY = "federation/high_water"
EVERY_S = 2.0
FIRST_S = 2.0
"""How long a start waits for the first answer."""

_decode = decoder(HighWater)
_log = logger(__name__)


class EtcdEvidence:
    """See the module's text. `replica`: whose session is ours."""

    def __init__(self, replica: str) -> None:
        self._session = f"replicas/{replica}/session"
        self._key = b""
        self._tell: Callable[[object], None] = lambda _: None
        self._newest: HighWater | None = None
        self._seen: EtcdSeen | None = None
        self._had_session = False
        self._asked = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    async def start(self, ledger: Ledger, key: bytes, tell: Callable[[object], None]) -> None:
        """Begin, if the ledger is in etcd; returns when that has answered, or did not soon.

        Args:
            ledger: of who joined; closed by whoever made it.
            key: authenticates our marks.
            tell: takes what is seen, for the core.
        """
        self._key, self._tell = key, tell
        if not isinstance(ledger, EtcdClient):
            return
        self._task = asyncio.create_task(self._run(ledger), name="evidence of etcd")
        with suppress(TimeoutError):
            async with asyncio.timeout(FIRST_S):
                await self._asked.wait()

    async def stop(self) -> None:
        """Ask no more; idempotent."""
        self._asked.set()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
            self._task = None

    def keep(self, mark: HighWater) -> None:
        """Our store is as far as this, durably."""
        self._newest = mark

    def tell_again(self) -> None:
        """A new core knows nothing of what was seen."""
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

    async def _look(self, etcd: Membership) -> EtcdSeen:
        """Ask for everything; keep our newest mark there."""
        try:
            entry = await etcd.get(KEY)
            kept = mark_of(entry)
            await self._keep(etcd, entry, kept)
            has_session = await etcd.get(self._session) is not None
        except InfrastructureError as fault:
            if self._seen is None or self._seen.answers:
                _log.warning("etcd gives no evidence", fault=str(fault))
            return EtcdSeen(answers=False)
        self._had_session = self._had_session or has_session
        return EtcdSeen(has_session=has_session or not self._had_session, mark=kept)

    async def _keep(self, etcd: Membership, entry: Entry | None, kept: HighWater | None) -> None:
        """Write our newest mark, but never over one of ours that is beyond it."""
        newest = self._newest
        if newest is None or newest == kept:
            return
        if kept is None or newest.is_newer_than(kept) or not is_given(kept, self._key):
            with suppress(LookupError):  # it vanished meanwhile: the next heartbeat writes it
                await swap(etcd, KEY, encode(newest), seen=entry)


def mark_of(entry: Entry | None) -> HighWater | None:
    """The mark that is kept under `KEY`."""
    return _decode(entry.value) if entry is not None else None
