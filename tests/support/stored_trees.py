"""Store and read trees as a client does."""

from collections.abc import Awaitable, Callable
from pathlib import Path

from intertie.model.manifest import MAX_BYTES, decode_manifest
from intertie.tree.contents import ReadBlob, TreeContents
from intertie.tree.packer import Listed, Packer, plan_tree
from intertie.tree.reader import TreeReader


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
