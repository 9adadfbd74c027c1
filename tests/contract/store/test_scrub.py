"""A store finds its damaged blobs, and only those, and takes them again."""

import errno
import io
import os
from collections.abc import AsyncGenerator, Iterator
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import patch

import pytest

from intertie.base.interfaces import StoreUnavailableError
from intertie.base.values import changed
from regional.storage.pull import Puller, PullSource
from serverlib.blobs.references import SHARD, References, StorageClass
from serverlib.blobs.root import BlobFile
from serverlib.blobs.scrub import SAVE_MS, Scrubber
from serverlib.blobs.space import StoreSpace
from serverlib.blobs.store import BlobHealth, BlobStore
from serverlib.store.memory import MemoryStore
from tests.support.blob_table import digest, manifest_of
from tests.support.clock import FakeClock
from tests.support.s3_server import S3Server

FILES = (b"first", b"second", b"third")
MANIFEST = manifest_of(*FILES)
SERVED = {digest(data): data for data in (*FILES, MANIFEST)}
DAY_MS = 86_400_000


@dataclass
class Server:
    url: str
    scratch: Path
    store: MemoryStore
    clock: FakeClock

    async def start(self) -> None:
        epoch = (await self.store.acquire(SHARD)).epoch
        blobs = BlobStore(self.url, staging=self.scratch / "staging")
        self.table = References(self.store, lambda: epoch, blobs, self.clock)
        self.blobs = blobs.of("ada")
        self.scrubber = Scrubber(self.table, DAY_MS, 1 << 40)
        self.tree = self.table.new("ada", "t", "a", StorageClass.RESULT)
        await self.table.load()
        await self.scrubber.load()

    async def pull(self) -> list[bytes]:
        """Copy the tree, and return what its source had to send."""
        sent = []

        async def read(sha256: str, _: int) -> AsyncGenerator[bytes, None]:
            sent.append(SERVED[sha256])
            yield SERVED[sha256]

        tree = changed(self.tree, trees=((digest(MANIFEST),),))
        await Puller(StoreSpace(self.table)).pull(tree, PullSource(read=read, tasks=["t"]))
        return sent

    def damage(self, original: bytes, content: bytes | None) -> None:
        self.blobs.root.delete(digest(original))
        if content is not None:
            (self.scratch / "rot").write_bytes(content)
            self.blobs.root.adopt(self.scratch / "rot", digest(original))

    def quarantined(self) -> list[bytes]:
        if (bucket := self.blobs.bucket) is None:
            return [path.read_bytes() for path in self.scratch.rglob("*.damaged")]
        keys = [each["path"] for each in bucket._store.list(bucket._prefix).collect()]
        return [bytes(bucket._store.get(key).bytes()) for key in keys if key.endswith(".damaged")]


@pytest.fixture(scope="module")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with S3Server(tmp_path_factory.mktemp("s3")) as server, patch.dict(os.environ, server.env):
        yield server


@pytest.fixture(params=["directory", pytest.param("s3", marks=pytest.mark.heavy)])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    if request.param == "s3":
        return str(request.getfixturevalue("s3").uri(tmp_path.name))
    return str(tmp_path / "blobs")


@pytest.fixture
async def server(url: str, tmp_path: Path) -> Server:
    server = Server(url, tmp_path, MemoryStore(), FakeClock())
    await server.start()
    await server.pull()
    server.clock.advance(DAY_MS / 1000)
    return server


@pytest.mark.parametrize("content", [b"fir5t", b"", None])
async def test_a_damaged_blob_is_listed_until_it_is_sent_again(
    server: Server, content: bytes | None
) -> None:
    server.damage(b"first", content)
    assert await server.scrubber.scrub() == 1
    await server.start()
    await server.scrubber.review()
    assert server.scrubber.damaged() == {"ada": [digest(b"first")]}
    assert server.quarantined() == ([] if content is None else [content])

    assert await server.pull() == [b"first"]
    await server.scrubber.review()
    assert (server.scrubber.damaged(), server.quarantined()) == ({}, [])
    assert await server.blobs.get(digest(b"first"), 9) == b"first"


async def test_a_pull_replaces_a_damaged_manifest_and_a_truncated_blob(server: Server) -> None:
    server.damage(MANIFEST, MANIFEST[::-1])
    server.damage(b"first", b"fi")
    assert await server.pull() == [MANIFEST, b"first"]
    assert await server.scrubber.scrub() == 0


async def test_deleted_data_does_not_stay_in_quarantine(server: Server) -> None:
    server.damage(b"first", b"fir5t")
    with patch("serverlib.blobs.bucket._MAX_COPY_BYTES", 1):
        await server.scrubber.scrub()
    assert server.quarantined() == [b"fir5t"]
    await server.table.drop(server.tree)
    assert await server.scrubber.review() == 1
    assert not server.quarantined()


async def test_only_a_second_bad_read_quarantines_a_blob(server: Server) -> None:
    root, sha256 = server.blobs.root, digest(b"first")
    bad_sector = OSError(errno.EIO, "Input/output error")
    for glitch in (io.BytesIO(b"fir5t"), bad_sector):
        with patch.object(root, "open", side_effect=[glitch, root.open(sha256)]):
            assert await server.blobs.check(sha256) is BlobHealth.INTACT
    with patch.object(root, "open", side_effect=OSError("the store is unreachable")):
        assert await server.scrubber.scrub() == 0
    with patch.object(root, "open", side_effect=bad_sector):
        assert await server.blobs.check(sha256) is BlobHealth.DAMAGED


async def test_a_pass_continues_after_a_restart_and_then_rests(server: Server) -> None:
    opened: list[str] = []

    def open_two(sha256: str) -> BlobFile:
        if len(opened) == 2:
            raise OSError("the store is unreachable")
        opened.append(sha256)
        server.clock.advance(SAVE_MS / 1000)
        return io.BytesIO(SERVED[sha256])

    with (
        patch.object(server.blobs.root, "open", open_two),
        patch.object(server.blobs.root, "size", side_effect=OSError),
        pytest.raises(StoreUnavailableError),
    ):
        await server.scrubber.scrub()
    for data in SERVED.values():
        server.damage(data, b"rot")
    for _ in range(2):
        await server.start()
        await server.scrubber.scrub()
        assert set(server.scrubber.damaged()["ada"]) == SERVED.keys() - opened
    server.clock.advance(DAY_MS / 1000)
    assert await server.scrubber.scrub() == 2
