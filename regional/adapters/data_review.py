"""Decide how long the data of a task stays once its run here has ended.

Only the federation knows whether a task has moved on, so nothing expires while it is unreachable.
A snapshot that another region has superseded becomes spare. It is deleted when the space is needed,
or when this region has two newer ones.

A federation answers "not needed" for a task that it does not know, so each question goes only to
the task's own federation. A partner cannot keep space by being silent: its expired data becomes
spare, and its copies and last disks may be dropped without its consent.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from intertie.api.federation.v1.task_service_pb2 import StoredRun, StoredRunStatus
from intertie.base.interfaces import NS_PER_MS, StoreUnavailableError
from intertie.base.timeouts import scaled
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.partners import OWN_FEDERATION, federation_of, federation_of_task
from regional.adapters.copies.rows import copy_name, copy_of
from regional.storage.task_data import (
    IMPORT,
    OF_RUN,
    PINNED,
    READER,
    RESULTS,
    SAVED,
    SNAPSHOT,
    UPLOAD,
    TaskData,
    task_of,
)
from serverlib.blobs.references import LEASE_MS, Reference, StorageClass

REVIEW_MS = 600_000
DAY_MS = 86_400_000
PARTNER_ANSWER_S = scaled(2.0)
"""How long a writer that needs space waits for a partner's answer."""
PARTNER_SILENT_MS = 60_000
"""How long writers do not ask a partner again after it has failed to answer."""

CheckRuns = Callable[[Sequence[StoredRun]], Awaitable[Sequence[StoredRunStatus]]]
"""Asks the federation of some runs, which all have the same one. Raises IntertieError."""


def reviewed(
    reference: Reference, status: StoredRunStatus, now_ms: int, spare_ms: int
) -> Reference:
    """Return a task's reference with the class and the times that its status gives it."""
    name = reference.name
    if name.startswith(PINNED):
        is_spare = not status.is_snapshot_needed
    elif name.endswith(SAVED):
        is_spare = status.is_continued
    else:
        is_spare = name.startswith(OF_RUN) and status.is_superseded
    if is_spare:
        expires_ms = min(reference.expires_ms, now_ms + spare_ms)
        return changed(
            reference, storage_class=StorageClass.SPARE, expires_ms=expires_ms, review_ms=0
        )
    if status.is_needed:
        reference = changed(reference, expires_ms=max(reference.expires_ms, now_ms + DAY_MS))
    if not (name.startswith((OF_RUN, PINNED)) or name.endswith(SAVED)):
        return reference
    if status.is_live or name.startswith(PINNED):
        return changed(reference, storage_class=StorageClass.SNAPSHOT, review_ms=now_ms + REVIEW_MS)
    # A failed task may yet be retried.
    return changed(reference, storage_class=StorageClass.RESULT, review_ms=now_ms + DAY_MS)


