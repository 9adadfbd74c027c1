"""Find damaged and missing blobs before a task needs them, and list them until they are repaired.

The scrub reads every referenced blob slowly, as the deep scrub of Ceph does. It repairs nothing: a
damaged blob is quarantined and then counts as missing, so the next upload or pull replaces it.
"""

import asyncio
import sqlite3
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing
from functools import partial
from itertools import islice
from pathlib import Path

from intertie.base.codec import decoder, encode_body
from intertie.base.interfaces import Now, StoreUnavailableError
from intertie.base.logs import logger
from intertie.base.sqlite_errors import translate_errors
from intertie.base.timeouts import scaled
from intertie.base.values import Value, changed
from intertie.model.condition import Condition
from serverlib.blobs.references import BATCH, BLOB, SHARD, References, StorageClass, StoredBlob
from serverlib.blobs.store import BlobHealth, in_thread
from serverlib.model.store import Delete, Put
from serverlib.store.sweeper import Sweeper
from serverlib.telemetry.metrics import BLOBS_DAMAGED, BLOBS_FOUND_DAMAGED, SCRUB_ENDED
from serverlib.telemetry.registry import Sample

SCRUB, DAMAGED = "blob_scrub", "damaged_blob"
"""Row kinds."""
POLL_S = scaled(5.0)
SAVE_MS = 60_000
"""A restart repeats at most this much of a pass, and the blob that it was reading."""
_STATE = "state"
_OPEN_BYTES = 256 << 10
"""What opening a blob counts towards the rate, so that small blobs are read slowly too."""
_NEEDED = frozenset(StorageClass) - {StorageClass.CACHE}
_ALWAYS_STORED = _NEEDED - {StorageClass.TRANSFER, StorageClass.UPLOAD}
"""A lease gets a blob before its file appears, and a payload counts as an upload without one."""

_log = logger(__name__)


class ScrubState(Value, frozen=True, kw_only=True):
    """The stored progress.

    Attributes:
        after: The key of the last blob that the current pass has read, or "" between passes.
        ended_ms: When the last pass ended (UTC).
    """

    after: str = ""
    ended_ms: int = 0


_decode = decoder(ScrubState)
_decode_blob = decoder(StoredBlob)


def read_needed_blobs(snapshot: Path) -> dict[str, bool]:
    """Return the blobs that a server keeps, other than caches and transfers. Blocks.

    Args:
        snapshot: A copy of its database in SQLite.

    Returns:
        For each PROJECT/DIGEST, whether the lack of its file is known to be damage.
    """
    query = "SELECT key, body FROM rows WHERE shard = ? AND kind = ?"
    needed = {}
    with translate_errors(str(snapshot)), closing(sqlite3.connect(snapshot)) as database:
        damaged = dict(database.execute(query, (SHARD, DAMAGED)))
        for key, body in database.execute(query, (SHARD, BLOB)):
            classes = _decode_blob(body).counts.keys()
            if classes & _ALWAYS_STORED:
                needed[key] = True
            elif StorageClass.UPLOAD in classes:
                needed[key] = key in damaged
    return needed


def by_project(keys: Iterable[str]) -> dict[str, list[str]]:
    """Return the digests of some keys PROJECT/DIGEST, by project."""
    digests = defaultdict[str, list[str]](list)
    for key in keys:
        project, _, sha256 = key.partition("/")
        digests[project].append(sha256)
    return dict(digests)


