"""Store and read trees as a client does."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path

from intertie.model.manifest import MAX_BYTES, BundleRef, Manifest, decode_manifest, encode_manifest
from intertie.model.outputs import TaskOutput
from intertie.model.spec import FileRef
from intertie.model.task import OutputTree
from intertie.tree.contents import ReadBlob, TreeContents
from intertie.tree.outputs import ListingBudget, list_tree
from intertie.tree.packer import Listed, Packer, plan_tree
from intertie.tree.reader import TreeReader
from intertie.tree.sources import Bytes
from serverlib.blobs.store import BlobStore


async def read_tree(read: ReadBlob, digest: str) -> dict[str, bytes]:
    """Return the content of each regular file, by its path."""
    contents = TreeContents()
    files = {}
    for entry in await contents.add(decode_manifest(await read(digest, MAX_BYTES)), read):
        if entry.is_file:
            files[entry.path] = b"".join([piece async for piece in contents.read(entry)])
    return files


async def put_tree(put: Callable[[bytes], Awaitable[object]], directory: Path) -> str:
    """Store a directory, and return its digest."""
    reader = TreeReader(directory)
    tree = await Packer(reader).pack(plan_tree(map(Listed, reader.scan().entries)))
    for blob in tree.sources():
        await put(blob.read(0, blob.size))
    return tree.manifest.sha256


def bundled_tree(
    entries: Sequence[FileRef], content: bytes = b""
) -> tuple[OutputTree, dict[str, bytes]]:
    """Return a tree of one bundle, whatever its entries claim, and its blobs by digest."""
    index, data = Bytes(encode_manifest(Manifest(files=tuple(entries)))), Bytes(content)
    bundle = BundleRef(
        index=index.sha256, index_size=index.size, sha256=data.sha256, size=data.size
    )
    manifest = Bytes(encode_manifest(Manifest(bundles=(bundle,))))
    blobs = {blob.sha256: blob.data for blob in (manifest, index, data)}
    return OutputTree(sha256=manifest.sha256, size=data.size), blobs


def output_tree(files: Mapping[str, bytes]) -> tuple[OutputTree, dict[str, bytes]]:
    """Return the tree of some small files, and its blobs by digest."""
    entries = [FileRef(path=p, sha256=Bytes(d).sha256, size=len(d)) for p, d in files.items()]
    return bundled_tree(entries, b"".join(dict.fromkeys(files[path] for path in sorted(files))))


async def stored_outputs(blobs: BlobStore, trees: Sequence[OutputTree]) -> list[TaskOutput]:
    """Return the entries of a run's outputs."""
    outputs = []
    for tree in trees:
        outputs += await list_tree(tree, 1, blobs.read, ListingBudget(1 << 30), is_continued=False)
    return outputs