class DataReview:
    """Reviews the references of tasks.

    Args:
        region: This region's ID, which is also the project of its native tasks.
        data: The references of the region's runs.
        check_runs: Asks the federation.
        spare_ms: How long spare data and caches stay if their space is not needed.
    """

    def __init__(self, region: str, data: TaskData, check_runs: CheckRuns, spare_ms: int) -> None:
        self._region = region
        self._data = data
        self._references = data.references
        self._check_runs = check_runs
        self._spare_ms = spare_ms
        self._silent_until_ns: dict[str, int] = {}

    async def review(self, due: Sequence[Reference]) -> None:
        """Renew or downgrade references of one federation. Raises IntertieError if it is silent."""
        now_ms, asked = self._references.clock.now().utc_ms, []
        for reference in due:
            if reference.storage_class is StorageClass.UNKNOWN:
                await self._data.sync_project(reference.project)
            elif reference.storage_class is StorageClass.TRANSFER:
                await self._review_lease(reference, now_ms)
            elif reference.storage_class is not StorageClass.CACHE:
                asked.append(reference)
        try:
            statuses = await self._statuses(asked, self._check_runs)
        except IntertieError:
            await self._spare_expired([each for each in asked if federation_of(each.project)])
            raise
        for before, status in zip(asked, statuses, strict=True):
            after = reviewed(before, status, now_ms, self._spare_ms)
            fields = ("storage_class", "expires_ms", "review_ms")
            await self._references.update(
                before, only_if=before.__eq__, **{name: getattr(after, name) for name in fields}
            )

    async def _spare_expired(self, references: Sequence[Reference]) -> None:
        now_ms = self._references.clock.now().utc_ms
        for each in references:
            if each.expires_ms <= now_ms and each.storage_class is not StorageClass.SPARE:
                await self._references.update(
                    each, only_if=each.__eq__, storage_class=StorageClass.SPARE
                )

    async def _review_lease(self, lease: Reference, now_ms: int) -> None:
        if lease.name.startswith(UPLOAD):
            with suppress(StoreUnavailableError):  # One unreadable file must not keep all others.
                await self._data.sync(task_of(lease), lease.run)  # It drops a lease that is over.
            await self._references.update(lease, expires_ms=now_ms + LEASE_MS)
        elif lease.name.startswith(IMPORT) and lease.run:  # A restart may have come before `sync`.
            await self._data.sync(task_of(lease), lease.run)
        elif lease.name.startswith(RESULTS) and lease.expires_ms:  # A `task:` input is staged.
            expires_ms = now_ms + self._spare_ms
            await self._references.update(
                lease, storage_class=StorageClass.CACHE, expires_ms=expires_ms
            )

    async def drop_superseded(self, federation: str = OWN_FEDERATION) -> int:
        """Delete the superseded snapshots of a federation's tasks that have two newer ones here."""
        count = 0
        changed_tasks = self._data.changed_tasks
        for task in [each for each in changed_tasks if federation_of_task(each) == federation]:
            changed_tasks.discard(task)
            owned = await self._data.owned(task)
            older = _older(owned)
            due = [each for each in owned if each in older or each.name.endswith(SAVED)]
            with suppress(IntertieError):  # The task's next snapshot tries again.
                await self.review([each for each in due if not each.name.startswith(READER)])
            for reference in older:
                count += await self._references.drop(reference, _is_droppable)
        return count

    async def droppable(self, references: Sequence[Reference]) -> list[Reference]:
        """Return those of some copies and last disks that may be dropped for space.

        These are copies of snapshots that another region has, and disks from which no task can
        resume. While the own federation is silent, only the disks of native tasks qualify.
        While a partner does not answer, all of its copies and last disks do.
        """
        groups = await asyncio.gather(*map(self._droppable, _by_federation(references)))
        return [each for group in groups for each in group]

    async def _droppable(self, references: Sequence[Reference]) -> list[Reference]:
        disks = [each for each in references if each.storage_class is StorageClass.LAST_DISK]
        copies = [each for each in references if each.storage_class is StorageClass.COPY]
        copies = [each for each in copies if each.name == copy_name(0) and each.run]
        of_runs = [each for each in disks if each.name.startswith(OF_RUN)]
        try:
            copy_statuses = zip(
                copies, await self._statuses(copies, self._ask_briefly), strict=True
            )
            disk_statuses = zip(
                of_runs, await self._statuses(of_runs, self._ask_briefly), strict=True
            )
        except IntertieError:
            if federation_of(references[0].project):
                return list(references)
            return [each for each in disks if each.project == self._region]
        # If a run's success came too late, its task may yet resume from its disk.
        needed = {
            disk.key
            for disk, status in disk_statuses
            if status.is_live and not status.is_superseded
        }
        redundant = [copy for copy, status in copy_statuses if status.is_elsewhere]
        return redundant + [disk for disk in disks if disk.key not in needed]

    async def announce_drop(self, disks: Sequence[Reference]) -> bool:
        """Give tasks the event that their last disk is dropped. Return False to keep the disks."""
        guests = [disk for disk in disks if disk.project != self._region]
        return all(await asyncio.gather(*map(self._announce, _by_federation(guests))))

    async def _announce(self, disks: Sequence[Reference]) -> bool:
        stored = [StoredRun(task=task_of(d), run=d.run, drops_last_disk=True) for d in disks]
        with suppress(IntertieError):
            return bool(await self._ask_briefly(stored))
        return bool(federation_of(disks[0].project))  # A partner gets a loss report later.

    async def _ask_briefly(self, runs: Sequence[StoredRun]) -> Sequence[StoredRunStatus]:
        """Ask on behalf of a writer, whom a partner must not hold up."""
        partner = federation_of_task(runs[0].task)
        if partner == OWN_FEDERATION:
            return await self._check_runs(runs)
        now_ns = self._references.clock.now().boot_ns
        if now_ns >= self._silent_until_ns.get(partner, 0):
            with suppress(IntertieError, TimeoutError):
                async with asyncio.timeout(PARTNER_ANSWER_S):
                    return await self._check_runs(runs)
            self._silent_until_ns[partner] = now_ns + PARTNER_SILENT_MS * NS_PER_MS
        raise error(Reason.UNREACHABLE, f"{partner} does not answer.")

    async def _statuses(
        self, references: Sequence[Reference], check_runs: CheckRuns
    ) -> list[StoredRunStatus]:
        guests = [_stored_run(each) for each in references if each.project != self._region]
        answers = iter(await check_runs(guests) if guests else ())
        return [
            next(answers) if each.project != self._region else _native_status(each)
            for each in references
        ]


def _by_federation(references: Sequence[Reference]) -> list[list[Reference]]:
    groups = defaultdict[str, list[Reference]](list)
    for reference in references:
        groups[federation_of(reference.project)].append(reference)
    return list(groups.values())


def _stored_run(reference: Reference) -> StoredRun:
    manifest = reference.trees[0][0] if reference.trees else ""
    if (copy := copy_of(reference)) is not None:
        return StoredRun(task=copy.source_task, run=copy.source_run, manifest=manifest)
    return StoredRun(task=task_of(reference), run=reference.run, manifest=manifest)


def _native_status(reference: Reference) -> StoredRunStatus:
    is_live = reference.storage_class is StorageClass.SNAPSHOT
    return StoredRunStatus(is_live=is_live, is_needed=is_live)


def _older(owned: Sequence[Reference]) -> list[Reference]:
    """Return what is kept for earlier runs of a task, if a later one has two other snapshots."""
    kept = [each for each in owned if each.name.startswith((OF_RUN, f"{SNAPSHOT}copy"))]
    pairs = [each for each in kept if len(each.trees) > 1]
    if (newest := max(pairs, key=lambda each: each.run, default=None)) is None:
        return []
    return [
        each
        for each in owned
        if each.name.startswith((OF_RUN, f"{READER}region/")) or each.name.endswith(SAVED)
        if each.run < newest.run and set(each.trees).isdisjoint(newest.trees[:2])
    ]


def _is_droppable(reference: Reference) -> bool:
    return reference.storage_class in (StorageClass.SPARE, StorageClass.TRANSFER)
