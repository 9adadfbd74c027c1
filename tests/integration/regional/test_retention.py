"""What a real region keeps of a task that saves, and when the rest goes."""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from intertie.api.federation.v1 import blob_service_pb2 as blob_pb
from intertie.api.federation.v1.task_service_pb2 import StoredRun, StoredRunStatus
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.spec import TaskSpec
from intertie.model.task import CheckpointOrigin, Snapshot
from intertie.model.token import Epoch
from regional.adapters.loss_reports import LossReports
from regional.adapters.retention import RunRetention
from regional.app import Application
from regional.data_plane import DataPlane
from regional.domain.rows import DONE
from regional.storage.pull import PullSource, TransferProgress
from regional.storage.task_data import stored_ranks
from serverlib.blobs.references import Reference, StorageClass
from serverlib.model.agent_session import CheckpointOffer
from serverlib.model.copies import CopyRequest, CopyStatus
from serverlib.model.federation_session import CancelRun, ReadBytes
from tests.support.blob_table import digest, manifest_of, stored_digests
from tests.support.clock import ShiftedClock
from tests.support.fakes.agent import FakeAgent
from tests.support.federation_harness import refusal_of
from tests.support.regional_harness import RegionHarness, commit_loop_of
from tests.support.waiting import eventually

DAY_MS, MIB = 86_400_000, 1 << 20


@dataclass
class Job:
    harness: RegionHarness
    region: Application
    agent: FakeAgent
    task: str

    @property
    def data(self) -> DataPlane:
        assert self.region.data is not None
        return self.region.data

    async def save(self, step: int) -> set[str]:
        """Upload and commit a snapshot as an agent does. Return its digests."""
        blobs, files = self.harness.blobs(self.task), (b"shared", b"%d" % step)
        await blobs.reserve(1_000, replace=True)
        digests = [await blobs.put(data) for data in (*files, manifest_of(*files))]
        await self.offer(step, digests[-1])
        return set(digests)

    async def offer(self, step: int, manifest: str) -> None:
        self.agent.checkpoint(self.task, step, manifest)
        updates = self.harness.federation.updates
        await eventually(
            lambda: (
                self.task in updates and (ref := updates[self.task].checkpoint) and ref.step == step
            )
        )

    async def read(self, sha256: str, limit: int = 1_000, region: str = "") -> str:
        request = self.read_request(sha256, limit, region)
        return (await self.harness.federation.read("eu", request)).error

    def read_request(self, sha256: str, limit: int = 1_000, region: str = "") -> ReadBytes:
        request = ReadBytes(
            id=0,
            task=self.task,
            run=1,
            rank=0,
            stream="",
            offset=0,
            limit=limit,
            wait_ms=0,
        )
        return changed(request, checkpoint_blob=sha256, reader_region=region)

    async def stores(self, digests: set[str]) -> None:
        await eventually(lambda: stored_digests(self.region.config.blobs_url) == digests)


def tree(step: int) -> str:
    return digest(manifest_of(b"shared", b"%d" % step))


@pytest.fixture
async def job(harness: RegionHarness, spec: TaskSpec) -> Job:
    harness.overrides["retention.max_bytes"] = "10MiB"
    region = await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    task = harness.federation.assign("eu", spec).task
    await eventually(lambda: agent.runs, what="the start")
    return Job(harness, region, agent, task)


async def test_a_task_keeps_two_snapshots_and_those_that_others_need(job: Job) -> None:
    pinned = await job.save(1)
    assert not await job.read(tree(1), limit=0)
    for step in (2, 3):
        copying = await job.save(step)
        assert not await job.read(tree(step), region="us")
    await job.save(4)
    await job.harness.blobs(job.task).put(b"of a snapshot that failed")
    await job.region.stop()
    job.harness.applications.remove(job.region)
    job.region = await job.harness.start()
    await eventually(lambda: job.region.nodes.is_attached("n1") and job.agent.is_attached)
    newest = await job.save(5) | await job.save(6)
    await job.stores(pinned | copying | newest)
    assert [await job.read(digest(b"%d" % step)) for step in (2, 3)] == ["NOT_FOUND", ""]


