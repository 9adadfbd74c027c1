"""The payloads that a region stores instead of the federation.

A payload is a file in `unclaimed/` or `claimed/`, named `PROJECT.DIGEST`. Its modification time is
its last use. Its files are in the region's blob store (`serverlib.blobs.client_uploads`).

A payload is claimed when it is assigned here, or when the federation reports that a task uses it.
An unclaimed one expires after a day. One that was handed over to this region also has an empty
file in `taken/`.
"""

import asyncio
import hashlib
import os
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from pathlib import Path

from intertie.base import lookup
from intertie.base.interfaces import Clock, StoreUnavailableError
from intertie.errors import FieldViolation, IntertieError, Reason, error
from intertie.identity.files import make_private_directory, write_private
from intertie.model.inputs import uploaded_digests
from intertie.model.partners import OWN_FEDERATION, federation_of
from intertie.model.spec import PayloadRef, TaskSpec
from intertie.wire.payloads import decode_payload
from regional.config import Config
from serverlib.blobs.client_uploads import ClientUploads
from serverlib.blobs.root import is_digest
from serverlib.config import UPLOAD_TIMEOUT_MS

MAX_CACHED = 32
RENEW_AFTER_MS = 3_600_000
_CHECK_BATCH = 1_000


@dataclass(slots=True)
class _Stored:
    """A payload file."""

    is_claimed: bool
    used_ms: int