class Scrubber:
    """The scrub of one store. Call `load` first. Methods raise StoreUnavailableError.

    Args:
        references: What the store should have.
        interval_ms: The pause between two passes.
        bytes_per_s: How fast a pass reads. With 0 there are none.

    Attributes:
        found: How many damaged or missing blobs this process has found.
        on_released: Each gets the PROJECT/DIGEST of a blob before it stops counting as damaged.
        sweepers: Its background jobs.
    """

    def __init__(self, references: References, interval_ms: int, bytes_per_s: int) -> None:
        self._references = references
        self._interval_ms = interval_ms
        self._bytes_per_s = bytes_per_s
        self._state = ScrubState()
        self._damaged: dict[str, None] = {}
        """The keys PROJECT/DIGEST, in the order of their next review."""
        self.found = 0
        self.on_released: list[Callable[[str], Awaitable[None]]] = []
        self.sweepers = (
            Sweeper("damaged blobs", self.scrub, POLL_S),
            Sweeper("quarantined blobs", self.review, POLL_S),
        )
        references.blobs.on_damaged.append(self._record)

    async def load(self) -> None:
        """Read the progress and the damaged blobs, after the references were loaded."""
        store = self._references.store
        if body := await store.get(SHARD, SCRUB, _STATE):
            self._state = _decode(body)
        elif not self._references.usage:  # A new store verifies its blobs as they arrive.
            self._state = ScrubState(ended_ms=self._references.clock.now().utc_ms)
        self._damaged = {row.key: None async for row in store.scan(SHARD, DAMAGED)}

    def damaged(self) -> dict[str, list[str]]:
        """Return the digests that were missing at their last review, by project."""
        return by_project(self._damaged)

    async def scrub(self) -> int:
        """Begin or continue a pass if one is due. Return the number of blobs found meanwhile."""
        references, found_before = self._references, self.found
        saved_ms = references.clock.now().utc_ms
        is_resting = 0 <= saved_ms - self._state.ended_ms < self._interval_ms
        if is_resting or not self._bytes_per_s:
            return 0
        async for row in references.store.scan(SHARD, BLOB, after=self._state.after):
            if references.may_collect(row.key.partition("/")[0]):
                await self._check(row.key)
            self._state = changed(self._state, after=row.key)
            if (now_ms := references.clock.now().utc_ms) >= saved_ms + SAVE_MS:
                await self._save(self._state)
                saved_ms = now_ms
        await self._save(ScrubState(ended_ms=references.clock.now().utc_ms))
        return self.found - found_before

    async def review(self) -> int:
        """Forget some blobs that are repaired or no longer needed. Return their number."""
        count = 0
        for key in list(islice(self._damaged, BATCH)):
            self._damaged[key] = self._damaged.pop(key)
            project, _, sha256 = key.partition("/")
            release = partial(self._release, project, sha256)
            count += await self._references.blobs.of(project).while_locked(sha256, release)
        return count

    def samples(self) -> list[Sample]:
        """Return the metrics."""
        return [
            (BLOBS_DAMAGED, (), len(self._damaged)),
            (BLOBS_FOUND_DAMAGED, (), self.found),
            (SCRUB_ENDED, (), self._state.ended_ms / 1000),
        ]

    async def conditions(self, id_: str, _: Now) -> list[Condition]:
        """Check for `intertie status` whether damaged blobs wait for their repair."""
        condition = Condition(
            subject=id_,
            name="stored data",
            need="no damaged blobs",
            have=f"{len(self._damaged)} damaged or missing",
            passed=not self._damaged,
            runbook="Stored data is damaged",
        )
        return [condition]

    async def _check(self, key: str) -> None:
        project, _, sha256 = key.partition("/")
        blobs = self._references.blobs.of(project)
        await self._pace(_OPEN_BYTES)
        try:
            health = await blobs.check(sha256, self._pace)
        except StoreUnavailableError as exc:
            # In an outage this raises too, and the pass waits. One unreadable blob must not end it.
            await blobs.stat([sha256])
            _log.warning("blob not scrubbed", project=project, sha256=sha256, error=str(exc))
            return
        if health is BlobHealth.MISSING and key not in self._damaged:
            async with blobs.lock(sha256):
                if await self._is_lacking(project, sha256, _ALWAYS_STORED):
                    await self._record(project, sha256)

    async def _is_lacking(
        self, project: str, sha256: str, classes: frozenset[StorageClass]
    ) -> bool:
        """The file is looked up first, because it is collected only after its last reference."""
        (stat,) = await self._references.blobs.of(project).stat([sha256])
        return not stat.exists and bool(
            await self._references.referenced_as(project, [sha256], classes)
        )

    async def _record(self, project: str, sha256: str) -> None:
        key = f"{project}/{sha256}"
        _log.error("a blob is damaged or missing", project=project, sha256=sha256)
        await self._references.commit([Put(DAMAGED, key, b"1")])
        self._damaged[key] = None
        self.found += 1

    async def _release(self, project: str, sha256: str) -> bool:
        if await self._is_lacking(project, sha256, _NEEDED):
            return False
        key = f"{project}/{sha256}"
        for notify in self.on_released:
            await notify(key)
        await in_thread(self._references.blobs.of(project).root.delete_quarantined, sha256)
        await self._references.commit([Delete(DAMAGED, key)])
        del self._damaged[key]
        return True

    async def _pace(self, size: int) -> None:
        await asyncio.sleep(size / self._bytes_per_s)

    async def _save(self, state: ScrubState) -> None:
        await self._references.commit([Put(SCRUB, _STATE, encode_body(state))])
        self._state = state
