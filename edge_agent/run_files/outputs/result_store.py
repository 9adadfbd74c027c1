"""Store the outputs of an ended run in the region, or in S3 (docs/tasks/files.md).

A run that has succeeded waits for space. So do the declared outputs and the output directory of a
run that has failed or was cancelled. An interrupted run does not, because the next one replaces it.
"""

import asyncio
from collections.abc import Sequence
from contextlib import nullcontext, suppress

from edge_agent.domain.events import Collect
from edge_agent.node_disk.directories import INSIDE, has_entries
from edge_agent.node_disk.image_users import run_tree
from edge_agent.run_files.contents.results import WorkDirectory
from edge_agent.run_files.outputs.exports import export_outputs
from edge_agent.run_files.outputs.selection import (
    Outputs,
    read_outputs,
    select_outputs,
    upload_outputs,
)
from edge_agent.run_files.outputs.written_files import ResultScope, list_written, withhold_secrets
from edge_agent.run_files.transfer.blobs import RegionBlobs, fail_if_full, replacing_snapshots
from edge_agent.run_files.transfer.reservations import NeverFitsError
from edge_agent.run_files.transfer.secrets import RunSecrets
from edge_agent.run_files.transfer.transfers import Transfers
from intertie.base import lookup
from intertie.errors import IntertieError, Reason
from intertie.model.secrets import secret_names
from intertie.tree.packer import SMALL_BYTES, Listed, plan_tree
from intertie.tree.reader import RefusedError, TreeReader
from serverlib.model.agent_session import StartRun

_ERRORS = (IntertieError, RefusedError, OSError)


def result_scope(request: Collect, *, resumes: bool, has_lost_disk: bool) -> ResultScope:
    """Return how much a run without `outputs` stores. The rest is only in its last snapshot."""
    start = request.command
    if start.service is not None or (resumes and start.workspace is None):
        return ResultScope.OUTPUT_DIRECTORY
    is_in_bucket = bool(start.checkpoint_uri) and not has_lost_disk
    if request.succeeded and start.workspace is None and not is_in_bucket:
        return ResultScope.EVERYTHING
    return ResultScope.TOP_LEVEL


def headroom_for_outputs(request: Collect, work: WorkDirectory, scope: ResultScope) -> int:
    """Return the space that a run's last snapshot must leave for its outputs. Blocks.

    Larger files do not count, because they have the same blobs in both trees.
    """
    start = request.command
    if not _waits_for_space(request, work):
        return 0
    entries = []
    with suppress(*_ERRORS):  # Storing them reports it.
        if start.outputs:
            entries = select_outputs(_output_directory(work), start.outputs, Outputs())
            entries += work.declared(start.outputs)
        else:
            entries = list_written(work, start, scope)[1].entries
    small = (Listed(entry) for entry in entries if entry.size <= SMALL_BYTES)
    return min(plan_tree(small).new_bytes, start.disk)


class ResultStore:
    """Stores outputs. It reports errors in its result, so that the logs are still kept."""

    def __init__(self, blobs: RegionBlobs, transfers: Transfers, secrets: RunSecrets) -> None:
        self._blobs = blobs
        self._transfers = transfers
        self._secrets = secrets

    async def store(
        self, request: Collect, work: WorkDirectory, scope: ResultScope, *, lacks_snapshot: bool
    ) -> Outputs:
        """Store a run's outputs. This changes its disk, so the last snapshot must come first.

        If that has failed, `lacks_snapshot`, an outdated one may be what fills the store.
        """
        start = request.command
        waits = await asyncio.to_thread(_waits_for_space, request, work)
        try:
            space = nullcontext() if waits else fail_if_full()
            # The other ranks of a gang may still be interrupted, and then need the snapshot.
            if lacks_snapshot and request.succeeded and start.nodes == 1 and not start.workspace:
                await self._blobs.reserve(0, replace=True)  # The lease also has that snapshot.
                space = replacing_snapshots()
            with space:
                if start.outputs:
                    return await self._store_declared(request, work)
                return await self._store_written(request, work, scope)
        except (*_ERRORS, NeverFitsError) as error:
            if not start.outputs and not lookup.exists(_output_directory(work).root):
                return Outputs()
            # Also a warning, because the errors of a run that has failed anyway are not shown.
            message = f"the outputs cannot be kept: {error}"
            holds = _holds_task(start, error)
            return Outputs(
                errors=[message],
                warnings=[message],
                holds_task=holds,
                exceeds_store=isinstance(error, NeverFitsError),
            )

    async def _store_written(
        self, request: Collect, work: WorkDirectory, scope: ResultScope
    ) -> Outputs:
        start = request.command
        reader, outputs = await asyncio.to_thread(list_written, work, start, scope)
        if outputs.entries and secret_names(start.execution):
            secrets = list((await self._secrets.get(start)).values())
            await asyncio.to_thread(withhold_secrets, reader, outputs, secrets)
        outputs.holds_task = bool(outputs.errors)
        await upload_outputs(reader, outputs, self._blobs, is_result=request.succeeded)
        return outputs

    async def _store_declared(self, request: Collect, work: WorkDirectory) -> Outputs:
        """Only a successful run writes to S3. The region keeps whatever does not get there."""
        start, tree = request.command, _output_directory(work)
        errors, warnings = list[str](), list[str]()
        exported: Sequence[str] = ()
        try:
            await asyncio.to_thread(work.link_declared, start.outputs)
        except _ERRORS as error:
            errors.append(f"files in the work directory are not outputs: {error}")
            warnings += errors
        if start.exports and request.succeeded:
            try:
                warnings += await export_outputs(self._transfers, tree, start)
                exported = [output.path for output in start.exports]
            except _ERRORS as error:
                errors.append(f"{error} The region keeps the outputs instead")
        outputs = await asyncio.to_thread(read_outputs, tree, start, exported)
        await upload_outputs(tree, outputs, self._blobs, is_result=request.succeeded)
        outputs.errors[:0] = errors
        outputs.warnings[:0] = warnings
        return outputs


def _output_directory(work: WorkDirectory) -> TreeReader:
    return run_tree(work.directories.out, work.tree.uid, INSIDE.out)


def _waits_for_space(request: Collect, work: WorkDirectory) -> bool:
    start = request.command
    if request.succeeded:
        return True
    if request.is_evicted and start.workspace is None:
        return False
    return bool(start.outputs) or has_entries(work.directories.out)


def _holds_task(start: StartRun, error: Exception) -> bool:
    """A user can fix these without a change to the program. Other errors fail the task."""
    if isinstance(error, NeverFitsError):
        return True
    is_too_large = isinstance(error, IntertieError) and error.reason is Reason.TOO_LARGE
    return not start.outputs and (is_too_large or isinstance(error, RefusedError))
