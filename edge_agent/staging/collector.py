"""What an ended run leaves: outputs, logs and its last checkpoint, brought to the region's root.

No process of the run lives any more. A region that is away is waited for; what is at fault with an
output is told with the end, and does not keep the logs.
"""

import asyncio
from collections.abc import Sequence
from pathlib import Path

from edge_agent.domain.events import Collect, Collected
from edge_agent.staging.blobs import RegionBlobs
from edge_agent.staging.checkpoints import Checkpoints
from edge_agent.staging.directories import Directories, RunDirectories
from edge_agent.staging.outputs import Outputs, read_outputs
from edge_agent.staging.sources import log_pieces
from edge_agent.supervisor.logs import LogReader
from intertie.errors import IntertieError
from intertie.failure.signature import TAIL_BYTES, digest_of_tail
from intertie.model.agent_session import StartRun
from intertie.model.task import StoredFile
from intertie.telemetry.logs import logger
from intertie.tree.reader import RefusedError, TreeReader

STREAMS = ("stdout", "stderr")
MAX_FAULT = 2_000
"""Characters of what is told to be at fault."""

_log = logger(__name__)


class Collector:
    """See the module's text."""

    def __init__(
        self, directories: Directories, blobs: RegionBlobs, checkpoints: Checkpoints
    ) -> None:
        self._directories = directories
        self._blobs = blobs
        self._checkpoints = checkpoints

    async def collect(self, order: Collect) -> Collected:
        """Upload everything; the event that says what there is."""
        directories = self._directories.of(order.key)
        place = TreeReader(Path(directories.out), self._directories.uid(order.slot))
        outputs = await self._outputs(place, order.command)
        logs = await self._logs(directories, outputs.warnings)
        tail = await asyncio.to_thread(_last_words, directories)
        snapshotter = self._checkpoints.of(order.key, order.slot)
        saved, warnings = await snapshotter.final(order.snapshot, order.end)
        return Collected(
            key=order.key,
            outputs=outputs.files,
            logs=logs,
            saved=saved,
            output_error=_message(outputs.errors),
            warning=_message([*warnings, *outputs.warnings]),
            tail=tail,
        )

    async def _outputs(self, tree: TreeReader, start: StartRun) -> Outputs:
        try:
            outputs = await asyncio.to_thread(read_outputs, tree, start)
            await self._blobs.upload(outputs.blobs)
        except (IntertieError, RefusedError, OSError) as error:
            if not tree.root.exists() and not start.outputs:
                return Outputs()
            # Also a warning, because the errors of a run that has failed anyway are not shown.
            message = f"the outputs cannot be kept: {error}"
            return Outputs(errors=[message], warnings=[message])
        return outputs

    async def _logs(
        self, directories: RunDirectories, warnings: list[str]
    ) -> tuple[StoredFile, ...]:
        kept: list[StoredFile] = []
        for stream in STREAMS:
            pieces = await asyncio.to_thread(log_pieces, directories.log(stream))
            try:
                await self._blobs.upload(pieces)
            except (IntertieError, OSError) as fault:
                _log.warning("log not kept", directory=directories.root, why=str(fault))
                warnings.append(f"{stream} was not kept: {fault}")
                continue
            kept += [
                StoredFile(path=stream, sha256=p.sha256, size=p.size, start=p.start) for p in pieces
            ]
        return tuple(kept)


def _last_words(directories: RunDirectories) -> str:
    """The digest of the end of what it said last: on stderr, or on stdout if it said nothing."""
    for stream in reversed(STREAMS):
        reader = LogReader(directories.log(stream))
        tail = reader.read(max(0, reader.end() - TAIL_BYTES), TAIL_BYTES).data
        if tail.strip():
            return digest_of_tail(tail)
    return ""


def _message(parts: Sequence[str]) -> str:
    # Errors of the operating system quote names that the task chose, which need not be UTF-8.
    text = "; ".join(parts).encode(errors="backslashreplace").decode()
    return text if len(text) <= MAX_FAULT else f"{text[: MAX_FAULT - 3]}..."
