"""Report to the federation which results and snapshots were dropped for space, or are damaged.

It then no longer counts on this region for them, and has them copied again. A damaged item counts
again when its files are back. Losses and repairs are stored first, so a report survives an outage
and a restart. A federation that was restored from a backup has forgotten the latest losses, so each
new generation gets them again.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Sequence

from intertie.api.federation.v1.task_service_pb2 import StoredRun
from intertie.base.codec import decoder, encode_body
from intertie.base.logs import logger
from intertie.model.partners import OWN_FEDERATION, federation_of, qualified_project
from regional.adapters.data_review import DAY_MS, CheckRuns
from regional.storage.task_data import (
    LAST_DISK,
    LOG,
    OF_RUN,
    OUTPUT_NAMES,
    RESULTS,
    SAVED,
    SNAPSHOT,
    task_of,
)
from serverlib.blobs.references import BATCH, SHARD, Reference, References, StorageClass
from serverlib.blobs.scrub import Scrubber, by_project
from serverlib.model.store import Delete, Put, Row

DROPPED = "dropped_reference"
"""The kind and the scope of the rows that wait for their report."""
REPORTED = "reported_reference"
"""The scope of those rows after their report."""
REPAIRED = "repaired_blob"
"""The kind of the rows for blobs that are no longer damaged, until their report."""
KEEP_REPORTED_MS = 30 * DAY_MS
"""The age of the oldest backup of the federation from which it learns of all drops again."""
REPEAT_MS = 600_000
"""Damage is reported again, because a newer snapshot may have come to include the blob."""
RETRY_MS = 30_000
"""After a failure. Each attempt reads all references of the damaged projects."""
_RESULTS = re.compile(rf"{RESULTS}(\d+)({'|'.join(OUTPUT_NAMES)}|{LOG}.+)")

_decode = decoder(Reference)
_log = logger(__name__)


class LossReports:
    """The outbox for one federation.

    `region` is also the project of native tasks, which no federation sees. `generation` returns the
    newest generation of the federation that the region has seen.
    """

    def __init__(
        self,
        region: str,
        references: References,
        scrubber: Scrubber,
        check_runs: CheckRuns,
        generation: Callable[[], int],
        federation: str = OWN_FEDERATION,
    ) -> None:
        self._federation = federation
        self._waiting_scope = qualified_project(DROPPED, federation)
        self._reported_scope = qualified_project(REPORTED, federation)
        self._region = region
        self._references = references
        self._scrubber = scrubber
        self._check_runs = check_runs
        self._generation = generation
        self._informed_generation: int | None = None
        self._dropping = asyncio.Lock()
        self._may_have_drops = True
        self._reported_found = 0
        self._has_new_repairs = False
        self._repeat_ms = 0
        scrubber.on_released.append(self._note_repair)

    async def drop(self, reference: Reference) -> bool:
        """Drop a reference for its space, unless it has changed. Return whether it went."""
        async with self._dropping:
            if reference.project != self._region and stored_items(reference, reference.trees):
                self._may_have_drops = True
                key = f"{self._references.clock.now().utc_ms}/{reference.key}"
                await self._references.commit(
                    [Put(DROPPED, key, encode_body(reference), self._waiting_scope, key)]
                )
            return await self._references.drop(reference, reference.__eq__)

    async def send(self) -> int:
        """Send what is due, and return its number. Raises IntertieError during an outage."""
        count = 0
        if (generation := self._generation()) != self._informed_generation:
            count += await self._repeat_drops()
            self._informed_generation = generation
        while self._may_have_drops:
            count += await self._send_drops()
        found, now_ms = self._scrubber.found, self._references.clock.now().utc_ms
        if found != self._reported_found or self._has_new_repairs or now_ms >= self._repeat_ms:
            self._reported_found = found
            self._has_new_repairs = False
            self._repeat_ms = now_ms + RETRY_MS
            damaged = []
            for project, digests in self._scrubber.damaged().items():
                if federation_of(project) != self._federation:
                    continue
                items = [item async for item in self._damaged_items(project, digests)]
                if project != self._region:
                    damaged += items
            count += await self._report(damaged)
            count += await self._send_repairs(damaged)
            self._repeat_ms = now_ms + REPEAT_MS
        return count

    async def erase(self) -> None:
        """Delete all rows, because the partner is gone."""
        references = self._references
        for scope in (self._waiting_scope, self._reported_scope):
            while rows := await references.store.list_rows(DROPPED, scope, limit=BATCH):
                await references.commit([Delete(DROPPED, row.key) for row in rows])
        for key in await self._repaired_keys():
            await references.commit([Delete(REPAIRED, key)])

    def _is_mine(self, blob_key: str) -> bool:
        return federation_of(blob_key.partition("/")[0]) == self._federation

    async def _repaired_keys(self) -> list[str]:
        rows = self._references.store.scan(SHARD, REPAIRED)
        return [row.key async for row in rows if self._is_mine(row.key)]

    async def _send_drops(self) -> int:
        async with self._dropping:
            rows = await self._references.store.list_rows(DROPPED, self._waiting_scope, limit=BATCH)
            self._may_have_drops = bool(rows)
        count = await self._report_drops(rows)
        if rows:
            oldest = str(self._references.clock.now().utc_ms - KEEP_REPORTED_MS)
            store = self._references.store
            expired = await store.list_rows(
                DROPPED, self._reported_scope, before=oldest, limit=BATCH
            )
            reported = [
                Put(DROPPED, row.key, row.body, self._reported_scope, row.key) for row in rows
            ]
            await self._references.commit([*reported, *(Delete(DROPPED, r.key) for r in expired)])
        return count

    async def _repeat_drops(self) -> int:
        store = self._references.store
        count = 0
        after = ""
        while rows := await store.list_rows(
            DROPPED, self._reported_scope, after=after, limit=BATCH
        ):
            count += await self._report_drops(rows)
            after = rows[-1].ord
        return count

    async def _report_drops(self, rows: Sequence[Row]) -> int:
        lost = []
        for dropped in (_decode(row.body) for row in rows):
            # It may have been copied again, or a later run may have the same snapshot.
            owned = await self._references.below(dropped.project, f"{dropped.owner}/")
            kept = {_identity(item) for each in owned for item in stored_items(each, each.trees)}
            lost += [
                item for item in stored_items(dropped, dropped.trees) if _identity(item) not in kept
            ]
        return await self._report(lost)

    async def _damaged_items(
        self, project: str, digests: Collection[str]
    ) -> AsyncIterator[StoredRun]:
        blobs = self._references.blobs.of(project)
        missing: set[str] = set()
        for sha256 in digests:
            async with blobs.lock(sha256):  # A blob is listed just before it is quarantined.
                missing.update(s.sha256 for s in await blobs.stat([sha256]) if not s.exists)
        async for reference, items in self._items_with(project, missing):
            _log.error("stored data is damaged", project=project, what=reference.path)
            for item in items:
                item.is_damaged = True
                yield item

    async def _note_repair(self, key: str) -> None:
        if self._is_mine(key) and not key.startswith(f"{self._region}/"):
            await self._references.commit([Put(REPAIRED, key, b"1")])
            self._has_new_repairs = True

    async def _send_repairs(self, damaged: Iterable[StoredRun]) -> int:
        """Report the items that have got a blob back, unless they still lack another."""
        keys = await self._repaired_keys()
        skipped = {(item.task, _identity(item)) for item in damaged}
        repaired = []
        for project, digests in by_project(keys).items():
            async for _, items in self._items_with(project, set(digests)):
                repaired += [item for item in items if (item.task, _identity(item)) not in skipped]
        for item in repaired:
            item.repaired_item = item.lost_item
            item.lost_item = ""
        count = await self._report(repaired)
        for start in range(0, len(keys), BATCH):
            await self._references.commit(
                [Delete(REPAIRED, k) for k in keys[start : start + BATCH]]
            )
        return count

    async def _items_with(
        self, project: str, digests: set[str]
    ) -> AsyncIterator[tuple[Reference, list[StoredRun]]]:
        """Yield each reference that has any of some blobs, and its items that have them."""
        references, blobs = self._references, self._references.blobs.of(project)
        for reference in await references.below(project, "") if digests else ():
            if len(digests) <= BATCH:
                found = await references.referenced_by([reference], digests)
            else:
                found = digests.intersection(await references.blobs_of(reference))
            if not found:
                continue
            groups = []
            for group in reference.trees:
                listed = set(group).union(*[await blobs.tree(tree) for tree in group])
                if listed & found:
                    groups.append(group)
            yield reference, stored_items(reference, groups)

    async def _report(self, items: Sequence[StoredRun]) -> int:
        for start in range(0, len(items), BATCH):
            await self._check_runs(items[start : start + BATCH])
        return len(items)


def stored_items(reference: Reference, snapshots: Iterable[Sequence[str]]) -> list[StoredRun]:
    """Return the reports for the results of a reference, or for some of its snapshots."""
    name, task = reference.name, task_of(reference)
    is_continued = name.endswith(SAVED) and reference.storage_class is StorageClass.SPARE
    if is_continued or reference.storage_class is StorageClass.TRANSFER:
        return []
    if results := _RESULTS.fullmatch(name):
        return [StoredRun(task=task, run=int(results[1]), lost_item="RESULTS")]
    if not name.startswith((LAST_DISK, OF_RUN, f"{SNAPSHOT}copy")):
        return []
    kind = "LAST_DISK" if name.startswith(LAST_DISK) else "CHECKPOINT"
    return [
        StoredRun(task=task, run=reference.run, manifest=manifests[0], lost_item=kind)
        for manifests in snapshots
    ]


def _identity(item: StoredRun) -> tuple[str, str | int]:
    return item.lost_item, item.manifest or item.run
