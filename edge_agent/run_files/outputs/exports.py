"""Upload the outputs that have a URI to S3."""

import asyncio
import glob
from itertools import takewhile

from edge_agent.run_files.outputs.selection import Outputs, select_outputs
from edge_agent.run_files.transfer.jobs import ExportWriter, Object, PutObjects
from edge_agent.run_files.transfer.transfers import Transfers
from intertie.base.values import changed
from intertie.model.arrays import INDEX_VARIABLE, array_id_of, member_id
from intertie.model.manifest import MAX_FILES
from intertie.model.names import TaskName, created_ms_of_id
from intertie.model.outputs import MAX_MATCH_STEPS, OutputPatterns
from intertie.model.texts import abbreviated
from intertie.model.units import format_size
from intertie.model.variables import expand_uri
from intertie.tree.reader import RefusedError, TreeReader, link_destination
from serverlib.model.agent_session import StartRun

MAX_OBJECTS = 4 * MAX_FILES
"""A file is uploaded once for each pattern that selects it."""
STALL_FACTOR = 5
"""Uploads retry this many times longer than downloads, because a failure wastes the whole run."""
_CLOCK_MARGIN_MS = 3_600_000
"""How far the clock of an S3 server may be behind that of the federation."""


async def export_outputs(transfers: Transfers, tree: TreeReader, start: StartRun) -> list[str]:
    """Upload the files of `start.exports`, and return messages for the user.

    Raises:
        IntertieError: The upload failed.
        RefusedError: There are too many files.
        OSError: The directory cannot be read.
    """
    objects, skipped = await asyncio.to_thread(_list_objects, tree, start)
    writer = _writer(start)
    job = PutObjects(objects=tuple(objects), root=str(tree.root), uid=tree.uid, writer=writer)
    await transfers.run(start, "outputs.uri", job, stall_factor=STALL_FACTOR)
    size = format_size(sum(each.size for each in objects))
    messages = [f"uploaded {len(objects)} file(s), {size}, to S3"]
    if skipped:
        messages.append(f"S3 cannot hold these links or empty directories: {abbreviated(skipped)}")
    return messages


def _writer(start: StartRun) -> ExportWriter:
    task_id = TaskName.parse(start.task).id
    writer = ExportWriter(name=f"{task_id}/{start.rank}", token=start.token)
    # Each start of a workspace or a replica does other work, so none replaces an earlier one.
    if start.workspace is not None or start.service is not None:
        return writer
    directories = set()
    for output in start.exports:
        uri = expand_uri("outputs", output.uri, start.execution.env)
        names = takewhile(lambda name: not glob.has_magic(name), output.path.split("/"))
        directories.add(_object_uri(uri, output.path, "/".join(names)))
    return changed(
        writer,
        directories=tuple(sorted(directories)),
        since_ms=created_ms_of_id(task_id) - _CLOCK_MARGIN_MS,
        is_first=start.token.epoch.n == 1 and start.token.sub <= 1,
        has_peers=_has_peers(start, task_id),
    )


def _has_peers(start: StartRun, task_id: str) -> bool:
    index = start.execution.env.get(INDEX_VARIABLE, "")
    distinctions = [] if start.nodes == 1 else ["INTERTIE_NODE_RANK"]
    if index.isdigit() and member_id(array_id_of(task_id), int(index)) == task_id:
        distinctions.append(INDEX_VARIABLE)
    return any(f"${{{name}}}" not in each.uri for name in distinctions for each in start.exports)


def _list_objects(tree: TreeReader, start: StartRun) -> tuple[list[Object], list[str]]:
    """Return the objects to upload, and the paths that S3 cannot hold."""
    entries = select_outputs(tree, start.outputs, Outputs())
    files = {entry.path: entry for entry in entries if entry.is_file}
    uris = [expand_uri("outputs", output.uri, start.execution.env) for output in start.exports]
    matcher = OutputPatterns([output.path for output in start.exports], MAX_MATCH_STEPS)
    objects, skipped = list[Object](), list[str]()
    for entry in entries:
        content = files.get(link_destination(entry) if entry.symlink else entry.path)
        for index in sorted(matcher.matching(entry.path)):
            if content is None:
                skipped.append(repr(entry.path))
            else:
                target = _object_uri(uris[index], start.exports[index].path, entry.path)
                objects.append(Object(uri=target, size=content.size, file=content))
        if len(objects) + len(skipped) > MAX_OBJECTS:
            raise RefusedError(f"there are more than {MAX_OBJECTS} objects to upload.")
    return objects, skipped


def _object_uri(uri: str, pattern: str, path: str) -> str:
    """Name the object as `cp` would: a URI without a trailing slash renames a file or directory."""
    if uri.endswith("/") or uri.count("/") == 2 or glob.has_magic(pattern):
        return f"{uri.removesuffix('/')}/{path}"
    return uri + path.removeprefix(pattern)
