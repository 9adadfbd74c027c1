"""Download a tree whose files are stored as blobs or inside bundles."""

from collections.abc import (
    AsyncGenerator,
    Collection,
    Sequence,
)
from contextlib import aclosing
from pathlib import Path

from intertie.model.manifest import tree_size
from intertie.model.outputs import TaskOutput
from intertie.model.spec import FileRef
from intertie.model.task import Task
from intertie.model.validate.requests import max_written_bytes
from intertie.sdk.calls.upload import OnProgress, Progress
from intertie.tree.contents import TreeContents
from intertie.tree.download import ReadFile, download_tree

Stream = AsyncGenerator[bytes, None]


def max_run_bytes(task: Task) -> int:
    """Return the size limit of a run's outputs, or of a snapshot. Regions cannot change it."""
    assert task.spec is not None, "GetTask returns the spec"
    return max_written_bytes(task.spec)


async def download_entries(
    directory: Path,
    contents: TreeContents,
    entries: Sequence[FileRef],
    on_progress: OnProgress | None,
    *,
    force: bool,
    max_bytes: int,
    declared: Collection[str] = (),
) -> list[str]:
    """Write entries of stored trees below `directory` and return warnings; see `download_tree`."""
    return await download_tree(
        directory,
        contents.in_stored_order(entries),
        counting_progress(contents.read, tree_size(entries), on_progress),
        force=force,
        declared=declared,
        max_bytes=max_bytes,
        chunked={entry.sha256 for entry in entries if not isinstance(entry, TaskOutput)},
    )


def counting_progress(read: ReadFile, total: int, on_progress: OnProgress | None) -> ReadFile:
    """Return a reader that also reports the bytes of a download of `total` bytes."""
    if on_progress is None:
        return read
    done = 0
    done_before: dict[str, int] = {}

    async def counted(entry: FileRef, offset: int) -> Stream:
        nonlocal done
        done = done_before.setdefault(entry.path, done) + offset
        async with aclosing(read(entry, offset)) as stream:
            async for chunk in stream:
                yield chunk
                done += len(chunk)
                on_progress(Progress(done, total))

    return counted