async def test_expired_data_stays_until_the_federation_says_that_no_task_needs_it(job: Job) -> None:
    saved = await job.save(1)
    job.agent.end(job.task)
    commit_loop, clock = commit_loop_of(job.region), ShiftedClock()
    await eventually(lambda: stored_ranks(commit_loop.store, job.task, kinds=[DONE]))
    await job.data.tasks.sync(job.task, 1)
    job.data.references.clock = clock
    status: StoredRunStatus | None

    async def check(runs: Sequence[StoredRun]) -> list[StoredRunStatus]:
        if status is None:
            raise error(Reason.UNREACHABLE, "The federation is unreachable.")
        return [status] * len(runs)

    job.data._review._check_runs = check
    retention = RunRetention(commit_loop, clock, 97 * DAY_MS, job.data.tasks, job.data.logs)
    unneeded, needed = StoredRunStatus(), StoredRunStatus(is_needed=True)
    for days, answer, stays in (
        (96, unneeded, 1),
        (98, None, 1),
        (98, needed, 1),
        (98.5, StoredRunStatus(is_superseded=True), 1),
        (99.5, needed, 1),
        (101, unneeded, 0),
    ):
        clock.shift_ms, status = int(days * DAY_MS), answer
        if answer is not None and answer.is_superseded:
            await job.data._review.review(await job.data.tasks.owned(job.task))
        await job.data.references.expire(job.data._review_due)
        await job.data.references.collect()
        await job.stores(saved if stays else set())
        assert await retention.sweep() == 1 - stays


async def test_an_unreadable_manifest_does_not_keep_the_data_of_other_tasks(
    job: Job, spec: TaskSpec
) -> None:
    other = Job(job.harness, job.region, job.agent, job.harness.federation.assign("eu", spec).task)
    await eventually(lambda: len(job.agent.runs) == 2)
    broken = await job.harness.blobs(other.task).put(b"on a bad sector")
    (path,) = await asyncio.to_thread(list, Path(job.region.config.blobs_url).rglob(broken))
    path.unlink()
    path.mkdir()
    await other.offer(1, broken)
    await job.save(1)
    await job.stores({broken} | await job.save(2) | await job.save(3))


async def test_a_snapshot_that_is_newer_than_a_restored_table_keeps_its_older_blobs(
    job: Job,
) -> None:
    table = job.data.references
    await table.adopt_unknown()
    older = table.new("vision", "older", "snapshot", StorageClass.SPARE)
    await table.add(older, {digest(b"shared"): 6})
    files = (b"shared", b"1", manifest_of(b"shared", b"1"))
    saved = {await table.blobs.of("vision").put(data) for data in files}
    await job.offer(1, tree(1))
    table._has_adopted = False
    await table.adopt_unknown()
    await table.expire(job.data._review_due)
    await table.drop(older)
    await table.collect()
    assert stored_digests(job.region.config.blobs_url) == saved


async def test_a_writer_waits_for_space_until_its_task_is_cancelled(job: Job) -> None:
    blobs = job.harness.blobs(job.task)
    await blobs.reserve(7 * MIB)
    refused = await refusal_of(blobs.reserve(9 * MIB))
    assert refused.reason is Reason.STORE_UNAVAILABLE
    assert "The store is full: 9.0MiB are needed" in refused.message
    assert "checkpoint.ignore" in refused.message
    assert (await refusal_of(blobs.reserve(1 << 50))).reason is Reason.TOO_LARGE
    job.agent._stop = lambda command: None  # type: ignore[method-assign] # it is still uploading
    for evict in (True, False):
        cancel = CancelRun(task=job.task, epoch=Epoch(1, 1), reason="test", evict=evict)
        job.harness.federation.send("eu", cancel)

    async def is_refused() -> bool:
        return (await refusal_of(blobs.reserve(9 * MIB))).reason is Reason.QUOTA_EXCEEDED

    await eventually(is_refused)
    await blobs.put(b"its log")


