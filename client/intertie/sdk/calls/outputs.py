"""List and download the outputs of a task. Everything that a region reports is untrusted."""

import hashlib
import logging
import math
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing, contextmanager
from pathlib import Path

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.lost_outputs import lost_outputs_error
from intertie.model.outputs import (
    BUNDLE_PREFIX,
    OutputPatterns,
    TaskOutput,
    continued_runs,
    merge_outputs,
)
from intertie.model.spec import FileRef
from intertie.model.task import Task
from intertie.model.texts import abbreviated
from intertie.sdk.calls.download import download_files, max_run_bytes
from intertie.sdk.calls.payloads import read_report, read_result, read_spec
from intertie.sdk.calls.upload import OnProgress
from intertie.sdk.connection import Connection
from intertie.tree.download import check_download_size
from intertie.tree.outputs import ListingBudget, expand_bundle, stored_output
from intertie.tree.paths import local_name
from intertie.wire.tasks import TASK_OUTPUT

_log = logging.getLogger("intertie.files")


async def list_outputs(
    connection: Connection,
    task: Task,
    *,
    run: int = 0,
    only_declared: bool = True,
    max_bytes: float = math.inf,
) -> list[TaskOutput]:
    """Return the outputs of all runs and ranks as one tree, sorted by path.

    `only_declared` leaves out files that the task's `outputs` does not name. Keep it if the files
    are written to a directory. It also warns about files that a later run has replaced or hidden.
    `run` selects the outputs of one run.

    Raises:
        IntertieError: TOO_LARGE if the listing needs more than about `max_bytes` of memory.
    """
    outputs, budget = list[TaskOutput](), ListingBudget(max_bytes)
    stored = await _stored_outputs(connection, task, budget)
    shrunk = []
    for output in stored:
        is_bundle = output.path.startswith(BUNDLE_PREFIX)
        if run and output.run != run:
            continue
        if not run and is_bundle and output.is_continued:
            # Its region may be gone, so only its size can show that a later run lacks files.
            if output.size > sum(later.size for later in stored if later.run > output.run):
                shrunk.append(changed(output, path="*"))
            continue
        if is_bundle:
            stream = _stream(connection, task, output.run, output.path, output.rank, 0)
            outputs += await expand_bundle(output, stream, budget)
        else:
            outputs.append(output)
    undeclared = set[str]()
    if only_declared:
        patterns = OutputPatterns(await _patterns(connection, task))
        undeclared = {output.path for output in outputs if not patterns.selects(output.path)}
    if undeclared:
        names = abbreviated([repr(path) for path in sorted(undeclared)])
        _log.warning("ignored files that the region reports but `outputs` does not name: %s", names)
    outputs = [output for output in outputs if output.path not in undeclared]
    tree = merge_outputs([output for output in outputs if run or not output.is_continued])
    if only_declared and not run and len(task.runs) > 1:
        await _warn_about_hidden(connection, task, outputs + shrunk, list(tree.values()))
    return [changed(tree[path], path=path) for path in sorted(tree)]


async def _warn_about_hidden(
    connection: Connection, task: Task, outputs: Sequence[TaskOutput], shown: Sequence[TaskOutput]
) -> None:
    """Name the files of earlier runs that the tree lacks, unless a later run continued them."""
    versions = {(output.path, output.sha256, output.symlink) for output in shown}
    paths = {output.path for output in shown}
    spec = await read_spec(connection, task)
    exported = OutputPatterns([output.path or "*" for output in spec.outputs if output.uri])
    hidden: dict[int, set[str]] = {}
    for output in outputs:
        if output.directory or (output.path, output.sha256, output.symlink) in versions:
            continue
        if not (output.is_continued and (output.path in paths or exported.matching(output.path))):
            hidden.setdefault(output.run, set()).add(repr(output.path))
    for n, names in sorted(hidden.items()):
        _log.warning(
            "a later run has replaced or left out files of run %d: %s; to get them: %s",
            n,
            abbreviated(sorted(names)),
            f"intertie task outputs {task.id} --run {n} --download DIR",
        )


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
    files = {
        FileRef(**{name: getattr(output, name) for name in FileRef.__struct_fields__}): (
            (output.run, output.stored_path, output.rank),
            output.stored_offset,
        )
        for output in outputs
    }
    warnings = await download_files(
        directory,
        files,
        lambda blob, offset: _stream(connection, task, *blob, offset),
        on_progress,
        force=force,
        max_bytes=max_run_bytes(task) * len({output.run for output in outputs}),
        declared=await _patterns(connection, task),
    )
    for warning in warnings:
        _log.warning("%s", warning)
    return [directory / local_name(output.path) for output in outputs]


async def read_output(
    connection: Connection, task: Task, output: TaskOutput
) -> AsyncGenerator[bytes, None]:
    """Stream one listed file. Raises DIGEST_MISMATCH instead of completing a damaged one."""
    check_download_size(output.size, max_run_bytes(task))
    digest = hashlib.sha256()
    left = output.size
    chunk = b""
    location = (output.run, output.stored_path, output.rank, output.stored_offset)
    async with aclosing(_stream(connection, task, *location)) as stream:
        while left and (chunk := (await anext(stream, b""))[:left]):
            digest.update(chunk)
            if left := left - len(chunk):
                yield chunk
    if digest.hexdigest() != output.sha256:
        raise error(Reason.DIGEST_MISMATCH, f"{output.path!r} differs from the region's listing.")
    yield chunk


async def probe_output(connection: Connection, task: Task, output: TaskOutput) -> None:
    """Read the last byte of a listed file. Raises NOT_FOUND if its region has deleted it."""
    location = (output.run, output.stored_path, output.rank, output.stored_offset + output.size - 1)
    async with aclosing(_stream(connection, task, *location)) as stream:
        await anext(stream, b"")


async def _patterns(connection: Connection, task: Task) -> list[str]:
    return [output.path for output in (await read_spec(connection, task)).outputs]


async def _stored_outputs(
    connection: Connection, task: Task, budget: ListingBudget
) -> list[TaskOutput]:
    """List outputs at the federation, or at the regions if they keep the task's details.

    Only the stored form can be checked against the digest that the federation has recorded.
    """
    if task.spec is None or task.spec.payload is None:
        request = pb.ListTaskOutputsRequest(parent=str(task.name), as_stored=True)
        outputs = []
        async for page in connection.pages(TaskServiceStub, "ListTaskOutputs", request):
            for listed in page.outputs:
                budget.spend_on(listed.path)
                outputs.append(TASK_OUTPUT.from_pb(listed))
        return outputs
    outputs = []
    continued = continued_runs(task.runs)
    for run in (run for run in task.runs if run.outputs):
        with _explain_missing_copy(task, run.n):
            report = await read_report(connection, task, run)
        for file in report.outputs:
            budget.spend_on(file.path)
            outputs.append(stored_output(file, run.n, is_continued=run.n in continued))
    return outputs


async def _stream(
    connection: Connection, task: Task, run: int, path: str, rank: int, offset: int
) -> AsyncGenerator[bytes, None]:
    """Stream a stored output from an offset to its end, resuming after a disconnect."""
    region = next((each.stored_at for each in task.runs if each.n == run), task.region)

    def reopen() -> AsyncGenerator[pb.ReadTaskOutputResponse, None]:
        request = pb.ReadTaskOutputRequest(
            name=str(task.name), run=run, path=path, rank=rank, offset=offset
        )
        return read_result(connection, task, region, "ReadTaskOutput", request)

    with _explain_missing_copy(task, run):
        async with aclosing(connection.resumable_stream(reopen)) as responses:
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
