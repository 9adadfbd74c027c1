"""The blob store, on a local directory and in a real S3 bucket."""

import asyncio
import hashlib
import os
import random
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest.mock import Mock, patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from obstore.store import MemoryStore

from intertie.base.background import cancel_and_wait
from intertie.base.clock import SystemClock
from intertie.base.interfaces import StoreUnavailableError
from intertie.errors import IntertieError, Reason
from serverlib.blobs.root import DirectoryRoot
from serverlib.blobs.store import BlobLimits, BlobStat, BlobStore
from serverlib.blobs.uploads import usable_space
from serverlib.rpc.conditions import sources
from tests.support.s3_server import S3Server
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

_DATA = random.Random(300_000).randbytes(300_000)
_SHA = hashlib.sha256(_DATA).hexdigest()
_OTHER = hashlib.sha256(b"other").hexdigest()
_LIMITS = BlobLimits(
    max_blob_bytes=1_000_000, max_append_bytes=100_000, max_uploads=3, read_chunk_bytes=64 << 10
)

Open = Callable[[], BlobStore]


@pytest.fixture(scope="module")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with S3Server(tmp_path_factory.mktemp("s3")) as server, patch.dict(os.environ, server.env):
        yield server


@pytest.fixture(params=["directory", pytest.param("s3", marks=pytest.mark.heavy)])
def open_blobs(request: pytest.FixtureRequest, tmp_path: Path) -> Open:
    if request.param == "directory":
        return lambda: BlobStore(str(tmp_path / "blobs"), limits=_LIMITS)
    url = request.getfixturevalue("s3").uri(tmp_path.name)
    return lambda: BlobStore(url, staging=tmp_path / "staging", limits=_LIMITS)


@pytest.fixture
def blobs(open_blobs: Open) -> BlobStore:
    return open_blobs()


async def _upload(blobs: BlobStore, data: bytes = _DATA, owner: str = "") -> None:
    upload = await blobs.begin(hashlib.sha256(data).hexdigest(), len(data), owner=owner)
    for start in range(upload.offset, len(data), 70_000):
        await upload.append(start, data[start : start + 70_000])
    await upload.finish()


async def _read(blobs: BlobStore, offset: int = 0, limit: int = 0) -> bytes:
    return b"".join([chunk async for chunk in blobs.read(_SHA, offset, limit)])


def _reason(caught: pytest.ExceptionInfo[IntertieError]) -> Reason:
    return caught.value.reason


async def test_a_root_belongs_to_one_service(open_blobs: Open) -> None:
    await open_blobs().claim("region eu")
    await _upload(open_blobs())
    await open_blobs().claim("region eu")
    with pytest.raises(IntertieError, match="belongs to the region eu"):
        await open_blobs().claim("federation")


async def test_a_root_with_the_files_of_others_is_refused(blobs: BlobStore) -> None:
    await _upload(blobs.of("lab"))
    with pytest.raises(IntertieError, match=r"blobs: .* already has projects"):
        await blobs.claim("region eu")


async def test_a_start_does_not_wait_for_s3_and_claims_before_it_writes(tmp_path: Path) -> None:
    objects = MemoryStore()
    objects.put("blobs/intertie-owner", b"federation")
    is_up = threading.Event()

    def list_slowly(prefix: str) -> object:
        is_up.wait(WAIT_TIMEOUT_S)
        return objects.list_with_delimiter(prefix)

    client = Mock(wraps=objects, list_with_delimiter=list_slowly)
    with patch("serverlib.blobs.bucket.open_bucket", return_value=client):
        blobs = BlobStore("s3://bucket/blobs", staging=tmp_path)
    with patch("serverlib.blobs.store.CLAIM_WAIT_S", 0.01):
        await blobs.claim("region eu")
    is_up.set()
    with pytest.raises(IntertieError, match="belongs to the federation"):
        await blobs.put(b"data")


async def test_an_upload_is_hashed_while_it_arrives(tmp_path: Path) -> None:
    upload = await BlobStore(str(tmp_path)).begin(_SHA, len(_DATA))
    await upload.append(0, _DATA)
    (staged,) = (tmp_path / "uploads").iterdir()
    staged.write_bytes(bytes(len(_DATA)))  # A second pass would notice this.
    await upload.finish()


