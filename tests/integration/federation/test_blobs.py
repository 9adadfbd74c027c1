"""Access control, quotas and garbage collection of blobs on a real replica."""

import hashlib
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import grpc
import pytest

from federation.app import Application
from intertie.api.federation.v1 import blob_service_pb2 as blob_pb
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import IntertieError, Reason
from intertie.model.spec import FileRef, RunSpec
from tests.support.blob_table import RunBlobs
from tests.support.clock import ShiftedClock
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import (
    FederationHarness,
    make_create,
    make_request_id,
    refusal_of,
)
from tests.support.waiting import eventually

DATA = b"the weights of a project" * 1_000
SHA = hashlib.sha256(DATA).hexdigest()
ABSENT = hashlib.sha256(b"nobody has this").hexdigest()


@pytest.fixture
def blobs(harness: FederationHarness) -> Callable[..., BlobServiceStub]:
    """Return a factory of blob stubs, for the latest replica by default."""

    def stub(identity: str = "project/demo/ann", address: str = "") -> BlobServiceStub:
        address = address or harness.applications[-1].address
        return BlobServiceStub(harness.channel(address, identity))

    return stub


async def upload(stub: BlobServiceStub, data: bytes = DATA) -> None:
    sha256 = hashlib.sha256(data).hexdigest()
    first = blob_pb.UploadBlobRequest(
        residency={}, sha256=sha256, size_bytes=len(data), offset=0, data=data
    )
    await stub.UploadBlob(iter([first]))


async def read(stub: BlobServiceStub, sha256: str = SHA) -> bytes:
    return b"".join([c.data async for c in stub.ReadBlob(blob_pb.ReadBlobRequest(sha256=sha256))])


async def exists(stub: BlobServiceStub, sha256: str = SHA) -> bool:
    (stat,) = (await stub.StatBlobs(blob_pb.StatBlobsRequest(sha256=[sha256]))).blobs
    return bool(stat.exists)


def with_file(n: int = 1, *, sha256: str = SHA, **more: Any) -> pb.CreateTaskRequest:
    files = (FileRef(path="weights.bin", sha256=sha256, size=len(DATA)),)
    return make_create(n, run=RunSpec(command=("true",), files=files), **more)


# --- projects -------------------------------------------------------------------------------------


async def test_blob_is_visible_only_to_the_project_that_uploaded_it(
    replica: Application, blobs: Callable[..., BlobServiceStub]
) -> None:
    ann, bob, eve = blobs(), blobs("project/demo/bob"), blobs("project/other/eve")
    await upload(ann)
    assert await read(bob) == DATA
    assert await exists(bob)
    assert not await exists(eve)
    hidden = await refusal_of(eve.ReadBlob(blob_pb.ReadBlobRequest(sha256=SHA)))
    absent = await refusal_of(eve.ReadBlob(blob_pb.ReadBlobRequest(sha256=ABSENT)))
    assert hidden.reason is absent.reason is Reason.NOT_FOUND
    assert hidden.message.replace(SHA, "") == absent.message.replace(ABSENT, "")


async def test_knowing_a_digest_does_not_give_access_to_the_blob(
    replica: Application, blobs: Callable[..., BlobServiceStub]
) -> None:
    await upload(blobs())
    eve = blobs("project/other/eve")
    claim = blob_pb.UploadBlobRequest(residency={}, sha256=SHA, size_bytes=len(DATA), offset=0)
    refused = await refusal_of(eve.UploadBlob(iter([claim])))
    assert refused.reason is Reason.OFFSET_MISMATCH
    assert refused.metadata["expected_offset"] == "0"
    forged = blob_pb.UploadBlobRequest(
        residency={}, sha256=SHA, size_bytes=len(DATA), offset=0, data=b"x" * len(DATA)
    )
    assert (await refusal_of(eve.UploadBlob(iter([forged])))).reason is Reason.DIGEST_MISMATCH
    wrong_size = blob_pb.UploadBlobRequest(
        residency={}, sha256=SHA, size_bytes=3, offset=0, data=b"abc"
    )
    assert (await refusal_of(eve.UploadBlob(iter([wrong_size])))).reason is Reason.DIGEST_MISMATCH
    assert not await exists(eve)
    await upload(eve)
    assert await read(eve) == DATA


async def test_repeated_upload_sends_no_data(
    replica: Application, blobs: Callable[..., BlobServiceStub]
) -> None:
    ann = blobs()
    await upload(ann)
    again = blob_pb.UploadBlobRequest(residency={}, sha256=SHA, size_bytes=len(DATA), offset=0)
    assert (await ann.UploadBlob(iter([again]))).size_bytes == len(DATA)


