"""Uploads at a gateway belong to a project, are limited, and expire unless a task claims them."""

import hashlib
from collections.abc import Sequence
from pathlib import Path

import pytest

from intertie.base.interfaces import Now
from intertie.errors import IntertieError, Reason, error
from intertie.model.spec import FileRef, RunSpec, TaskSpec
from intertie.wire.payloads import encode_payload
from regional.adapters.payloads import PayloadStore
from regional.config import Config
from serverlib.blobs.store import BlobStore

DAY_MS = 86_400_000
SIZE = 400_000


class Region:
    """A payload store with a limit of 1 MiB, a manual clock and a fake federation."""

    def __init__(self, path: Path) -> None:
        self.config = Config.model_validate(
            {"region": "eu", "jurisdiction": "DE", "trust_domain": "x.example", "state_dir": path}
            | {"gateway": {"max_unclaimed": "1MiB", "max_stored": 5 * SIZE}}
        )
        self.blobs = BlobStore(str(path / "blobs"))
        self.utc_ms = path.stat().st_mtime_ns // 1_000_000
        self.claimed: set[str] | None = set()
        self.store = PayloadStore(self.config, self.blobs, self, self.check)

    def now(self) -> Now:
        return Now(0, "boot", self.utc_ms)

    async def check(self, digests: Sequence[str]) -> set[str]:
        if self.claimed is None:
            raise error(Reason.UNREACHABLE, "down")
        return self.claimed

    async def restart(self) -> None:
        self.store = PayloadStore(self.config, self.blobs, self, self.check)
        await self.store.load()

    async def submit(self, fill: int, project: str = "a") -> tuple[str, str]:
        """Upload a file and a payload, and return their digests."""
        file = await self.blobs.put(bytes([fill]) * SIZE)
        await self.store.reserve(project, file, SIZE)
        self.store.record_upload(project, file)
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
    await region.store.reserve("b", file, SIZE)
    with pytest.raises(IntertieError, match="has not uploaded"):
        await region.store.store("b", payload(file))
    assert await region.store.get("b", digest) is None


async def test_only_unclaimed_uploads_count_against_the_limit(region: Region) -> None:
    (_, first), _ = await region.submit(1), await region.submit(2)
    await region.restart()
    with pytest.raises(IntertieError, match=r"gateway\.max_unclaimed"):
        await region.submit(3)
    await region.submit(3, project="b")
    region.claimed, region.utc_ms = {first}, region.utc_ms + 2_000
    await region.submit(3)


async def test_unclaimed_uploads_expire_only_if_the_federation_confirms_it(region: Region) -> None:
    (kept_file, kept), (file, unclaimed) = await region.submit(1), await region.submit(2)
    region.claimed, region.utc_ms = None, region.utc_ms + 2 * DAY_MS
    with pytest.raises(IntertieError):
        await region.store.expire()
    region.claimed = {kept}
    assert set(await region.store.expire()) == {file, unclaimed}
    await region.restart()
    assert await region.store.get("a", unclaimed) is None
    assert (region.store.has_file(kept_file), region.store.has_file(file)) == (True, False)

    region.claimed, region.utc_ms = set(), region.utc_ms + 15 * DAY_MS
    await region.store.expire()
    assert not region.store.has_file(kept_file)
    assert await region.store.get("a", kept) is not None


async def test_uploads_that_tasks_use_are_limited_too(region: Region) -> None:
    for fill in range(4):
        _, digest = await region.submit(fill)
        await region.store.claim("a", digest)
    await region.restart()
    with pytest.raises(IntertieError, match=r"gateway\.max_stored"):
        await region.submit(4)
    await region.submit(4, project="b")


async def test_unfinished_uploads_count_against_the_limit(region: Region) -> None:
    region.store.check_pending("a", SIZE, pending=SIZE)
    with pytest.raises(IntertieError, match="unfinished or failed uploads"):
        region.store.check_pending("a", SIZE, pending=2 * SIZE)


async def test_unclaimed_upload_expires_after_a_day(region: Region) -> None:
    _, digest = await region.submit(1)
    region.utc_ms += (24 * 60 - 1) * 60_000
    assert not await region.store.expire()
    region.utc_ms += 3 * 60_000
    assert await region.store.expire()
    assert await region.store.get("a", digest) is None