async def test_an_upload_is_published_although_its_caller_stops_waiting(blobs: BlobStore) -> None:
    async def exists() -> bool:
        return (await blobs.stat([_SHA]))[0].exists

    upload = await blobs.begin(_SHA, len(_DATA))
    for start in range(0, len(_DATA), 70_000):
        await upload.append(start, _DATA[start : start + 70_000])
    async with blobs.lock(_SHA):
        finishing = asyncio.create_task(upload.finish())
        await asyncio.sleep(0)
        await cancel_and_wait(finishing)
    await eventually(exists)
    assert (await blobs.begin(_SHA, len(_DATA))).offset == len(_DATA)


async def test_a_blob_is_read_back_in_chunks(blobs: BlobStore) -> None:
    await _upload(blobs)
    chunks = [chunk async for chunk in blobs.read(_SHA)]
    assert b"".join(chunks) == _DATA
    assert max(map(len, chunks)) <= _LIMITS.read_chunk_bytes


async def test_a_read_that_is_cancelled_while_it_opens_closes_the_file(tmp_path: Path) -> None:
    file, is_opening, may_open = Mock(), threading.Event(), threading.Event()

    def open_slowly(*_: object) -> Mock:
        is_opening.set()
        may_open.wait(WAIT_TIMEOUT_S)
        return file

    with patch.object(DirectoryRoot, "open", open_slowly):
        reading = asyncio.create_task(_read(BlobStore(str(tmp_path)), 0, 0))
        await eventually(is_opening.is_set)
        reading.cancel()
        await asyncio.wait([reading])
    may_open.set()
    await eventually(lambda: file.close.called)


@pytest.mark.parametrize(
    ("offset", "limit"),
    [(0, 10), (5, 0), (70_000, 100_000), (299_999, 0), (300_000, 0), (9, 1 << 30)],
)
async def test_read_returns_a_byte_range(blobs: BlobStore, offset: int, limit: int) -> None:
    await _upload(blobs)
    assert await _read(blobs, offset, limit) == _DATA[offset:][: limit or None]


async def test_read_past_the_end_reports_the_size(blobs: BlobStore) -> None:
    await _upload(blobs)
    with pytest.raises(IntertieError) as caught:
        await _read(blobs, 300_001)
    assert _reason(caught) is Reason.OFFSET_MISMATCH
    assert caught.value.metadata["expected_offset"] == "300000"


async def test_an_upload_is_invisible_until_it_is_finished(blobs: BlobStore) -> None:
    upload = await blobs.begin(_SHA, len(_DATA))
    await upload.append(0, _DATA[:50_000])
    assert await blobs.stat([_SHA]) == [BlobStat(_SHA, exists=False, size=50_000)]
    with pytest.raises(IntertieError) as caught:
        await _read(blobs)
    assert _reason(caught) is Reason.NOT_FOUND


async def test_upload_resumes_after_a_restart(open_blobs: Open) -> None:
    upload = await open_blobs().begin(_SHA, len(_DATA))
    await upload.append(0, _DATA[:50_000])
    again = open_blobs()
    resumed = await again.begin(_SHA, len(_DATA))
    assert resumed.offset == 50_000
    await _upload(again)
    assert await _read(again) == _DATA


async def test_finished_blob_survives_a_restart(open_blobs: Open) -> None:
    await _upload(open_blobs())
    assert await _read(open_blobs()) == _DATA


async def test_wrong_offset_reports_the_expected_one(blobs: BlobStore) -> None:
    upload = await blobs.begin(_SHA, len(_DATA))
    await upload.append(0, _DATA[:10])
    for wrong in (0, 9, 11):
        with pytest.raises(IntertieError) as caught:
            await upload.append(wrong, b"xx")
        assert _reason(caught) is Reason.OFFSET_MISMATCH
        assert caught.value.metadata["expected_offset"] == "10"
    assert await upload.append(10, _DATA[10:20]) == 20


async def test_concurrent_appends_at_one_offset_write_once(blobs: BlobStore) -> None:
    first, second = [await blobs.begin(_SHA, len(_DATA)) for _ in range(2)]
    outcomes = await asyncio.gather(
        first.append(0, _DATA[:1000]), second.append(0, _DATA[:1000]), return_exceptions=True
    )
    assert sorted(type(outcome).__name__ for outcome in outcomes) == ["CallerError", "int"]
    assert (await blobs.begin(_SHA, len(_DATA))).offset == 1000


