"""The stored ban list: `bans/id/<SPIFFE ID>` and `bans/serial/<hex>` in the ledger.

A new ban takes effect in this process immediately. With etcd, other replicas get it through
`ban_watcher`.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from intertie.base.codec import decoder, encode
from intertie.errors import IntertieError
from intertie.identity.serials import is_banned
from serverlib.enrollment.ledger import EnrollmentLedger
from serverlib.etcd.interface import WriteKey
from serverlib.identity.bans import Bans

PREFIX = "bans/"
ID, SERIAL = "bans/id/", "bans/serial/"


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredBan:
    """A ban. Exactly one of `subject` and `serial` is set."""

    subject: str = ""
    serial: str = ""
    reason: str = ""
    banned_by: str = ""
    at_ms: int = 0


_ban = decoder(StoredBan)


class BanStore:
    """Stores bans in `ledger` and applies them to this process's in-memory `bans`."""

    def __init__(self, ledger: EnrollmentLedger, bans: Bans) -> None:
        self._ledger = ledger
        self._bans = bans

    async def add(self, ban: StoredBan) -> StoredBan:
        """Store a ban and apply it. If it already exists, return the existing ban."""
        assert bool(ban.subject) != bool(ban.serial), "a ban needs either an ID or a serial"
        key = ID + ban.subject if ban.subject else SERIAL + ban.serial
        existing = await self._ledger.get(key)
        if existing is None:
            await self._ledger.txn((), (WriteKey(key, encode(ban)),), repeatable=True)
        self._bans.ban(
            ids=[ban.subject] if ban.subject else [], serials=[ban.serial] if ban.serial else []
        )
        return _decode_or(existing.value, ban) if existing is not None else ban

    async def load(self) -> None:
        """Apply all stored bans. Use this when there is no `BanWatcher`."""
        keys = [entry.key for entry in (await self._ledger.list(PREFIX)).entries]
        self._bans.ban(
            ids=[key.removeprefix(ID) for key in keys if key.startswith(ID)],
            serials=[key.removeprefix(SERIAL) for key in keys if key.startswith(SERIAL)],
        )

    async def all(self) -> Sequence[StoredBan]:
        """Return all bans, newest first."""
        listing = await self._ledger.list(PREFIX)
        bans = [_decode_or(entry.value, _ban_from_key(entry.key)) for entry in listing.entries]
        return sorted(bans, key=lambda ban: ban.at_ms, reverse=True)

    @property
    def ids(self) -> frozenset[str]:
        """The banned SPIFFE IDs."""
        return self._bans.ids

    def covers(self, subject: str, serial: str) -> bool:
        """Return whether the ID or the serial is in the in-memory ban list."""
        return subject in self._bans.ids or is_banned(serial, self._bans.serials)


def _ban_from_key(key: str) -> StoredBan:
    if key.startswith(SERIAL):
        return StoredBan(serial=key.removeprefix(SERIAL))
    return StoredBan(subject=key.removeprefix(ID))


def _decode_or(value: bytes, ban: StoredBan) -> StoredBan:
    """Decode a stored ban. Fall back to `ban` if the key was written by hand."""
    try:
        return _ban(value)
    except IntertieError:
        return ban
