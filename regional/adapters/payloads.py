"""The payloads that a region stores instead of the federation, and who uploaded their files.

A payload is a file in `unclaimed/` or `claimed/`, named `PROJECT.DIGEST`. Its modification time is
its last use. Its files are in the region's blob store. A project may reference only blobs that it
has uploaded, because a digest alone proves nothing.

A payload is claimed when it is assigned here, or when the federation reports that a task uses it.
Everything unclaimed counts against a limit per project and expires.
"""

import asyncio
import hashlib
import os
from collections import OrderedDict, defaultdict
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from pathlib import Path

from intertie.base.interfaces import Clock, StoreUnavailableError
from intertie.errors import Reason, error, invalid
from intertie.identity.files import make_private_directory, write_private
from intertie.model.inputs import uploaded_digests
from intertie.model.spec import TaskSpec
from intertie.model.units import format_bytes
from intertie.wire.payloads import decode_payload
from regional.config import Config
from serverlib.blobs.root import is_digest
from serverlib.blobs.store import BlobStore, check_digests
from serverlib.config import UPLOAD_TIMEOUT_MS

MIN_COST = 4_096
"""Bytes that each upload counts at least, so that the limit also bounds their number."""
MAX_CACHED = 32
RENEW_AFTER_MS = 3_600_000
RECHECK_MS = 1_000
"""Minimum time between the checks for claims that a project at its limit can cause."""
_CHECK_BATCH = 1_000


@dataclass(slots=True)
class _Upload:
    """A blob or payload of one project. `cost` is its `size` until it is claimed, then 0."""

    cost: int
    expires_ms: int
    is_complete: bool = False
    size: int = 0


@dataclass(slots=True)
class _Stored:
    """A payload file."""

    is_claimed: bool
    used_ms: int


