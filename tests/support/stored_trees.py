"""Read the trees that a test has made a node or a client store."""

from intertie.model.manifest import MAX_BYTES, decode_manifest
from intertie.tree.contents import ReadBlob, TreeContents


async def read_tree(read: ReadBlob, digest: str) -> dict[str, bytes]:
    """Return the content of each regular file, by its path."""
    contents = TreeContents()
    files = {}
    for entry in await contents.add(decode_manifest(await read(digest, MAX_BYTES)), read):
        if entry.is_file:
            files[entry.path] = b"".join([piece async for piece in contents.read(entry)])
    return files
