"""Snapshots that come from another region."""

import hashlib
from collections.abc import Callable
from unittest.mock import patch

import pytest

from intertie.base.clock import SystemClock
from intertie.errors import IntertieError
from intertie.model.manifest import Manifest, encode_manifest
from intertie.model.spec import FileRef
from regional.adapters import snapshot_transfer
from serverlib.blobs.store import BlobStore
from tests.support.regional_harness import RegionHarness, commit_loop_of


async def test_manifests_of_all_ranks_share_one_limit_on_blobs(
    harness: RegionHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_transfer, "MAX_BLOBS", 2)
    region = await harness.start()
    blobs = BlobStore(region.config.blobs_url)
    transfer = snapshot_transfer.SnapshotTransfer(commit_loop_of(region), blobs, SystemClock())
    files = [FileRef(path="shard", sha256=f"{n:064x}", size=1, mode=0o644) for n in range(3)]
    manifests = [await blobs.put(encode_manifest(Manifest(files=(file,)))) for file in files]

    async def copy(_sha256: str, _size: int | None, _on_offset: Callable[[int], None]) -> None:
        """The manifests are in the store already."""

    assert len(await transfer.list_blobs("demo", manifests[:2], copy, max_bytes=1)) == 2
    with pytest.raises(IntertieError, match="more than 2 blobs"):
        await transfer.list_blobs("demo", manifests, copy, max_bytes=1)


async def test_a_resumed_transfer_looks_up_only_what_is_missing_or_was_deleted(
    harness: RegionHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_transfer, "MAX_TRANSFERS", 1)
    region = await harness.start()
    blobs = BlobStore(region.config.blobs_url)
    transfer = snapshot_transfer.SnapshotTransfer(commit_loop_of(region), blobs, SystemClock())
    contents = {hashlib.sha256(data).hexdigest(): data for data in (b"a", b"b", b"c")}
    kept, deleted, last = contents
    requested, progress = list[str](), snapshot_transfer.TransferProgress()

    async def copy(sha256: str, _size: int | None, _on_offset: Callable[[int], None]) -> None:
        requested.append(sha256)
        if len(requested) == len(contents):
            raise ConnectionError
        await blobs.put(contents[sha256])

    with pytest.raises(ConnectionError):
        await transfer.fetch_blobs("demo", dict.fromkeys(contents, 1), copy, progress=progress)
    await blobs.delete(deleted)
    with patch.object(blobs, "stat", wraps=blobs.stat) as stat:
        await transfer.fetch_blobs("demo", dict.fromkeys(contents, 1), copy, progress=progress)
    assert requested[3:] == [deleted, last]
    assert not any(kept in call.args[0] for call in stat.call_args_list)
    assert (progress.skipped_bytes, progress.done_bytes) == (1, 3)
