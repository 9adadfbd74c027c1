"""A real region imports a checkpoint from a fake one whose link, disk or honesty fails."""

import asyncio
import hashlib
import random
from collections import Counter
from collections.abc import AsyncGenerator
from dataclasses import dataclass, field
from typing import Any

import pytest

from intertie.api.federation.v1.task_service_pb2 import ReadTaskCheckpointResponse
from intertie.base.interfaces import StoreUnavailableError
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.model.manifest import Manifest, encode_manifest
from intertie.model.run_update import RunUpdate
from intertie.model.spec import FileRef, TaskSpec
from intertie.model.states import FailureClass
from intertie.model.task import CheckpointOrigin, CheckpointRef, Snapshot
from intertie.model.token import Epoch, Token
from intertie.transport.gateways import Gateways
from regional.storage.pull import MAX_TRANSFERS
from serverlib.blobs.store import BlobStore, Upload
from tests.support.regional_harness import RegionHarness
from tests.support.waiting import eventually

MESSAGE_BYTES = 1_000
FILES = [random.Random(n).randbytes(3 * MESSAGE_BYTES) for n in range(24)]


def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


@dataclass
class Source:
    """The other region. Its link drops after each message, and stays down without `messages`."""

    blobs: dict[str, bytes] = field(default_factory=dict)
    sent: Counter[str] = field(default_factory=Counter)
    messages: int = 10**6

    def snapshot(self, step: int, files: list[bytes]) -> Snapshot:
        refs = (FileRef(path=digest(f), sha256=digest(f), size=len(f)) for f in files)
        manifest = encode_manifest(Manifest(files=tuple(refs)))
        self.blobs |= {digest(data): data for data in (*files, manifest)}
        return Snapshot(step=step, manifests=(digest(manifest),), size=sum(map(len, files)))

    async def read(self, _: object, __: str, request: Any, **___: bool) -> AsyncGenerator[Any]:
        if request.sha256 not in self.blobs:
            raise error(Reason.NOT_FOUND, "There is no such blob.")
        data = self.blobs[request.sha256]
        offset = request.offset
        part = data[offset : offset + MESSAGE_BYTES]
        if self.messages > 0:
            self.messages -= 1
            self.sent[request.sha256] += len(part)
            yield ReadTaskCheckpointResponse(data=part, offset=offset)
            if offset + len(part) == len(data):
                return
        raise error(Reason.REGION_UNREACHABLE, "The link is down.")


@pytest.fixture
def source(monkeypatch: pytest.MonkeyPatch) -> Source:
    source = Source()
    monkeypatch.setattr(Gateways, "read", source.read)
    return source


def assign(
    harness: RegionHarness,
    spec: TaskSpec,
    newest: Snapshot,
    previous: Snapshot | None = None,
    writer: str = "",
) -> str:
    ref = CheckpointRef(
        step=newest.step,
        manifest=newest.manifests[0],
        size=newest.size,
        token=Token(Epoch(1, 1), 1),
        committed_ms=1,
        previous=previous,
    )
    task = harness.federation.new_task()
    origin = CheckpointOrigin(task=writer or task, run=1, region="west")
    return harness.federation.assign(
        "eu",
        spec,
        task=task,
        epoch=Epoch(1, 2),
        checkpoint=ref,
        altered=lambda m: changed(m, assignment=changed(m.assignment, checkpoint_origin=origin)),
    ).task


def updates(harness: RegionHarness, task: str) -> list[RunUpdate]:
    return [each for each in harness.federation.received_of(RunUpdate) if each.task == task]


async def reports(harness: RegionHarness, task: str, text: str) -> None:
    await eventually(
        lambda: any(u.wait and text in u.wait.detail for u in updates(harness, task)), what=text
    )


async def test_an_import_survives_outages_a_restart_and_a_full_disk_and_resumes(
    harness: RegionHarness, spec: TaskSpec, source: Source, monkeypatch: pytest.MonkeyPatch
) -> None:
    region = await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    source.messages = 60
    task = assign(harness, spec, source.snapshot(7, FILES))
    await reports(harness, task, "interrupted: west is unreachable")
    await eventually(
        lambda: any(u.progress and u.progress.total_bytes for u in updates(harness, task))
    )
    await eventually(lambda: source.messages == 0, what="the outage")
    assert all(source.sent[digest(f)] <= len(f) for f in FILES)
    await region.stop()
    harness.applications.remove(region)

    async def refuse(*_: object, **__: object) -> Upload:
        raise StoreUnavailableError("No space left on device")

    with monkeypatch.context() as full:
        full.setattr(BlobStore, "begin", refuse)
        await harness.start()
        await reports(harness, task, "its disk is full")
    assert not agent.runs
    source.messages = 10**6
    await eventually(lambda: agent.runs, what="the start")
    # The restart may have come between the end of a transfer and its receipt.
    assert sum(source.sent[digest(f)] > len(f) for f in FILES) <= MAX_TRANSFERS

    source.sent.clear()
    assign(harness, spec, source.snapshot(8, [*FILES, b"new"]), writer=task)
    await eventually(lambda: len(agent.runs) == 2, what="the second start")
    assert not source.sent.keys() & set(map(digest, FILES))


async def test_a_digest_in_a_checkpoint_does_not_give_the_file_of_another_task(
    harness: RegionHarness, spec: TaskSpec, source: Source
) -> None:
    region = await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    payroll = b"the payroll of another project"
    stolen = source.snapshot(7, [payroll])
    blobs = BlobStore(region.config.blobs_url).of("vision")
    for data in source.blobs.values():
        await blobs.put(data)
    source.blobs[digest(payroll)] = bytes(len(payroll))

    task = assign(harness, spec, stolen)
    await eventually(lambda: any(each.outcome for each in updates(harness, task)), what="the end")
    ended = updates(harness, task)[-1]
    assert (ended.failure_class, ended.placements) == (FailureClass.CHECKPOINT, 0)
    assert ended.message.endswith("a part of it is damaged")

    assign(harness, spec, stolen, previous=source.snapshot(6, [b"older"]))
    await eventually(lambda: agent.runs, what="a start from the previous snapshot")


async def test_a_node_reads_what_has_arrived_but_cannot_start_before_all_is_verified(
    harness: RegionHarness, spec: TaskSpec, source: Source, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "regional.domain.execution.imports._ends_within", lambda event, _: event.done_bytes
    )
    await harness.start()
    agent = await harness.agent()
    agent.starts_runs = False
    await harness.wait_connected()
    source.messages = 1
    snapshot = source.snapshot(7, [b"late"])
    task = assign(harness, spec, snapshot)
    await eventually(lambda: agent.runs, what="the early placement")
    blobs, (manifest,) = harness.blobs(task, run=2), snapshot.manifests
    chunk = asyncio.create_task(blobs.read(digest(b"late"), may_be_arriving=True))
    confirmation = asyncio.create_task(blobs.read(manifest, restores=True))
    assert await blobs.read(manifest, restores=True, may_be_arriving=True)
    assert not (await asyncio.wait([chunk, confirmation], timeout=0.3))[0]
    source.messages = 10**6
    assert await chunk == b"late"
    assert await confirmation