async def test_blob_ownership_survives_a_restart(
    harness: FederationHarness, replica: Application, blobs: Callable[..., BlobServiceStub]
) -> None:
    await upload(blobs())
    await replica.stop()
    again = await harness.start()
    assert await read(blobs(address=again.address)) == DATA
    assert not await exists(blobs("project/other/eve", again.address))


# --- tasks ----------------------------------------------------------------------------------------


async def test_task_can_reference_only_blobs_of_its_project(
    harness: FederationHarness,
    replica: Application,
    blobs: Callable[..., BlobServiceStub],
    tasks: TaskServiceStub,
) -> None:
    await upload(blobs("project/other/eve"))
    for validate_only in (False, True):
        request = with_file()
        request.validate_only = validate_only
        refused = await refusal_of(tasks.CreateTask(request))
        assert refused.reason is Reason.INVALID_FIELD
        assert [v.field for v in refused.fields] == ["run.files[0].sha256"]
        assert SHA in refused.message
        assert "upload local files" in refused.remedy
    await upload(blobs())
    assert (await tasks.CreateTask(with_file())).name


async def test_batch_items_with_missing_blobs_fail_individually(
    blobs: Callable[..., BlobServiceStub], tasks: TaskServiceStub
) -> None:
    await upload(blobs())
    items = [
        pb.BatchCreateTasksItem(spec=request.spec, request_id=request.request_id)
        for request in (with_file(1), with_file(2, sha256=ABSENT), make_create(3))
    ]
    response = await tasks.BatchCreateTasks(
        pb.BatchCreateTasksRequest(parent="projects/demo", requests=items)
    )
    assert [bool(result.task) for result in response.results] == [True, False, True]
    assert ABSENT in response.results[1].status.message


async def test_item_with_a_missing_blob_and_a_bad_request_id_fails_alone(
    tasks: TaskServiceStub,
) -> None:
    items = [
        pb.BatchCreateTasksItem(spec=with_file(1).spec, request_id="no id\0"),
        pb.BatchCreateTasksItem(spec=make_create(2).spec, request_id=make_create(2).request_id),
    ]
    response = await tasks.BatchCreateTasks(
        pb.BatchCreateTasksRequest(parent="projects/demo", requests=items)
    )
    assert [bool(result.task) for result in response.results] == [False, True]


async def test_repeated_submission_succeeds_after_its_blob_is_deleted(
    harness: FederationHarness,
    replica: Application,
    blobs: Callable[..., BlobServiceStub],
    tasks: TaskServiceStub,
) -> None:
    await upload(blobs())
    created = await tasks.CreateTask(with_file())
    await tasks.CancelTask(pb.CancelTaskRequest(name=created.name, request_id=make_request_id(99)))
    await replica.stop()
    harness.overrides |= {"blob.retention": "10m", "blob.gc_interval": "1h"}
    for path in (harness.state / "blobs").rglob(SHA):
        path.unlink()
    again = await harness.start()
    stub = harness.tasks(again.address)
    assert (await stub.CreateTask(with_file())).name == created.name


# --- regions --------------------------------------------------------------------------------------


async def test_region_can_read_a_blob_only_while_its_live_task_needs_it(
    harness: FederationHarness,
    replica: Application,
    blobs: Callable[..., BlobServiceStub],
    tasks: TaskServiceStub,
    eu: FakeRegion,
) -> None:
    await upload(blobs())
    at_eu, at_us = blobs("eu:scheduler"), blobs("us:scheduler")
    created = await tasks.CreateTask(with_file())
    await eu.run_of(created.name)
    scope = blob_pb.BlobScope(task=created.name)
    assert await RunBlobs(at_eu, scope).read(SHA) == DATA
    assert (await refusal_of(RunBlobs(at_us, scope).read(SHA))).reason is Reason.NOT_FOUND
    await eu.end(created.name)

    async def is_hidden() -> bool:
        with suppress(grpc.aio.AioRpcError):
            return not await RunBlobs(at_eu, scope).read(SHA)
        return True

    await eventually(is_hidden)


# --- garbage collection -----------------------------------------------------------------------