async def test_the_checkpoint_of_a_succeeded_task_gives_way_to_a_writer(job: Job) -> None:
    saved = await job.save(1)
    job.agent.end(job.task)
    await eventually(lambda: stored_ranks(commit_loop_of(job.region).store, job.task, kinds=[DONE]))
    await job.data.tasks.sync(job.task, 1)
    status, space = StoredRunStatus(is_live=True), job.data.space
    job.data._review._check_runs = check = AsyncMock(return_value=[status])
    space._max_bytes = space.used()
    lease = job.data.references.new("other", "writer", "upload")
    with pytest.raises(IntertieError, match="The store is full"):
        await space.reserve(lease, 1)
    await job.stores(saved)
    status.is_live = False
    await space.reserve(lease, 1)
    await job.stores(set())
    check.assert_any_call([StoredRun(task=job.task, run=1, drops_last_disk=True)])


async def test_a_manifest_does_not_give_the_file_of_a_colleague(job: Job, spec: TaskSpec) -> None:
    other = job.harness.federation.assign("eu", spec).task
    await eventually(lambda: len(job.agent.runs) == 2)
    private = await job.harness.blobs(other).put(b"a key")
    blobs = job.harness.blobs(job.task)
    manifest = await blobs.put(manifest_of(b"a key"))
    await job.offer(1, manifest)
    assert await job.read(private) == "NOT_FOUND"
    assert (await refusal_of(blobs.read(manifest, restores=True))).reason is Reason.NOT_FOUND


async def test_the_proof_of_a_handover_needs_the_data_and_names_its_holder(job: Job) -> None:
    await job.save(1)
    source = CheckpointOrigin(task=job.task, run=1, region="west")
    snapshots = (Snapshot(step=1, manifests=(tree(1),), size=1),)

    async def prove(holder: str) -> str:
        request = CopyRequest(task=job.task, source=source, snapshots=snapshots, proof_for=holder)
        return await job.data.copies._proofs.compute(request, TransferProgress())

    assert await prove("east") == await prove("east") != await prove("north")
    await job.data.references.blobs.of("vision").delete([digest(b"1")])
    with pytest.raises(IntertieError) as failure:
        await prove("east")
    assert failure.value.reason is Reason.DIGEST_MISMATCH