class PayloadStore:
    """Stores payloads, and decides when they and their files expire.

    Args:
        config: The state directory and retention periods.
        uploads: Keeps the files of payloads, and counts them against the project's limit.
        clock: The time source.
        check_claims: Asks the named federation which of some payloads its tasks use.
    """

    def __init__(
        self,
        config: Config,
        uploads: ClientUploads,
        clock: Clock,
        check_claims: Callable[[str, Sequence[str]], Awaitable[Collection[str]]],
    ) -> None:
        self._config = config
        self._directory = config.state_dir / "payloads"
        self._uploads = uploads
        self._clock = clock
        self._check_claims = check_claims
        self._stored: dict[tuple[str, str], _Stored] = {}
        self._cache: OrderedDict[tuple[str, str], tuple[TaskSpec, frozenset[str]]] = OrderedDict()
        self._lock = asyncio.Lock()

    async def load(self) -> None:
        """Read the stored payloads."""
        make_private_directory(self._directory)
        make_private_directory(self._directory / "taken")
        for state in ("unclaimed", "claimed"):
            make_private_directory(self._directory / state)
            for path in (self._directory / state).glob("[!.]*"):
                project, _, sha256 = path.name.rpartition(".")
                stored = _Stored(state == "claimed", path.stat().st_mtime_ns // 1_000_000)
                self._stored[project, sha256] = stored

    async def store(self, project: str, data: bytes) -> None:
        """Durably store a valid payload. Raises INVALID_FIELD if a file was not uploaded here."""
        if missing := await self._uploads.keep(project, [decode_payload(data)], UPLOAD_TIMEOUT_MS):
            problem = f"project {project} has not uploaded {min(missing)} to {self._config.region}"
            raise error(
                Reason.INVALID_FIELD,
                f"run.files: {problem}.",
                fields=[FieldViolation("run.files", problem)],
                metadata={"sha256": min(missing)},
                remedy="Give the file's path instead of its digest, so that it is uploaded. "
                "Other clients than the SDK call BlobService.UploadBlob at this gateway first.",
            )
        sha256 = hashlib.sha256(data).hexdigest()
        await self._count(project, sha256, len(data))
        async with self._lock:
            if (project, sha256) not in self._stored:
                await _in_thread(write_private, self._path(project, sha256, "unclaimed"), data)
                self._stored[project, sha256] = _Stored(False, self._clock.now().utc_ms)

    async def _count(self, project: str, sha256: str, size: int) -> None:
        await self._uploads.admit(project, size)
        # The file is not a blob, so that backups have it. This reference only counts its size.
        counted = self._uploads.reference(project, sha256, UPLOAD_TIMEOUT_MS)
        await self._uploads.space.references.add(counted, {sha256: size})

    async def get(self, project: str, sha256: str) -> tuple[TaskSpec, frozenset[str]] | None:
        """Return a payload and the digests of its files, or None if it is not stored here."""
        key = (project, sha256)
        if key not in self._cache:
            data = await self.read(project, sha256)
            if data is None:
                return None
            spec = decode_payload(data)
            self._cache[key] = spec, frozenset(uploaded_digests(spec))
            if len(self._cache) > MAX_CACHED:
                self._cache.popitem(last=False)
        return self._cache[key]

    async def read(self, project: str, sha256: str) -> bytes | None:
        """Return the bytes of a payload, or None if it is not stored here."""
        async with self._lock:
            if (project, sha256) not in self._stored:
                return None
            return await asyncio.to_thread(self._path(project, sha256).read_bytes)

    async def claim(self, project: str, sha256: str, data: bytes | None = None) -> None:
        """Keep a payload for a task. `data` is its verified content if another region sent it."""
        assert is_digest(sha256), "the digest becomes a file name"
        if federation_of(project) and data and (project, sha256) not in self._stored:
            await self._count(project, sha256, len(data))  # Its assignments must not fill the disk.
        now_ms, claimed = self._clock.now().utc_ms, self._path(project, sha256, "claimed")
        async with self._lock:
            stored = self._stored.get((project, sha256))
            if stored is None and data is not None:
                await _in_thread(write_private, claimed, data)
            elif stored is None or (stored.is_claimed and now_ms < stored.used_ms + RENEW_AFTER_MS):
                return
            else:
                await _in_thread(_renew, self._path(project, sha256), claimed, now_ms)
            self._stored[project, sha256] = _Stored(True, now_ms)
        if found := await self.get(project, sha256):
            await self._uploads.keep(project, [found[0]], self._config.blob.retention)

    async def take_over(self, project: str, sha256: str, data: bytes) -> None:
        """Like `claim`, for a payload of which this region may keep the last copy."""
        await self.claim(project, sha256, data)
        await _in_thread(write_private, self._path(project, sha256, "taken"), b"")

    def is_original(self, project: str, ref: PayloadRef) -> bool:
        """Return whether the federation relies on this region for a payload."""
        # Clients upload only at the gateway, which serves no partner.
        was_uploaded = not federation_of(project) and self._config.region in ref.regions
        return was_uploaded or lookup.exists(self._path(project, ref.sha256, "taken"))

    async def delete(self, project: str, sha256: str) -> None:
        """Delete a payload, and its files that no other payload uses."""
        found = await self.get(project, sha256)
        unused = set(found[1] if found else ())
        for other in [key for key in self._stored if key[0] == project and key[1] != sha256]:
            if unused and (found := await self.get(*other)):
                unused -= found[1]
        await self._uploads.release(project, [sha256, *unused])
        await self._unlink(project, sha256)

    async def delete_partner(self, partner: str) -> None:
        """Delete the payloads of a partner. The caller deletes their files."""
        for key in self._keys_of(partner):
            await self._unlink(*key)

    async def expire(self, federation: str = OWN_FEDERATION) -> int:
        """Renew the payloads that a federation's tasks use, and delete the expired ones.

        Returns:
            The number of deleted payloads.

        Raises:
            IntertieError: The own federation is unreachable, and a task may be waiting. A partner
                that does not answer renews nothing.
        """
        try:
            await self._refresh_claims(federation)
        except IntertieError:
            if federation == OWN_FEDERATION:
                raise
        now_ms, count = self._clock.now().utc_ms, 0
        for (project, sha256), stored in list(self._stored.items()):
            if federation_of(project) != federation:
                continue
            keep_ms = self._config.retention.runs if stored.is_claimed else UPLOAD_TIMEOUT_MS
            if stored.used_ms + keep_ms < now_ms:
                await self._unlink(project, sha256)
                count += 1
        return count

    def _keys_of(self, federation: str) -> list[tuple[str, str]]:
        return [key for key in self._stored if federation_of(key[0]) == federation]

    async def _refresh_claims(self, federation: str) -> None:
        keys = self._keys_of(federation)
        for start in range(0, len(keys), _CHECK_BATCH):
            batch = keys[start : start + _CHECK_BATCH]
            claimed = set(await self._check_claims(federation, [sha256 for _, sha256 in batch]))
            for key in batch:
                if key[1] in claimed:
                    await self.claim(*key)

    async def _unlink(self, project: str, sha256: str) -> None:
        async with self._lock:
            if (project, sha256) in self._stored:
                await _in_thread(self._path(project, sha256).unlink)
                self._path(project, sha256, "taken").unlink(missing_ok=True)
                del self._stored[project, sha256]
                self._cache.pop((project, sha256), None)

    def _path(self, project: str, sha256: str, state: str = "") -> Path:
        state = state or ("claimed" if self._stored[project, sha256].is_claimed else "unclaimed")
        return self._directory / state / f"{project}.{sha256}"


def _renew(path: Path, claimed: Path, now_ms: int) -> None:
    os.utime(path, ns=(now_ms * 1_000_000,) * 2)
    path.replace(claimed)


async def _in_thread(call: Callable[..., object], *arguments: object) -> None:
    try:
        await asyncio.to_thread(call, *arguments)
    except OSError as exc:
        raise StoreUnavailableError(f"payload store: {exc}") from exc