async def test_unused_blob_is_deleted_after_the_retention_period(
    harness: FederationHarness, blobs: Callable[..., BlobServiceStub]
) -> None:
    clock = ShiftedClock()
    harness.overrides |= {"blob.retention": "10m", "blob.gc_interval": "50ms"}
    replica = await harness.start(clock)
    stub, tasks = blobs(address=replica.address), harness.tasks(replica.address)
    unneeded = b"nobody's" * 10
    await upload(stub)
    await upload(stub, unneeded)
    created = await tasks.CreateTask(with_file())
    clock.shift_ms = 25 * 3_600_000

    def there(sha256: str) -> bool:
        return bool(list((harness.state / "blobs").rglob(sha256)))

    await eventually(lambda: not there(hashlib.sha256(unneeded).hexdigest()))
    assert there(SHA), "a live task needs it"
    clock.shift_ms = 0
    assert await exists(stub)
    await tasks.CancelTask(pb.CancelTaskRequest(name=created.name, request_id=make_request_id(99)))
    clock.shift_ms = 50 * 3_600_000
    await eventually(lambda: not there(SHA))
    clock.shift_ms = 0
    assert not await exists(stub)
    refused = await refusal_of(tasks.CreateTask(with_file(2)))
    assert refused.reason is Reason.INVALID_FIELD
    await upload(stub)
    assert (await tasks.CreateTask(with_file(2))).name


async def test_pending_uploads_are_limited_per_project(
    harness: FederationHarness,
    blobs: Callable[..., BlobServiceStub],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("federation.config.MAX_PENDING_UPLOADS", 2)
    replica = await harness.start()
    ann, bob = blobs(address=replica.address), blobs("project/demo/bob", replica.address)

    async def part(stub: BlobServiceStub, number: int) -> IntertieError:
        sha256 = hashlib.sha256(b"%d" % number).hexdigest()
        first = blob_pb.UploadBlobRequest(
            residency={}, sha256=sha256, size_bytes=10, offset=0, data=b"part"
        )
        return await refusal_of(stub.UploadBlob(iter([first])))

    assert (await part(ann, 1)).reason is Reason.OFFSET_MISMATCH
    assert (await part(ann, 2)).reason is Reason.OFFSET_MISMATCH
    assert (await part(ann, 3)).reason is Reason.QUOTA_EXCEEDED
    assert (await part(bob, 3)).reason is Reason.QUOTA_EXCEEDED
    assert (await part(blobs("project/other/eve"), 3)).reason is Reason.OFFSET_MISMATCH


@pytest.mark.parametrize(
    ("sent", "failure"), [(39_999, Reason.OFFSET_MISMATCH), (40_000, Reason.DIGEST_MISMATCH)]
)
async def test_failed_uploads_count_against_the_quota_of_their_project(
    harness: FederationHarness, blobs: Callable[..., BlobServiceStub], sent: int, failure: Reason
) -> None:
    harness.overrides |= {"quotas.stored_bytes": "100000B"}
    await harness.start()

    async def attempt(user: str) -> Reason:
        first = blob_pb.UploadBlobRequest(
            residency={}, sha256=ABSENT, size_bytes=40_000, data=bytes(sent)
        )
        return (await refusal_of(blobs(f"project/{user}").UploadBlob(iter([first])))).reason

    reasons = [await attempt(user) for user in ("demo/a", "demo/b", "demo/c", "other/eve")]
    assert reasons == [failure, failure, Reason.QUOTA_EXCEEDED, failure]


async def test_size_limits_and_expiry_of_unfinished_uploads(
    harness: FederationHarness,
    blobs: Callable[..., BlobServiceStub],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = ShiftedClock()
    harness.overrides |= {"blob.max_size": "100000B", "blob.gc_interval": "50ms"}
    monkeypatch.setattr("federation.config.MAX_PENDING_BYTES", 150_000)
    monkeypatch.setattr("serverlib.blobs.references.UPLOAD_TIMEOUT_MS", 300_000)
    await harness.start(clock)
    stub = blobs()
    assert not await exists(stub)  # The replica deletes nothing until a call confirms its clock.

    async def begin(sha256: str, size: int) -> Reason:
        first = blob_pb.UploadBlobRequest(
            residency={}, sha256=sha256, size_bytes=size, data=bytes(size - 1)
        )
        return (await refusal_of(stub.UploadBlob(iter([first])))).reason

    assert await begin(SHA, 100_001) is Reason.TOO_LARGE
    assert await begin(SHA, 100_000) is Reason.OFFSET_MISMATCH
    assert await begin(ABSENT, 60_000) is Reason.QUOTA_EXCEEDED
    clock.shift_ms = 301_000
    await eventually(lambda: not any(harness.state.rglob(f"{SHA}.*")), what="an expired upload")
    clock.shift_ms = 0
    assert await begin(ABSENT, 60_000) is Reason.OFFSET_MISMATCH
