"""The space for copies, their expiry, and the proofs of a handover, on a real store."""

import asyncio
from collections.abc import Collection

import pytest

from intertie.base.background import cancel_and_wait
from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.copies import CopyRequest
from intertie.model.federation_session import RunUpdate
from intertie.model.manifest import Manifest, encode_manifest
from intertie.model.spec import FileRef, Residency
from intertie.model.task import CheckpointOrigin, Snapshot
from intertie.model.units import HOUR_MS
from regional.adapters.copies.proofs import CopyProofs
from regional.adapters.copies.rows import StoredCopy, blobs_of_copy
from regional.adapters.copies.space import CopySpace
from regional.adapters.retention import BlobReferences
from regional.adapters.snapshot_transfer import TransferProgress
from serverlib.blobs.service import SharedBlobs
from serverlib.blobs.store import BlobStore
from serverlib.runtime.commit_loop import CommitLoop
from tests.support.regional_harness import RegionHarness, commit_loop_of

SIZE = 10_000


class Holder:
    """A region with space for four copies, and for two of one project."""

    def __init__(self, commit_loop: CommitLoop, blobs: BlobStore) -> None:
        async def unneeded(digests: set[str]) -> set[str]:
            return digests - await BlobReferences(commit_loop.store, blobs).needed()

        self.blobs = blobs
        shared = SharedBlobs(blobs, SystemClock())
        self.space = CopySpace(commit_loop, shared, unneeded, SystemClock(), 45_000, 22_500)

    async def snapshot(self, data: bytes) -> Snapshot:
        file = FileRef(path="state", sha256=await self.blobs.put(data), size=len(data), mode=0o644)
        manifest = await self.blobs.put(encode_manifest(Manifest(files=(file,))))
        return Snapshot(step=1, manifests=(manifest,), size=len(data))

    async def add(self, project: str, task: str, content: str = "") -> StoredCopy:
        name = f"projects/{project}/tasks/{task}"
        copy = StoredCopy(
            task=name,
            source_task=name,
            source_run=1,
            snapshots=(await self.snapshot((content or name).encode().ljust(SIZE)),),
            residency=Residency(),
            since_ms=SystemClock().now().utc_ms,
        )
        sizes = await blobs_of_copy(copy, self.blobs)
        await self.space.reserve(copy.key, sizes, None, copy.snapshots)
        await self.space.put(copy)
        return copy


@pytest.fixture
async def holder(harness: RegionHarness) -> Holder:
    region = await harness.start()
    assert region.config.max_project_copy_bytes() == region.config.max_copy_bytes() // 2
    return Holder(commit_loop_of(region), BlobStore(region.config.blobs_url))


async def test_one_project_cannot_fill_the_space(holder: Holder) -> None:
    spare = await holder.add("other", "1")
    await holder.space.put(changed(spare, is_spare=True))
    first = await holder.add("greedy", "1")
    await holder.add("greedy", "2")
    with pytest.raises(IntertieError, match="max_project_copy_bytes"):
        await holder.add("greedy", "3")
    await holder.space.put(changed(first, is_spare=True))
    await holder.add("greedy", "3")
    assert await holder.space.get(spare.key) is not None

    await holder.add("other", "2")
    await holder.add("third", "1")
    assert await holder.space.get(spare.key) is None
    with pytest.raises(IntertieError, match="max_copy_bytes"):
        await holder.add("third", "2")


async def test_tasks_that_resume_from_one_snapshot_share_its_space(holder: Holder) -> None:
    await holder.add("demo", "unrelated")
    copies = [await holder.add("demo", str(n), "the base model") for n in range(5)]
    assert all([await holder.space.get(copy.key) for copy in copies])


async def test_copy_expires_unless_a_task_needs_it(holder: Holder) -> None:
    expired, held, recent = [await holder.add(project, "1") for project in "abc"]
    digests = [list(await blobs_of_copy(copy, holder.blobs)) for copy in (expired, held, recent)]
    for copy in (expired, held):
        await holder.space.put(changed(copy, since_ms=copy.since_ms - 2 * HOUR_MS))

    async def unreachable(_runs: Collection[tuple[str, int]]) -> set[tuple[str, int]]:
        raise error(Reason.STORE_UNAVAILABLE, "The federation is unreachable.")

    async def needed(runs: Collection[tuple[str, int]]) -> set[tuple[str, int]]:
        return {(held.task, 1)}.intersection(runs)

    with pytest.raises(IntertieError):
        await holder.space.expire(HOUR_MS, unreachable)
    assert await holder.space.expire(HOUR_MS, needed) == 1
    await holder.space.sweep()
    exists = [{stat.exists for stat in await holder.blobs.stat(each)} for each in digests]
    assert exists == [{False}, {True}, {True}]


async def test_proof_needs_the_data_and_resumes_after_a_disconnect(holder: Holder) -> None:
    async def report(_task: str, _run: int) -> RunUpdate:
        raise AssertionError("a checkpoint has no report")

    data = bytes(range(256)) * 20_000
    proofs = CopyProofs(holder.blobs, report)
    source = CheckpointOrigin(task="t", run=1, region="west")
    snapshots = (await holder.snapshot(data),)
    request = CopyRequest(task="t", source=source, snapshots=snapshots, proof_for="east")
    proof = await proofs.compute(request, TransferProgress())
    assert proof != await proofs.compute(changed(request, proof_for="north"), TransferProgress())

    for _ in range(20):  # Each session lasts for one more read.
        progress = TransferProgress()
        work = asyncio.create_task(proofs.compute(request, progress))
        await asyncio.wait([work], timeout=0)
        before = progress.done_bytes
        while progress.done_bytes == before and not work.done():
            await asyncio.wait([work], timeout=0)
        if work.done():
            break
        await cancel_and_wait(work)
    assert work.result() == proof

    await holder.blobs.delete(await holder.blobs.put(data))
    with pytest.raises(IntertieError) as failure:
        await proofs.compute(request, TransferProgress())
    assert failure.value.reason is Reason.DIGEST_MISMATCH


async def test_spare_checkpoints_are_deleted_before_older_outputs(holder: Holder) -> None:
    checkpoint = changed(await holder.add("demo", "1"), is_spare=True)
    outputs = changed(checkpoint, run=1, snapshots=(), report="a" * 64, since_ms=0)
    for copy in (checkpoint, outputs):
        await holder.space.put(copy)
    for task in "23":
        await holder.add("demo", task)
    assert await holder.space.get(checkpoint.key) is None
    assert await holder.space.get(outputs.key) is not None


async def test_full_holder_frees_space_for_several_small_copies_at_once(holder: Holder) -> None:
    copy = changed(await holder.add("demo", "1"), is_spare=True)
    await holder.space.release(copy.key)
    keys = []
    used = 0
    for n in range(5):
        snapshots = (await holder.snapshot(bytes([n])),)
        small = changed(copy, task=f"{copy.task}{n}", snapshots=snapshots, since_ms=n)
        await holder.space.put(small)
        keys.append(small.key)
        used += sum((await blobs_of_copy(small, holder.blobs)).values())
    await holder.space.reserve(copy.key, {"a" * 64: 22_500 - used + 1}, None)
    assert await holder.space.get(keys[1]) is None
    assert await holder.space.get(keys[4]) is not None
