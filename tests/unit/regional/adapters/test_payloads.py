"""Uploads at a gateway belong to a project, and expire unless a task claims them."""

import hashlib
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import pytest

from intertie.base.interfaces import Now
from intertie.errors import IntertieError, Reason, error
from intertie.model.spec import FileRef, RunSpec, TaskSpec
from intertie.wire.payloads import encode_payload
from regional.adapters.payloads import PayloadStore
from regional.config import Config
from regional.data_plane import check_upload
from serverlib.blobs.client_uploads import ClientUploads
from serverlib.blobs.space import StoreSpace
from serverlib.store.memory import MemoryStore
from tests.support.blob_table import open_table

DAY_MS = 86_400_000
SIZE = 400_000


class Region:
    """A payload store with a manual clock and a fake federation."""

    def __init__(self, path: Path) -> None:
        self.config = Config.model_validate(
            {"region": "eu", "jurisdiction": "DE", "trust_domain": "x.example", "state_dir": path}
            | {"gateway": {"max_stored": 5 * SIZE}}
        )
        self.rows = MemoryStore()
        self.utc_ms = path.stat().st_mtime_ns // 1_000_000
        self.claimed: set[str] | None = set()

    def now(self) -> Now:
        return Now(0, "boot", self.utc_ms)

    async def check(self, _federation: str, digests: Sequence[str]) -> set[str]:
        if self.claimed is None:
            raise error(Reason.UNREACHABLE, "down")
        return self.claimed

    async def restart(self) -> None:
        self.table = await open_table(self.config.state_dir / "blobs", self, self.rows)
        self.uploads = ClientUploads(StoreSpace(self.table), partial(check_upload, self.config))
        self.store = PayloadStore(self.config, self.uploads, self, self.check)
        await self.store.load()

    async def files(self, *digests: str) -> set[str]:
        await self.table.expire(partial(self.uploads.review, needed=()))
        return set(await self.uploads.uploaded("ada", digests))

    async def submit(self, fill: int, project: str = "ada") -> tuple[str, str]:
        """Upload a file and a payload, and return their digests."""
        record = partial(self.uploads.record, project)
        file = await self.table.blobs.of(project).put(bytes([fill]) * SIZE, record=record)
        await self.store.store(project, payload(file))
        return file, hashlib.sha256(payload(file)).hexdigest()


def payload(file: str) -> bytes:
    return encode_payload(TaskSpec(run=RunSpec(files=(FileRef(path="f", sha256=file, size=SIZE),))))


@pytest.fixture
async def region(tmp_path: Path) -> Region:
    region = Region(tmp_path)
    await region.restart()
    return region


async def test_another_project_cannot_use_an_upload_by_its_digest(region: Region) -> None:
    file, digest = await region.submit(1)
    with pytest.raises(IntertieError, match="has not uploaded"):
        await region.store.store("bob", payload(file))
    assert await region.store.get("bob", digest) is None


async def test_unclaimed_uploads_expire_only_if_the_federation_confirms_it(region: Region) -> None:
    (kept_file, kept), (file, unclaimed) = await region.submit(1), await region.submit(2)
    region.claimed, region.utc_ms = None, region.utc_ms + 2 * DAY_MS
    with pytest.raises(IntertieError):
        await region.store.expire()
    region.claimed = {kept}
    assert await region.store.expire() == 1
    await region.restart()
    assert await region.store.get("ada", unclaimed) is None
    assert await region.files(kept_file, file) == {kept_file}

    region.claimed, region.utc_ms = set(), region.utc_ms + 15 * DAY_MS
    await region.store.expire()
    assert not await region.files(kept_file)
    assert await region.store.get("ada", kept) is not None


@pytest.mark.parametrize("run_days", [13, 30])
async def test_the_retention_of_files_starts_when_their_task_ends(
    region: Region, run_days: int
) -> None:
    file, _ = await region.submit(1)
    for _day in range(run_days):
        region.utc_ms += DAY_MS
        await region.table.expire(lambda due: region.uploads.review(due, {file}, 14 * DAY_MS))
    for days, left in ((12, {file}), (3, set())):
        region.utc_ms += days * DAY_MS
        assert await region.files(file) == left


async def test_stored_and_unfinished_uploads_count_against_the_limit(region: Region) -> None:
    for fill in range(4):
        await region.submit(fill)
    await region.restart()
    left = 5 * SIZE - region.uploads.stored_bytes("ada")
    assert left < SIZE
    await region.uploads.admit("ada", left)
    await region.uploads.admit("bob", SIZE)
    for size, pending in ((left + 1, 0), (left, 1)):
        with pytest.raises(IntertieError, match=r"gateway\.max_stored"):
            await region.uploads.admit("ada", size, pending=pending)


async def test_unclaimed_upload_expires_after_a_day(region: Region) -> None:
    _, digest = await region.submit(1)
    region.utc_ms += (24 * 60 - 1) * 60_000
    assert not await region.store.expire()
    region.utc_ms += 3 * 60_000
    assert await region.store.expire()
    assert await region.store.get("ada", digest) is None