async def test_upload_with_a_wrong_digest_is_discarded(blobs: BlobStore) -> None:
    upload = await blobs.begin(_OTHER, 5)
    await upload.append(0, b"wrong")
    with pytest.raises(IntertieError) as caught:
        await upload.finish()
    assert _reason(caught) is Reason.DIGEST_MISMATCH
    assert caught.value.metadata["found"] == hashlib.sha256(b"wrong").hexdigest()
    assert await blobs.stat([_OTHER]) == [BlobStat(_OTHER, exists=False, size=0)]
    await _upload(blobs, b"other")
    assert await blobs.get(_OTHER, 10) == b"other"


async def test_early_finish_reports_the_resume_offset(blobs: BlobStore) -> None:
    upload = await blobs.begin(_SHA, len(_DATA))
    await upload.append(0, _DATA[:10])
    with pytest.raises(IntertieError) as caught:
        await upload.finish()
    assert _reason(caught) is Reason.OFFSET_MISMATCH
    assert caught.value.metadata["expected_offset"] == "10"


async def test_repeated_upload_and_finish_are_idempotent(blobs: BlobStore) -> None:
    await _upload(blobs)
    upload = await blobs.begin(_SHA, len(_DATA))
    assert upload.offset == upload.size
    await upload.finish()
    await upload.finish()
    assert await _read(blobs) == _DATA
    with pytest.raises(IntertieError) as caught:
        await blobs.begin(_SHA, 5)
    assert [violation.field for violation in caught.value.fields] == ["size_bytes"]


async def test_one_owner_cannot_corrupt_the_upload_of_another(blobs: BlobStore) -> None:
    spoiler = await blobs.begin(_SHA, len(_DATA), owner="projects/bad")
    await spoiler.append(0, b"x" * 1000)
    assert (await blobs.begin(_SHA, len(_DATA), owner="projects/good")).offset == 0
    await _upload(blobs, owner="projects/good")
    assert await _read(blobs) == _DATA
    await spoiler.finish()


async def test_size_limits_are_enforced(blobs: BlobStore) -> None:
    with pytest.raises(IntertieError) as caught:
        await blobs.begin(_SHA, 1_000_001)
    assert _reason(caught) is Reason.TOO_LARGE
    upload = await blobs.begin(_SHA, 150_000)
    for data in (b"x" * 100_001, b"x" * 150_001):
        with pytest.raises(IntertieError) as caught:
            await upload.append(0, data)
        assert _reason(caught) is Reason.TOO_LARGE
    await upload.append(0, b"x" * 100_000)
    with pytest.raises(IntertieError) as caught:
        await upload.append(100_000, b"x" * 50_001)
    assert _reason(caught) is Reason.TOO_LARGE
    await _upload(blobs, owner="another")
    with pytest.raises(IntertieError) as caught:
        await blobs.get(_SHA, 299_999)
    assert _reason(caught) is Reason.TOO_LARGE


async def test_unfinished_uploads_are_limited_and_expire(blobs: BlobStore, tmp_path: Path) -> None:
    digests = [hashlib.sha256(b"%d" % i).hexdigest() for i in range(4)]
    for sha256 in digests[:3]:
        await (await blobs.begin(sha256, 10)).append(0, b"part")
    with pytest.raises(IntertieError) as caught:
        await blobs.begin(digests[3], 10)
    assert _reason(caught) is Reason.QUOTA_EXCEEDED
    old = next(tmp_path.rglob(f"{digests[0]}.*"))
    os.utime(old, ns=(0, 5_000 * 1_000_000))
    assert await blobs.collect_uploads(before_utc_ms=5_000) == 0
    assert await blobs.collect_uploads(before_utc_ms=5_001) == 1
    stats = await blobs.stat(digests)
    assert [(stat.exists, stat.size) for stat in stats] == [
        (False, 0),
        (False, 4),
        (False, 4),
        (False, 0),
    ]
    await blobs.begin(digests[3], 10)