class PayloadStore:
    """Stores payloads, and decides when they and their files expire.

    Args:
        config: The state directory, retention periods and limit.
        blobs: The region's blob store.
        clock: The time source.
        check_claims: Asks the federation which payloads tasks use.
    """

    def __init__(
        self,
        config: Config,
        blobs: BlobStore,
        clock: Clock,
        check_claims: Callable[[Sequence[str]], Awaitable[Collection[str]]],
    ) -> None:
        self._config = config
        self._directory = config.state_dir / "payloads"
        self._blobs = blobs
        self._clock = clock
        self._check_claims = check_claims
        self._stored: dict[tuple[str, str], _Stored] = {}
        self._uploads: defaultdict[str, dict[str, _Upload]] = defaultdict(dict)
        self._unclaimed_bytes: defaultdict[str, int] = defaultdict(int)
        self._stored_bytes: defaultdict[str, int] = defaultdict(int)
        self._cache: OrderedDict[tuple[str, str], tuple[TaskSpec, frozenset[str]]] = OrderedDict()
        self._lock = asyncio.Lock()
        self._checked_ms = 0

    async def load(self) -> None:
        """Read the stored payloads. Blobs that none of them references must be uploaded again."""
        make_private_directory(self._directory)
        for state in ("unclaimed", "claimed"):
            make_private_directory(self._directory / state)
            for path in (self._directory / state).glob("[!.]*"):
                project, _, sha256 = path.name.rpartition(".")
                stored = _Stored(state == "claimed", path.stat().st_mtime_ns // 1_000_000)
                self._stored[project, sha256] = stored
        for (project, sha256), stored in self._stored.items():
            if self._files_expire_ms(stored) > self._clock.now().utc_ms:
                await self._keep_files(project, sha256)

    def has_file(self, sha256: str) -> bool:
        """Return whether a blob belongs to a payload or an upload that has not expired."""
        return any(sha256 in uploads for uploads in self._uploads.values())

    # --- uploads ---------------------------------------------------------------------------------

    async def reserve(self, project: str, sha256: str, size: int) -> None:
        """Count an upload against the project's limit. Raises QUOTA_EXCEEDED."""
        check_digests([sha256])
        cost, limit = max(size, MIN_COST), self._config.gateway.max_unclaimed
        known = self._uploads[project].get(sha256)
        if known is not None and (known.is_complete or known.cost >= cost):
            return
        if self._unclaimed_bytes[project] + cost > limit:
            if self._clock.now().utc_ms > self._checked_ms + RECHECK_MS:
                await self._refresh_claims(project)
            if (used := self._unclaimed_bytes[project]) + cost > limit:
                raise error(
                    Reason.QUOTA_EXCEEDED,
                    f"Project {project} has uploaded {format_bytes(used)} to {self._config.region} "
                    f"that no task uses; {format_bytes(cost)} more would exceed the limit of "
                    f"{format_bytes(limit)}.",
                    remedy="Wait until they expire, or ask the operator to raise "
                    "`gateway.max_unclaimed`.",
                )
        if (used := self._stored_bytes[project]) + cost > self._config.gateway.max_stored:
            raise error(
                Reason.QUOTA_EXCEEDED,
                f"Project {project} stores {format_bytes(used)} at {self._config.region}; the "
                f"limit is {format_bytes(self._config.gateway.max_stored)}.",
                remedy="Delete old tasks, or ask the operator to raise `gateway.max_stored`.",
            )
        self._set(project, sha256, _Upload(cost, self._upload_deadline_ms(), size=cost))

    def check_pending(self, project: str, size: int, pending: int) -> None:
        """Raise QUOTA_EXCEEDED unless `size` bytes fit beside `pending` bytes of other uploads.

        `reserve` counts each digest once and only in memory, but every attempt takes space.
        """
        if pending + size > (limit := self._config.gateway.max_unclaimed):
            raise error(
                Reason.QUOTA_EXCEEDED,
                f"Project {project} has {format_bytes(pending)} of unfinished or failed uploads at "
                f"{self._config.region}; {format_bytes(size)} more would exceed the limit of "
                f"{format_bytes(limit)}.",
                remedy="Wait until they expire, or ask the operator to raise "
                "`gateway.max_unclaimed`.",
            )

    def record_upload(self, project: str, sha256: str) -> None:
        """Record that a project has uploaded a whole blob."""
        if (upload := self._uploads[project].get(sha256)) is not None:
            upload.is_complete = True
            upload.expires_ms = max(upload.expires_ms, self._upload_deadline_ms())

    async def uploaded(self, project: str, digests: Sequence[str]) -> set[str]:
        """Return the digests that a project may reference, and postpone their expiry."""
        uploads = self._uploads[project]
        found = {sha256 for sha256 in digests if sha256 in uploads and uploads[sha256].is_complete}
        for sha256 in found:
            self.record_upload(project, sha256)
        return found

    # --- payloads --------------------------------------------------------------------------------

    async def store(self, project: str, data: bytes) -> None:
        """Durably store a valid payload. Raises INVALID_FIELD if a file was not uploaded here."""
        needed = uploaded_digests(decode_payload(data))
        stats = await self._blobs.stat(list(await self.uploaded(project, list(needed))))
        if missing := needed - {stat.sha256 for stat in stats if stat.exists}:
            raise invalid(
                "run.files",
                f"project {project} has not uploaded {min(missing)} to {self._config.region}",
                remedy="Give the file's path instead of its digest, so that it is uploaded. "
                "Other clients than the SDK call BlobService.UploadBlob at this gateway first.",
            )
        sha256 = hashlib.sha256(data).hexdigest()
        await self.reserve(project, sha256, len(data))
        async with self._lock:
            if (project, sha256) not in self._stored:
                await _in_thread(write_private, self._path(project, sha256, "unclaimed"), data)
                self._stored[project, sha256] = _Stored(False, self._clock.now().utc_ms)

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
        await self._keep_files(project, sha256)

    async def delete(self, project: str, sha256: str) -> set[str]:
        """Delete a payload. Return its files that no other payload uses, for deletion."""
        found = await self.get(project, sha256)
        await self._unlink(project, sha256)
        unused = set(found[1] if found else ())
        for other in [key for key in self._stored if key[0] == project and unused]:
            unused -= found[1] if (found := await self.get(*other)) else set()
        for digest in (sha256, *unused):
            self._set(project, digest, None)
        return {digest for digest in unused if not self.has_file(digest)}

    # --- expiry ----------------------------------------------------------------------------------

    async def expire(self) -> list[str]:
        """Delete expired payloads, and return the uploads that no task has claimed in time.

        Nothing expires while the federation is unreachable, because a task may be waiting.
        """
        await self._refresh_claims()
        now_ms, config = self._clock.now().utc_ms, self._config
        for (project, sha256), stored in list(self._stored.items()):
            keep_ms = config.retention.runs if stored.is_claimed else UPLOAD_TIMEOUT_MS
            if stored.used_ms + keep_ms < now_ms:
                await self._unlink(project, sha256)
        abandoned = []
        for project, uploads in self._uploads.items():
            for sha256, upload in list(uploads.items()):
                if upload.expires_ms < now_ms:
                    self._set(project, sha256, None)
                    abandoned += [sha256] if upload.cost else []
        return abandoned

    async def _refresh_claims(self, project: str = "") -> None:
        self._checked_ms = self._clock.now().utc_ms
        keys = [key for key in self._stored if project in ("", key[0])]
        for start in range(0, len(keys), _CHECK_BATCH):
            batch = keys[start : start + _CHECK_BATCH]
            claimed = set(await self._check_claims([sha256 for _, sha256 in batch]))
            for key in batch:
                if key[1] in claimed:
                    await self.claim(*key)

    async def _keep_files(self, project: str, sha256: str) -> None:
        """Keep the files of a payload as long as its state requires."""
        found, stored = await self.get(project, sha256), self._stored.get((project, sha256))
        if found is None or stored is None:
            return
        digests = [sha256, *found[1]]
        for stat in await self._blobs.stat(digests):
            size = max(stat.size, MIN_COST)
            old = self._uploads[project].get(stat.sha256) or _Upload(size, 0)
            cost = 0 if stored.is_claimed else min(size, old.cost)
            expires_ms = max(old.expires_ms, self._files_expire_ms(stored))
            upload = _Upload(cost, expires_ms, is_complete=True, size=max(size, old.size))
            self._set(project, stat.sha256, upload)

    def _files_expire_ms(self, stored: _Stored) -> int:
        blob = self._config.blob
        return stored.used_ms + (blob.retention if stored.is_claimed else UPLOAD_TIMEOUT_MS)

    def _upload_deadline_ms(self) -> int:
        return self._clock.now().utc_ms + UPLOAD_TIMEOUT_MS

    def _set(self, project: str, sha256: str, upload: _Upload | None) -> None:
        old = self._uploads[project].pop(sha256, None)
        self._unclaimed_bytes[project] += (upload.cost if upload else 0) - (old.cost if old else 0)
        self._stored_bytes[project] += (upload.size if upload else 0) - (old.size if old else 0)
        if upload is not None:
            self._uploads[project][sha256] = upload

    async def _unlink(self, project: str, sha256: str) -> None:
        async with self._lock:
            if (project, sha256) in self._stored:
                await _in_thread(self._path(project, sha256).unlink)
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