async def test_a_pilot_without_a_sandbox_reads_only_the_blobs_of_the_named_run(
    job: Job, spec: TaskSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = job.harness.federation.assign("eu", spec).task
    await eventually(lambda: len(job.agent.runs) == 2)
    monkeypatch.setattr("regional.server.node_blobs.is_pilot", bool)
    monkeypatch.setattr(
        "regional.server.node_blobs.live_pilot", lambda *_: Mock(is_sandboxed=False)
    )
    private = await job.harness.blobs(other).put(b"a key")
    assert await job.harness.blobs(other).read(private) == b"a key"
    assert (await refusal_of(job.harness.blobs(job.task).read(private))).reason is Reason.NOT_FOUND

    blobs = job.harness.blobs(job.task)
    hidden = await job.harness.blobs(other).put(b"h" * MIB)
    first, second = [await blobs.put(byte * MIB) for byte in (b"1", b"2")]
    accepted = blob_pb.AcceptedUrls(data_server=True)
    batch = [hidden, second, digest(b"missing")]
    read = blob_pb.ReadBlobRequest(sha256=first, batch=batch, accepted=accepted, scope=blobs.scope)
    (answer,) = [each async for each in blobs.stub.ReadBlob(read)]
    assert [blob.sha256 for blob in answer.batch] == [second]
    step = blob_pb.DirectUpload(accepted=accepted, batch=batch)
    write = blob_pb.UploadBlobRequest(
        sha256=digest(b"new"), size_bytes=MIB, direct=step, scope=blobs.scope
    )
    answer = await blobs.stub.UploadBlob([write])
    assert [blob.sha256 for blob in answer.batch] == [hidden, digest(b"missing")]


async def test_a_batch_gives_another_region_only_blobs_of_the_same_snapshot(
    job: Job, spec: TaskSpec
) -> None:
    saved = await job.save(1)
    other = job.harness.federation.assign("eu", spec).task
    await eventually(lambda: len(job.agent.runs) == 2)
    private = await job.harness.blobs(other).put(b"a key")
    request = job.read_request(tree(1), region="us")
    assert set(await job.data.reader.find_batch(request, [private, *saved])) == saved


def two_saves(step: int) -> tuple[bytes, ...]:
    """Three of these saves fit into a project's part of the store, and four do not."""
    return tuple(bytes([number]) * (10 * MIB * 105 // 480) for number in (step - 1, step))


async def save_large(job: Job, step: int) -> None:
    blobs = job.harness.blobs(job.task)
    files = two_saves(step)
    await blobs.reserve(len(files[0]) * (2 if step == 1 else 1) + 1_000, replace=True)
    digests = [await blobs.put(data) for data in (*files, manifest_of(*files))]
    await job.offer(step, digests[-1])


async def test_the_older_snapshot_makes_space_for_the_next(job: Job) -> None:
    for step in range(1, 5):
        await save_large(job, step)
    checkpoint = job.harness.federation.updates[job.task].checkpoint
    assert checkpoint is not None
    assert [snapshot.step for snapshot in checkpoint.snapshots] == [4, 3]

    await job.harness.blobs(job.task).reserve(2 * MIB, replace=True)
    await job.stores(set(map(digest, (*two_saves(4), manifest_of(*two_saves(4))))))
    (rank,) = await stored_ranks(commit_loop_of(job.region).store, job.task)
    assert rank.checkpoint == changed(checkpoint, previous=None)


@pytest.mark.parametrize("obstacle", ["too large", "damaged", "has_cut_save", "has_failed_early"])
async def test_the_older_snapshot_stays_unless_the_newer_is_whole_and_the_next_fits(
    job: Job, obstacle: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    await save_large(job, 1)
    if obstacle.startswith("has_"):
        monkeypatch.setattr(
            "tests.support.fakes.agent.CheckpointOffer",
            lambda **fields: changed(CheckpointOffer(**fields), **{obstacle: True}),
        )
    await save_large(job, 2)
    if obstacle == "damaged":
        await job.data.references.blobs.of("vision").delete([digest(two_saves(2)[1])])
    before = stored_digests(job.region.config.blobs_url)
    size = 4 * MIB if obstacle == "too large" else 2 * MIB
    refusal = await refusal_of(job.harness.blobs(job.task).reserve(size, replace=True))
    assert "The store is full" in refusal.message
    await job.data.references.collect()
    assert stored_digests(job.region.config.blobs_url) == before


async def test_a_copy_gives_up_its_older_snapshot_only_for_one_that_fits(
    job: Job, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def copy(step: int, kept: int) -> str:
        served = {digest(data): data for data in (*two_saves(step), manifest_of(*two_saves(step)))}

        async def read(sha256: str, offset: int) -> AsyncGenerator[bytes, None]:
            for start in range(offset, len(served[sha256]), MIB):
                yield served[sha256][start : start + MIB]

        monkeypatch.setattr(
            job.region.memberships.own.peers, "source", Mock(return_value=PullSource(read=read))
        )
        request = CopyRequest(
            task=job.task,
            source=CheckpointOrigin(task=job.task, run=1, region="west"),
            source_jurisdiction="DE",
            snapshots=(snapshot(step),),
            keep=snapshot(kept) if kept else None,
        )
        statuses: list[CopyStatus] = []
        await job.data.copies.serve(request, statuses.append)
        return statuses[-1].error

    def snapshot(step: int) -> Snapshot:
        return Snapshot(step=step, manifests=(digest(manifest_of(*two_saves(step))),), size=1)

    assert [await copy(step, step - 1) for step in (1, 2, 3)] == ["", "", ""]
    assert await copy(9, 3) == "QUOTA_EXCEEDED"
    (stored,) = await job.data.tasks.snapshots(job.task)
    assert stored.trees == (snapshot(3).manifests, snapshot(2).manifests)


async def test_a_handed_over_checkpoint_stays_as_long_as_results_and_is_repaired_when_full(
    job: Job, monkeypatch: pytest.MonkeyPatch
) -> None:
    content = b"w" * 6 * MIB
    served = {digest(data): data for data in (content, manifest_of(content))}

    async def read(sha256: str, offset: int) -> AsyncGenerator[bytes, None]:
        for start in range(offset, len(served[sha256]), MIB):
            yield served[sha256][start : start + MIB]

    monkeypatch.setattr(
        job.region.memberships.own.peers, "source", Mock(return_value=PullSource(read=read))
    )
    request = CopyRequest(
        task=job.task,
        source=CheckpointOrigin(task=job.task, run=1, region="west"),
        source_jurisdiction="DE",
        snapshots=(Snapshot(step=1, manifests=(digest(manifest_of(content)),), size=1),),
        since_ms=job.data.references.clock.now().utc_ms,
        is_last_disk=True,
        is_checkpoint=True,
    )
    statuses: list[CopyStatus] = []
    await job.data.copies.serve(request, statuses.append)
    (stored,) = await job.data.tasks.snapshots(job.task)
    assert stored.expires_ms == request.since_ms + job.data.tasks.retention_ms

    blobs = job.data.references.blobs.of(stored.project)
    blobs.root.quarantine(digest(content))
    await job.data.copies.serve(request, statuses.append)
    assert statuses[-1].error == ""
    assert await blobs.get(digest(content), len(content)) == content


async def test_restored_federation_learns_of_recent_drops_again(job: Job) -> None:
    table, federation, generation = job.data.references, AsyncMock(), Mock(return_value=1)
    reports = LossReports("eu", table, job.data.scrubber, federation, generation)

    async def store(task: str) -> Reference:
        copy = table.new("vision", task, "results/3/copy", StorageClass.SPARE)
        await table.put(copy, {digest(b"results"): 1})
        (stored,) = await table.below("vision", f"{copy.owner}/")
        return stored

    for task in ("lost", "copied-again"):
        assert await reports.drop(await store(task))
    assert [await reports.send(), await reports.send()] == [2, 0]
    await store("copied-again")

    generation.return_value = 2
    assert [await reports.send(), await reports.send()] == [1, 0]
    assert [each.task for each in federation.await_args_list[-1].args[0]] == [
        "projects/vision/tasks/lost"
    ]


async def test_losses_are_reported_after_an_outage_and_a_restart(job: Job) -> None:
    await job.save(1)
    await job.save(2)
    await job.data.tasks.sync(job.task, 1)
    table, space = job.data.references, job.data.space
    outage = error(Reason.UNREACHABLE, "The federation is down.")
    job.data.losses_of("")._check_runs = AsyncMock(side_effect=outage)
    copy = table.new("vision", "other", "results/3/copy", StorageClass.SPARE)
    await table.put(copy, {digest(b"results"): 7 * MIB})
    await space.reserve(table.new("vision", "writer", "upload"), 7 * MIB)
    (file,) = Path(job.region.config.blobs_url).rglob(digest(b"2"))
    file.write_bytes(b"3")
    await table.blobs.of("vision").check(digest(b"2"))
    with pytest.raises(IntertieError):
        await job.data.losses_of("").send()

    federation = AsyncMock()
    restarted = LossReports("eu", table, job.data.scrubber, federation, lambda: 1)
    assert [await restarted.send(), await restarted.send()] == [2, 0]
    assert [call.args[0] for call in federation.await_args_list] == [
        [StoredRun(task="projects/vision/tasks/other", run=3, lost_item="RESULTS")],
        [
            StoredRun(
                task=job.task, run=1, manifest=tree(2), lost_item="CHECKPOINT", is_damaged=True
            )
        ],
    ]


async def test_a_repair_is_reported_when_the_last_file_is_back(job: Job) -> None:
    await job.save(1)
    await job.data.tasks.sync(job.task, 1)
    table, scrubber = job.data.references, job.data.scrubber
    job.data.losses_of("")._check_runs = AsyncMock(
        side_effect=error(Reason.UNREACHABLE, "It is down.")
    )
    files = {}
    for content in (b"shared", b"1"):
        (files[content],) = Path(job.region.config.blobs_url).rglob(digest(content))
        files[content].write_bytes(b"rot")
        await table.blobs.of("vision").check(digest(content))

    damaged = StoredRun(
        task=job.task, run=1, manifest=tree(1), lost_item="CHECKPOINT", is_damaged=True
    )
    repaired = StoredRun(task=job.task, run=1, manifest=tree(1), repaired_item="CHECKPOINT")
    for content, expected in ((b"shared", damaged), (b"1", repaired)):
        files[content].write_bytes(content)
        await scrubber.review()
        federation = AsyncMock()
        restarted = LossReports("eu", table, scrubber, federation, lambda: 1)
        assert [await restarted.send(), await restarted.send()] == [1, 0]
        federation.assert_awaited_once_with([expected])
    assert await LossReports("eu", table, scrubber, federation, lambda: 1).send() == 0