async def test_upload_count_is_limited_per_owner(
    tmp_path: Path,
) -> None:
    limits = BlobLimits(max_owner_uploads=2)
    digests = [hashlib.sha256(b"%d" % i).hexdigest() for i in range(3)]
    for sha256 in digests[:2]:
        await BlobStore(str(tmp_path), limits=limits).begin(sha256, 10, owner="ann")
    blobs = BlobStore(str(tmp_path), limits=limits)  # counted again after a restart
    with pytest.raises(IntertieError) as caught:
        await blobs.begin(digests[2], 10, owner="ann")
    assert _reason(caught) is Reason.QUOTA_EXCEEDED
    await blobs.begin(digests[1], 10, owner="ann")  # an existing upload can resume
    await blobs.begin(digests[2], 10, owner="bob")
    await blobs.collect_uploads(before_utc_ms=1 << 50)
    await blobs.begin(digests[2], 10, owner="ann")


async def test_unfinished_bytes_are_limited_per_owner(tmp_path: Path) -> None:
    blobs = BlobStore(str(tmp_path), limits=BlobLimits(max_owner_bytes=300_000))
    first = await blobs.begin(_OTHER, 200_000, owner="ann")
    second = await blobs.begin(_SHA, len(_DATA), owner="ann")  # no data has been uploaded yet
    await first.append(0, b"x" * 200_000)
    await second.append(0, _DATA[:100_000])
    with pytest.raises(IntertieError) as caught:
        await second.append(100_000, b"x")
    assert _reason(caught) is Reason.QUOTA_EXCEEDED
    with pytest.raises(IntertieError) as caught:
        await blobs.begin("0" * 64, 1, owner="ann")
    assert _reason(caught) is Reason.QUOTA_EXCEEDED
    await _upload(blobs, owner="bob")
    with pytest.raises(IntertieError):
        await first.finish()  # digest mismatch: the upload is discarded
    assert await second.append(100_000, _DATA[100_000:110_000]) == 110_000


async def test_finished_upload_does_not_count_against_the_quota(tmp_path: Path) -> None:
    blobs = BlobStore(str(tmp_path), limits=BlobLimits(max_owner_uploads=1))
    for data in (b"one", b"two", b"three"):
        await _upload(blobs, data, owner="ann")


async def test_prove_requires_all_data_and_hides_an_existing_blob(
    blobs: BlobStore,
) -> None:
    await _upload(blobs)
    upload = await blobs.begin(_SHA, len(_DATA), owner="eve", prove=True)
    assert upload.offset == 0
    with pytest.raises(IntertieError) as caught:
        await upload.finish()
    assert _reason(caught) is Reason.OFFSET_MISMATCH
    wrong = await blobs.begin(_SHA, 3, owner="eve2", prove=True)  # the real size stays hidden
    await wrong.append(0, b"abc")
    with pytest.raises(IntertieError) as caught:
        await wrong.finish()
    assert _reason(caught) is Reason.DIGEST_MISMATCH
    for start in range(0, len(_DATA), 70_000):
        await upload.append(start, _DATA[start : start + 70_000])
    await upload.finish()
    await upload.finish()
    assert await _read(blobs) == _DATA


async def test_finish_verifies_without_the_blob_lock_and_publishes_with_it(
    blobs: BlobStore,
) -> None:
    wrong = await blobs.begin(_OTHER, 5, owner="eve")
    await wrong.append(0, b"wrong")
    right = await blobs.begin(_OTHER, 5, owner="ann")
    await right.append(0, b"other")
    seen = []

    async def then(sha256: str, size: int) -> None:
        assert blobs.lock(_OTHER).locked()
        seen.append((size, (await blobs.stat([sha256]))[0].exists))

    async with blobs.lock(_OTHER):
        with pytest.raises(IntertieError) as caught:
            await asyncio.wait_for(wrong.finish(), WAIT_TIMEOUT_S)
        assert _reason(caught) is Reason.DIGEST_MISMATCH
        finishing = asyncio.create_task(right.finish(then))
        assert not (await blobs.stat([_OTHER]))[0].exists
    await finishing
    assert seen == [(5, False)]


