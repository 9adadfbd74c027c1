"""A small input must not make the agent write more than its run may use."""

import asyncio
import hashlib
import random
import tracemalloc
from collections.abc import AsyncIterator, Sequence
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from edge_agent.node_disk.chunk_cache import ChunkCache
from edge_agent.node_disk.directories import Directories
from edge_agent.node_disk.directory_cache import DirectoryCache
from edge_agent.node_disk.steps import Prepared, StagingContext
from edge_agent.node_disk.trees import RunTrees
from edge_agent.run_files.inputs.data_step import InputStep
from edge_agent.run_files.inputs.remote import RemoteInputs
from edge_agent.run_files.inputs.site_cache import SiteInput
from edge_agent.run_files.transfer import files
from edge_agent.run_files.transfer.blobs import RegionBlobs
from edge_agent.run_files.transfer.files import FileStager
from edge_agent.run_files.transfer.jobs import SINGLE_FILE, Download, Job, Resolve, SourceVersion
from edge_agent.run_files.transfer.listing import FILES, write_listing
from intertie.api.federation.v1.blob_service_pb2 import AcceptedUrls, ReadBlobResponse
from intertie.errors import IntertieError, Reason
from intertie.model.manifest import Manifest, count_directories, merge_trees
from intertie.model.spec import DataItem, FileRef
from tests.support.edge_agent import TASK, key_of
from tests.support.fakes.region_server import start_command

