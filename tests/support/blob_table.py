"""A table of references over a real blob root, and a node that uploads to a real region."""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from intertie.api.federation.v1 import blob_service_pb2 as pb
from intertie.base.clock import SystemClock
from intertie.base.interfaces import Clock
from intertie.model.manifest import Manifest, encode_manifest
from intertie.model.spec import FileRef
from serverlib.blobs.references import SHARD, References
from serverlib.blobs.service import BlobCaller, BlobServicer
from serverlib.blobs.store import BlobStore
from serverlib.model.store import Store
from serverlib.store.memory import MemoryStore


def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def manifest_of(*files: bytes) -> bytes:
    """Return the manifest of a tree in which each file is one blob."""
    refs = (FileRef(path=digest(each), sha256=digest(each), size=len(each)) for each in files)
    return encode_manifest(Manifest(files=tuple(refs)))


def stored_digests(root: Path | str) -> set[str]:
    """Return the digests of the files in a local blob root."""
    return {path.name for path in Path(root).glob("projects/*/??/*")}


async def open_table(
    root: Path, clock: Clock | None = None, store: Store | None = None
) -> References:
    """Load a table as a server does when it starts."""
    store = store or MemoryStore()
    epoch = (await store.acquire(SHARD)).epoch
    references = References(store, lambda: epoch, BlobStore(str(root)), clock or SystemClock())
    await references.load()
    return references


def open_service(blobs: BlobStore) -> BlobServicer:
    """Return a BlobService in which every caller sees every blob."""

    async def authorize(_: pb.BlobScope) -> BlobCaller:
        return BlobCaller(blobs)

    return BlobServicer(authorize)


@dataclass
class RunBlobs:
    """The calls of a node for one of its runs. They raise AioRpcError."""

    stub: Any
    scope: pb.BlobScope

    async def reserve(self, size: int, *, replace: bool = False) -> None:
        await self.stub.ReserveSpace(
            pb.ReserveSpaceRequest(scope=self.scope, size_bytes=size, replace=replace)
        )

    async def put_small_trees(self, blobs: Iterable[bytes], *result_manifests: str) -> bool:
        request = pb.UploadSmallTreesRequest(
            scope=self.scope, blobs=blobs, result_manifests=result_manifests
        )
        return bool((await self.stub.UploadSmallTrees(request)).is_stored)

    async def put(self, data: bytes) -> str:
        first = pb.UploadBlobRequest(sha256=digest(data), size_bytes=len(data), scope=self.scope)
        offsets = range(0, len(data), 1 << 20)
        rest = (pb.UploadBlobRequest(offset=at, data=data[at : at + (1 << 20)]) for at in offsets)
        stats = await self.stub.StatBlobs(
            pb.StatBlobsRequest(sha256=[first.sha256], scope=self.scope)
        )
        if not stats.blobs[0].exists:
            await self.stub.UploadBlob(iter([first, *rest]))
        return first.sha256

    async def read(
        self, sha256: str, *, restores: bool = False, may_be_arriving: bool = False
    ) -> bytes:
        task = self.scope.task if restores else ""
        request = pb.ReadBlobRequest(
            sha256=sha256, scope=self.scope, restoring_task=task, may_be_arriving=may_be_arriving
        )
        return b"".join([each.data async for each in self.stub.ReadBlob(request)])