async def test_blob_deleted_during_a_repeated_upload_must_be_uploaded_again(
    blobs: BlobStore,
) -> None:
    early = await blobs.begin(_OTHER, 5, owner="ann")
    await early.append(0, b"wrong")  # never verified, because another owner finishes first
    await _upload(blobs, b"other")
    upload = await blobs.begin(_OTHER, 5)  # the blob exists, so no data is needed
    async with blobs.lock(_OTHER):
        finishing = [asyncio.create_task(u.finish()) for u in (early, upload)]
        await asyncio.wait(finishing, timeout=0.2)  # let both reach the blob lock
        await blobs.delete([_OTHER])
    for task in finishing:
        with pytest.raises(IntertieError) as caught:
            await task
        assert _reason(caught) in {Reason.OFFSET_MISMATCH, Reason.DIGEST_MISMATCH}
    assert not (await blobs.stat([_OTHER]))[0].exists


async def test_stat_hides_blobs_that_are_not_visible(blobs: BlobStore) -> None:
    await _upload(blobs)
    (hidden,) = await blobs.stat([_SHA], owner="eve", visible=())
    assert hidden == BlobStat(_SHA, exists=False, size=0)
    (shown,) = await blobs.stat([_SHA], owner="ann", visible={_SHA})
    assert shown == BlobStat(_SHA, exists=True, size=len(_DATA))


async def test_each_project_has_its_own_blobs(blobs: BlobStore) -> None:
    await _upload(blobs.of("ada"))
    await _upload(blobs.of("bob"), b"other")
    assert not (await blobs.of("bob").stat([_SHA]))[0].exists
    assert sorted([page async for page in blobs.list_all()]) == [("ada", [_SHA]), ("bob", [_OTHER])]


async def test_discarded_upload_restarts_from_zero(blobs: BlobStore) -> None:
    upload = await blobs.begin(_SHA, len(_DATA))
    await upload.append(0, _DATA[:10])
    await blobs.collect_uploads(before_utc_ms=1 << 50)
    with pytest.raises(IntertieError) as caught:
        await upload.append(10, _DATA[10:20])
    assert _reason(caught) is Reason.OFFSET_MISMATCH
    assert caught.value.metadata["expected_offset"] == "0"
    await _upload(blobs)
    assert await _read(blobs) == _DATA


async def test_a_deleted_blob_is_gone(blobs: BlobStore) -> None:
    await _upload(blobs)
    await blobs.delete([_SHA, _OTHER])
    assert await blobs.stat([_SHA]) == [BlobStat(_SHA, exists=False, size=0)]


@pytest.mark.parametrize("data", [b"", b"other", _DATA], ids=["empty", "small", "large"])
async def test_put_and_get_round_trip(blobs: BlobStore, data: bytes) -> None:
    sha256 = await blobs.put(data)
    assert sha256 == hashlib.sha256(data).hexdigest()
    assert await blobs.get(sha256, 1_000_000) == data
    assert await blobs.put(data) == sha256


@pytest.mark.parametrize(
    "digest", ["", "../" * 20 + "etc/passwd", _SHA.upper(), _SHA[:-1], _SHA + "\n", _SHA + "0"]
)
async def test_malformed_digests_are_rejected(blobs: BlobStore, digest: str) -> None:
    with pytest.raises(IntertieError) as caught:
        await blobs.begin(digest, 1)
    assert _reason(caught) is Reason.INVALID_FIELD
    for attempt in (blobs.stat([digest]), blobs.delete([digest]), blobs.get(digest, 1)):
        with pytest.raises(IntertieError):
            await attempt
    with pytest.raises(IntertieError):
        async for _ in blobs.read(digest):
            pass


@settings(max_examples=15, deadline=None)
@given(data=st.binary(max_size=2000), cuts=st.lists(st.integers(1, 500), max_size=6))
async def test_any_split_of_an_upload_gives_the_same_blob(
    tmp_path_factory: pytest.TempPathFactory, data: bytes, cuts: list[int]
) -> None:
    root = str(tmp_path_factory.mktemp("cuts"))
    sha256 = hashlib.sha256(data).hexdigest()
    for cut in [*cuts, 2000]:  # a new store for each piece simulates restarts
        piece = await BlobStore(root).begin(sha256, len(data))
        await piece.append(piece.offset, data[piece.offset : piece.offset + cut])
    await (await BlobStore(root).begin(sha256, len(data))).finish()
    assert await BlobStore(root).get(sha256, 2000) == data


