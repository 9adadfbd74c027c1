"""What an ended run leaves: outputs, logs and its last checkpoint, brought to the region's root.

No process of the run lives any more. A region that is away is waited for; what is at fault with an
output is told with the end, and does not keep the logs.
"""

import asyncio
from collections.abc import Sequence
from pathlib import Path

from edge_agent.adapters.files.folders import Folders, RunFolders
from edge_agent.adapters.region.blobs import RegionBlobs
from edge_agent.adapters.work.checkpoints import Checkpoints
from edge_agent.adapters.work.sources import TaskFile, hash_tree, log_pieces, task_files
from edge_agent.domain.events import Collect, Collected
from edge_agent.keeper.logs import LogReader
from intertie.errors import IntertieError
from intertie.failure.signature import TAIL_BYTES, digest_of_tail
from intertie.model.agentlink import listing_fault
from intertie.model.task import StoredFile
from intertie.model.texts import relative_path_fault
from intertie.telemetry.logs import logger
from intertie.tree.reader import RefusedError, TreeReader

STREAMS = ("stdout", "stderr")
MAX_FAULT = 2_000
"""Characters of what is told to be at fault."""

_log = logger(__name__)


class Collector:
    """See the module's text."""

    def __init__(self, folders: Folders, blobs: RegionBlobs, checkpoints: Checkpoints) -> None:
        self._folders = folders
        self._blobs = blobs
        self._checkpoints = checkpoints

    async def collect(self, order: Collect) -> Collected:
        """Upload everything; the event that says what there is."""
        folders = self._folders.of(order.key)
        place = TreeReader(Path(folders.out), self._folders.uid(order.slot))
        outputs, fault = await self._outputs(place, order.order.outputs, order.order.disk)
        # It quotes names that the task chose, which need not be text.
        fault = fault.encode(errors="backslashreplace").decode()[:MAX_FAULT]
        logs = await self._logs(folders)
        tail = await asyncio.to_thread(_last_words, folders)
        saved = None
        if order.above_step is not None:
            saved = await self._checkpoints.save(
                order.key, order.slot, order.above_step, order.order.disk
            )
        return Collected(
            key=order.key, outputs=outputs, logs=logs, saved=saved, fault=fault, tail=tail
        )

    async def _outputs(
        self, place: TreeReader, paths: Sequence[str], disk: int
    ) -> tuple[tuple[StoredFile, ...], str]:
        found: list[TaskFile] = []
        faults: list[str] = []
        for path in paths:
            left = disk - sum(file.size for file in found)
            try:
                found += await asyncio.to_thread(_output, place, path, left)
            except FileNotFoundError:
                faults.append(f"the output {path} was not written")
            except (RefusedError, OSError) as fault:
                faults.append(f"the output {path} cannot be kept: {fault}")
            if too_many := listing_fault([file.entry.path for file in found]):
                return (), f"the outputs cannot be kept: {too_many}; pack them into an archive"
        try:
            await self._blobs.upload(found)
        except (IntertieError, RefusedError, OSError) as fault:
            return (), "; ".join([*faults, f"the outputs cannot be kept: {fault}"])
        return tuple(_stored(file, file.entry.path) for file in found), "; ".join(faults)

    async def _logs(self, folders: RunFolders) -> tuple[StoredFile, ...]:
        kept: list[StoredFile] = []
        for stream in STREAMS:
            pieces = await asyncio.to_thread(log_pieces, folders.log(stream))
            try:
                await self._blobs.upload(pieces)
            except (IntertieError, OSError) as fault:
                _log.warning("log not kept", folder=folders.root, why=str(fault))
                continue
            kept += [
                StoredFile(path=stream, sha256=p.sha256, size=p.size, start=p.start) for p in pieces
            ]
        return tuple(kept)


def _output(place: TreeReader, path: str, most_bytes: int) -> list[TaskFile]:
    fault = relative_path_fault(path)
    if fault:
        raise RefusedError(fault)
    entries = [e for e in place.scan().entries if f"{e.path}/".startswith(f"{path}/")]
    if not entries:
        raise FileNotFoundError(path)
    return task_files(place, hash_tree(place, entries, most_bytes))


def _last_words(folders: RunFolders) -> str:
    """The digest of the end of what it said last: on stderr, or on stdout if it said nothing."""
    for stream in reversed(STREAMS):
        reader = LogReader(folders.log(stream))
        tail = reader.read(max(0, reader.end() - TAIL_BYTES), TAIL_BYTES).data
        if tail.strip():
            return digest_of_tail(tail)
    return ""


def _stored(file: TaskFile, path: str) -> StoredFile:
    return StoredFile(path=path, sha256=file.sha256, size=file.size)
