"""Upload the outputs that have a URI to S3."""

import asyncio
import glob
from collections.abc import Sequence

from edge_agent.data.jobs import Object, PutObjects
from edge_agent.data.transfers import Transfers
from edge_agent.staging.outputs import Outputs, select_outputs
from intertie.model.agent_session import StartRun
from intertie.model.outputs import is_declared
from intertie.model.spec import FileRef
from intertie.model.texts import abbreviated
from intertie.model.units import format_size
from intertie.model.variables import expand_uri
from intertie.tree.reader import TreeReader, link_destination

STALL_FACTOR = 5
"""Uploads retry this many times longer than downloads, because a failure wastes the whole run."""


async def export_outputs(transfers: Transfers, tree: TreeReader, start: StartRun) -> list[str]:
    """Upload the files of `start.exports`, and return messages for the user.

    Raises:
        IntertieError: The upload failed.
        RefusedError: There are too many files.
        OSError: The directory cannot be read.
    """
    entries = await asyncio.to_thread(select_outputs, tree, start.outputs, Outputs())
    files = {entry.path: entry for entry in entries if entry.is_file}
    objects, skipped = [], []
    for output in start.exports:
        uri = expand_uri("outputs", output.uri, start.execution.env)
        for entry in _selected(entries, output.path):
            content = files.get(link_destination(entry) if entry.symlink else entry.path)
            if content is None:
                skipped.append(repr(entry.path))
            else:
                target = _object_uri(uri, output.path, entry.path)
                objects.append(Object(uri=target, size=content.size, file=content))
    job = PutObjects(objects=tuple(objects), root=str(tree.root), uid=tree.uid)
    await transfers.run(start, "outputs.uri", job, stall_factor=STALL_FACTOR)
    size = format_size(sum(each.size for each in objects))
    messages = [f"uploaded {len(objects)} file(s), {size}, to S3"]
    if skipped:
        messages.append(f"S3 cannot hold these links or empty directories: {abbreviated(skipped)}")
    return messages


def _selected(entries: Sequence[FileRef], pattern: str) -> list[FileRef]:
    return [entry for entry in entries if is_declared([pattern], entry.path)]


def _object_uri(uri: str, pattern: str, path: str) -> str:
    """Name the object as `cp` would: a URI without a trailing slash renames a file or directory."""
    if uri.endswith("/") or uri.count("/") == 2 or glob.has_magic(pattern):
        return f"{uri.removesuffix('/')}/{path}"
    return uri + path.removeprefix(pattern)