async def test_directories_and_files_are_private(tmp_path: Path) -> None:
    blobs = BlobStore(str(tmp_path / "blobs"))
    await _upload(blobs)
    await blobs.begin(_OTHER, 5)
    modes = {path.is_dir(): path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")}
    assert modes == {True: 0o700, False: 0o600}


async def test_negative_sizes_and_offsets_name_the_field(tmp_path: Path) -> None:
    blobs = BlobStore(str(tmp_path))
    for attempt, field in (
        (blobs.begin(_SHA, -1), "size_bytes"),
        (anext(aiter(blobs.read(_SHA, -1))), "offset"),
        (anext(aiter(blobs.read(_SHA, 0, -1))), "limit"),
    ):
        with pytest.raises(IntertieError) as caught:
            await attempt
        assert [violation.field for violation in caught.value.fields] == [field]


async def test_remote_root_requires_a_staging_directory() -> None:
    with pytest.raises(IntertieError) as caught:
        BlobStore("s3://somewhere")
    assert [violation.field for violation in caught.value.fields] == ["staging"]


async def test_one_project_cannot_take_all_unfinished_uploads(tmp_path: Path) -> None:
    blobs = BlobStore(str(tmp_path), limits=BlobLimits(max_uploads=6))
    for user in "abc":
        await blobs.of("greedy").begin(_SHA, 10, owner=user)
    with pytest.raises(IntertieError, match="3 unfinished"):
        await blobs.of("greedy").begin(_SHA, 10, owner="d")
    await blobs.of("vision").begin(_SHA, 10, owner="ann")


async def test_rejected_bytes_count_across_a_restart_until_they_expire(tmp_path: Path) -> None:
    for _ in range(2):
        upload = await BlobStore(str(tmp_path)).of("lab").begin(_SHA, 5, owner="eve")
        await upload.append(0, b"wrong")
        with pytest.raises(IntertieError, match="have the digest"):
            await upload.finish()
    blobs = BlobStore(str(tmp_path))
    assert blobs.of("lab").pending_bytes(_SHA, owner="eve") == 10
    await blobs.collect_uploads(before_utc_ms=1 << 50)
    assert blobs.of("lab").pending_bytes(_SHA, owner="eve") == 0


async def test_root_that_cannot_be_created_is_unavailable(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(StoreUnavailableError, match="file"):
        BlobStore(str(tmp_path / "file"))


@pytest.mark.parametrize(
    ("disk_mib", "free_mib", "passed"),
    [
        (512, 48, True),
        (512, 24, True),
        (512, 23, False),
        (1 << 20, 512, True),
        (1 << 20, 511, False),
    ],
)
async def test_the_disk_check_needs_half_of_what_blobs_leave_free(
    tmp_path: Path, disk_mib: int, free_mib: int, passed: bool
) -> None:
    with patch("shutil.disk_usage", return_value=Mock(total=disk_mib << 20, free=free_mib << 20)):
        assert usable_space(tmp_path)[1] <= 0
        (condition,) = await sources.disk("eu", tmp_path)(SystemClock().now())
    assert condition.passed is passed


async def test_full_disk_rejects_data_and_keeps_the_offset(small_disk: Path) -> None:
    ballast = small_disk / "ballast"
    ballast.write_bytes(bytes(usable_space(small_disk)[1] - 100_000))
    blobs = BlobStore(str(small_disk / "blobs"))
    upload = await blobs.begin(_SHA, len(_DATA))
    await upload.append(0, _DATA[:50_000])
    with pytest.raises(StoreUnavailableError):
        await upload.append(50_000, _DATA[50_000:])
    assert (await blobs.begin(_SHA, len(_DATA))).offset == 50_000
    ballast.unlink()
    await _upload(blobs)
    assert await _read(blobs) == _DATA


async def test_small_blobs_appear_only_after_they_are_recorded(blobs: BlobStore) -> None:
    contents = {hashlib.sha256(data).hexdigest(): data for data in (b"other", _DATA)}

    async def refuse() -> None:
        assert not any(stat.exists for stat in await blobs.stat(list(contents)))
        raise StoreUnavailableError("the database is full")

    with pytest.raises(StoreUnavailableError):
        await blobs.put_all(contents, refuse)
    assert not any(stat.exists for stat in await blobs.stat(list(contents)))

    await blobs.put(b"other")
    await blobs.put_all(contents, lambda: asyncio.sleep(0))
    assert {each: await blobs.get(each, len(_DATA)) for each in contents} == contents