MIB = 1 << 20
CONTENT = bytes(MIB // 2)
DIGEST = hashlib.sha256(CONTENT).hexdigest()


def deep(count: int) -> list[FileRef]:
    return [FileRef(path=f"{n}{'/d' * 499}", directory=True) for n in range(count)]


def blob(path: str, size: int) -> FileRef:
    return FileRef(path=path, sha256=DIGEST, size=size)


async def write(state: Path, entries: Sequence[FileRef], max_bytes: int = MIB) -> None:
    async def read_blob(request: Mock) -> AsyncIterator[ReadBlobResponse]:
        yield ReadBlobResponse(data=CONTENT[request.offset :])

    stub = Mock(ReadBlob=lambda request: Mock(__aiter__=lambda _: read_blob(request)))
    cache, blobs = (
        ChunkCache(state, 0),
        RegionBlobs(lambda: stub, random.Random(1), Mock(accepted=AcceptedUrls())),
    )
    (state / "work").mkdir(exist_ok=True)
    stager = FileStager(cache, blobs, Mock(command=start_command(TASK, ["true"])), "run.files")
    listed = await stager.add(Manifest(files=tuple(entries)))
    await stager.write(state / "work", listed, None, max_bytes)


def test_each_directory_is_counted_once() -> None:
    paths = ("a/b/x", "a-b/x", "ab/x", "a/b/c/x", "a/bc/x", "a/x", "x")
    entries = [*(blob(path, 0) for path in paths), FileRef(path="a/e", directory=True)]
    assert count_directories(entries) == len(["a", "a/b", "a-b", "ab", "a/b/c", "a/bc", "a/e"])


async def test_directories_count_against_the_disk(tmp_path: Path) -> None:
    with pytest.raises(IntertieError, match="more than the limit of 1"):
        await write(tmp_path, deep(1))
    assert not list((tmp_path / "work").iterdir())


async def test_directories_are_limited_on_any_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(files, "MAX_DIRECTORIES", 999)
    with pytest.raises(IntertieError, match="1000 directories"):
        await write(tmp_path, deep(2), 1 << 40)


@pytest.mark.parametrize("sizes", [[1, 1, 1, len(CONTENT)], [1], [len(CONTENT) + 1]])
async def test_a_false_size_is_the_error_of_the_user(tmp_path: Path, sizes: list[int]) -> None:
    with pytest.raises(IntertieError) as raised:
        await write(tmp_path, [blob(f"f{n}", size) for n, size in enumerate(sizes)])
    assert raised.value.reason is Reason.INVALID_FIELD
    assert not list((tmp_path / "work").iterdir())


def test_merging_deep_trees_needs_little_memory() -> None:
    tree = deep(20)
    tracemalloc.start()
    try:
        assert len(merge_trees([tree, tree])) == len(tree)
        assert tracemalloc.get_traced_memory()[1] < MIB
    finally:
        tracemalloc.stop()


async def stage(state: Path, transfers: Mock, data: Sequence[DataItem]) -> None:
    directories = Directories(state, None)
    directories.prepare()
    command = start_command(TASK, ["true"], data=tuple(data), disk=MIB)
    run = StagingContext(
        command=command,
        directories=RunTrees(directories).create(key_of(command), 0),
        uid=None,
        progress=lambda _: None,
    )
    cache = DirectoryCache(directories, MIB, "boot")
    transfers.uid = None
    remote = RemoteInputs(
        cache, transfers, partial(SiteInput, Mock(), Mock(), Mock()), directories.trees
    )
    await InputStep(cache, Mock(), Mock(), transfers, remote, Mock(), Mock()).prepare(
        run, Prepared()
    )


async def test_all_copies_of_inputs_must_fit_together(tmp_path: Path) -> None:
    async def transfer(_command: object, _field: str, job: Job, **_: object) -> SourceVersion:
        if isinstance(job, Resolve):
            write_listing(Path(job.target), [])
        if isinstance(job, Download):
            await asyncio.to_thread(Path(job.target, FILES).mkdir)
            await asyncio.to_thread(Path(job.target, FILES, SINGLE_FILE).write_bytes, CONTENT)
        return SourceVersion(id="1", is_file=True)

    data = [DataItem(name=name, uri="https://example.com/x", mode="copy") for name in "abc"]
    with pytest.raises(IntertieError, match=r"data\[2\].mode: the copies"):
        await stage(tmp_path, Mock(run=transfer), data)


@pytest.mark.parametrize("is_checked", [True, False])
async def test_keys_share_a_prefix_only_if_it_was_checked(tmp_path: Path, is_checked: bool) -> None:
    async def transfer(_command: object, _field: str, job: Job, **_: object) -> SourceVersion:
        if isinstance(job, Resolve):
            write_listing(Path(job.target), [])
        return SourceVersion(id="1", is_checked=is_checked)

    directories = Directories(tmp_path, None)
    directories.prepare()
    cache = DirectoryCache(directories, MIB, "boot")
    site = partial(SiteInput, Mock(), Mock(), Mock())
    remote = RemoteInputs(cache, Mock(run=transfer, uid=None), site, directories.trees)
    command = start_command(TASK, ["true"], disk=MIB)
    tree = RunTrees(directories).create(key_of(command), 0)
    paths = set()
    for key in ("ann", "bob", "ann"):
        secrets = {"AWS_SECRET_ACCESS_KEY": key}
        run = StagingContext(
            command=command, directories=tree, uid=None, progress=Mock(), secrets=secrets
        )
        paths.add(await remote.fetch(run, "data[0]", "s3://bucket/set/"))
    assert len(paths) == (1 if is_checked else 2)


async def test_a_download_of_empty_directories_is_stopped(tmp_path: Path) -> None:
    async def transfer(_command: object, _field: str, job: Job, **_: object) -> SourceVersion:
        if isinstance(job, Resolve):
            write_listing(Path(job.target), [])
        if isinstance(job, Download):
            await asyncio.to_thread(Path(job.target, "d/" * 300).mkdir, parents=True)
            await asyncio.Event().wait()
        return SourceVersion(id="1")

    with pytest.raises(IntertieError) as raised:
        async with asyncio.timeout(30):
            await stage(tmp_path, Mock(run=transfer), [DataItem(name="a", uri="s3://bucket/x/")])
    assert raised.value.reason is Reason.CACHE_FULL
