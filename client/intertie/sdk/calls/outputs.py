"""List and download the outputs of a task. Everything that a region reports is untrusted."""

import hashlib
import logging
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing, contextmanager
from functools import partial
from pathlib import Path

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.lost_outputs import lost_outputs_error
from intertie.model.outputs import OutputPatterns, TaskOutput, merge_outputs
from intertie.model.result_runs import result_runs, superseded_runs
from intertie.model.task import OutputTree, Run, Task
from intertie.model.texts import abbreviated
from intertie.sdk.calls.download import download_entries, max_run_bytes
from intertie.sdk.calls.payloads import read_report, read_result, read_spec
from intertie.sdk.calls.prefetch import NOTHING, Prefetched
from intertie.sdk.calls.upload import OnProgress
from intertie.sdk.connection import Connection
from intertie.tree.contents import TreeContents, read_verified
from intertie.tree.download import check_download_size
from intertie.tree.outputs import (
    ListingBudget,
    list_tree,
    stream_output,
)
from intertie.tree.paths import local_name
from intertie.wire.tasks import run_from_pb

MAX_LISTING_BYTES = 2 << 30
"""About three million files."""

_log = logging.getLogger("intertie.files")


async def list_outputs(
    connection: Connection,
    task: Task,
    *,
    run: int = 0,
    only_declared: bool = True,
    max_bytes: int = MAX_LISTING_BYTES,
    prefetched: Prefetched = NOTHING,
) -> list[TaskOutput]:
    """Return the outputs of all ranks as one tree, sorted by path.

    `only_declared` leaves out files that the task's `outputs` does not name. Keep it if the files
    are written to a directory. `run` selects another run than the task's `result_run`.

    Raises:
        IntertieError: TOO_LARGE if the listing needs more than about `max_bytes` of memory.
    """
    outputs, budget = list[TaskOutput](), ListingBudget(max_bytes)
    continued = set[int]() if run else superseded_runs(task)
    for each in [r for r in task.runs if r.n == run] if run else result_runs(task):
        # Only the run's own region decides what it has written. A copy needs its proof.
        trees = prefetched.trees if each.stored_at == each.region else ()
        for tree in trees or await _trees(connection, task, each):
            if not (tree.is_saved and each.n in continued):
                open_blob = partial(_open_blob, connection, task, each.n, prefetched)
                outputs += await list_tree(tree, each.n, open_blob, budget, is_continued=False)
    undeclared = set[str]()
    if only_declared:
        patterns = OutputPatterns(await output_patterns(connection, task))
        undeclared = {output.path for output in outputs if not patterns.selects(output.path)}
    if undeclared:
        names = abbreviated([repr(path) for path in sorted(undeclared)])
        _log.warning("ignored files that the region reports but `outputs` does not name: %s", names)
    outputs = [output for output in outputs if output.path not in undeclared]
    merged = merge_outputs(outputs)
    return [changed(merged[path], path=path) for path in sorted(merged)]


async def download_outputs(
    connection: Connection,
    task: Task,
    outputs: Sequence[TaskOutput],
    directory: Path,
    on_progress: OnProgress | None,
    *,
    force: bool,
) -> list[Path]:
    """Write listed outputs below `directory` and return their paths; see `download_tree`."""
    warnings = await download_entries(
        directory,
        output_contents(connection, task, outputs),
        outputs,
        on_progress,
        force=force,
        max_bytes=max_output_bytes(task, outputs),
        declared=await output_patterns(connection, task),
    )
    for warning in warnings:
        _log.warning("%s", warning)
    return [directory / local_name(output.path) for output in outputs]


def output_contents(
    connection: Connection, task: Task, outputs: Sequence[TaskOutput]
) -> TreeContents:
    """Return a reader for listed outputs of a task."""

    async def read(run: int, sha256: str, size: int) -> bytes:
        return await read_verified(_stream(connection, task, run, sha256), sha256, size)

    readers = {output.run: partial(read, output.run) for output in outputs}
    contents = TreeContents()
    for output in outputs:
        contents.add_extents(output, output.extents, readers[output.run])
    return contents


def max_output_bytes(task: Task, outputs: Sequence[TaskOutput]) -> int:
    """Return the most that the runs of listed outputs can have written."""
    return max_run_bytes(task) * len({output.run for output in outputs})


async def read_output(
    connection: Connection, task: Task, output: TaskOutput
) -> AsyncGenerator[bytes, None]:
    """Stream one listed file. Raises DIGEST_MISMATCH instead of completing a damaged one."""
    check_download_size(output.size, max_run_bytes(task))
    digest = hashlib.sha256()
    left = output.size
    chunk = b""
    open_blob = partial(_stream, connection, task, output.run)
    async with aclosing(stream_output(output, 0, open_blob)) as stream:
        async for chunk in stream:
            digest.update(chunk)
            if left := left - len(chunk):
                yield chunk
    if digest.hexdigest() != output.sha256:
        raise error(Reason.DIGEST_MISMATCH, f"{output.path!r} differs from the region's listing.")
    yield chunk


async def output_patterns(connection: Connection, task: Task) -> list[str]:
    """Return the paths and globs that a task declares in `outputs`."""
    return [output.path for output in (await read_spec(connection, task)).outputs]


async def _trees(connection: Connection, task: Task, run: Run) -> Sequence[OutputTree]:
    """Return the trees of a run, also if its region withholds them or the task is abridged."""
    if not any(tree.is_summary for tree in run.outputs):
        return run.outputs
    if task.spec is not None and task.spec.payload is not None:
        with _explain_missing_copy(task, run.n):
            return (await read_report(connection, task, run)).outputs
    request = pb.GetRunRequest(name=f"{task.name}/runs/{run.n}")
    return run_from_pb(await connection.unary(TaskServiceStub, "GetRun", request)).outputs


def _open_blob(
    connection: Connection,
    task: Task,
    run: int,
    prefetched: Prefetched,
    sha256: str,
    offset: int,
    _size: int,
) -> AsyncGenerator[bytes, None]:
    if sha256 in prefetched.contents:
        return stream_of(prefetched.contents[sha256][offset:])
    return _stream(connection, task, run, sha256, offset)


async def stream_of(data: bytes) -> AsyncGenerator[bytes, None]:
    """Stream bytes that are in memory."""
    yield data


async def _stream(
    connection: Connection, task: Task, run: int, sha256: str, offset: int = 0, _size: int = 0
) -> AsyncGenerator[bytes, None]:
    """Stream a blob of a run from an offset to its end, resuming after a disconnect."""
    is_brief = connection.is_in_server  # A page of the console must not wait for minutes.
    region = next((each.stored_at for each in task.runs if each.n == run), task.region)

    def reopen() -> AsyncGenerator[pb.ReadTaskOutputResponse, None]:
        request = pb.ReadTaskOutputRequest(
            name=str(task.name), run=run, sha256=sha256, offset=offset
        )
        return read_result(connection, task, region, "ReadTaskOutput", request)

    with _explain_missing_copy(task, run):
        async with aclosing(connection.resumable_stream(reopen, is_brief=is_brief)) as responses:
            async for response in responses:
                offset += len(response.data)
                yield response.data


@contextmanager
def _explain_missing_copy(task: Task, n: int) -> Iterator[None]:
    """Replace the NOT_FOUND of a holder, which may delete its copy when it needs the space."""
    try:
        yield
    except IntertieError as exc:
        for run in task.runs:
            if run.n == n and exc.reason is Reason.NOT_FOUND and run.stored_at in run.copied_to:
                original = changed(run, holders=run.holders[:-1])
                raise lost_outputs_error(task, original.stored_at) from exc
        raise
