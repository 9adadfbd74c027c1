"""Where the shared directories of a gang are on a rank's disk, and what their helper reports."""

import asyncio
import heapq
import os
import zlib
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from pathlib import Path

import msgspec

from edge_agent.domain.save_names import ZIP_START, is_save
from edge_agent.domain.snapshot import ChangedFile
from edge_agent.domain.snapshot_paths import prefix_of
from edge_agent.node_disk.directories import RunDirectories
from edge_agent.sharing.settings import STATUS_BYTES, SharingStatus
from edge_agent.supervisor.container.sharing import DRAIN_SOCKET, STATUS_FILE
from edge_agent.supervisor.launch import short_address
from intertie.model.manifest import OUTPUTS_PREFIX, WORK_PREFIX
from intertie.model.sharing import CHECKPOINT_DIRECTORY, OUTPUT_DIRECTORY
from intertie.model.spec import FileRef
from intertie.tree.reader import RefusedError, TreeReader
from serverlib.model.agent_session import StartRun

_DRAIN_TIMEOUT_S = 3
_MAX_EXAMINED = 100


def shared_entries(command: StartRun) -> tuple[str, ...]:
    """Return the entries of `gang.shared` that apply to a run."""
    return command.sharing.directories if command.sharing else ()


def path_in_run(entry: str) -> str:
    """Return the path of an entry of `gang.shared`, relative to the run's directory."""
    named = {CHECKPOINT_DIRECTORY: "checkpoint", OUTPUT_DIRECTORY: "out"}
    return named.get(entry) or os.path.normpath(f"work/{entry}")


def snapshot_prefix(entry: str) -> str:
    """Return how the paths in a shared directory begin in a snapshot."""
    named = {CHECKPOINT_DIRECTORY: "", OUTPUT_DIRECTORY: OUTPUTS_PREFIX, ".": WORK_PREFIX}
    return named.get(entry, f"{WORK_PREFIX}{entry}/")


def is_shared(command: StartRun, path: str) -> bool:
    """Return whether a path of a snapshot is in a shared directory."""
    prefixes = map(snapshot_prefix, shared_entries(command))
    return any(path.startswith(each) and prefix_of(path) == prefix_of(each) for each in prefixes)


def own_saves_checksum(command: StartRun, files: Mapping[str, ChangedFile]) -> int:
    """Return `CheckpointOffer.own_saves_checksum` for the files that a rank has written.

    Names decide what a save is. A wrong guess causes or omits a hold, and discards nothing.
    """
    if command.sharing is None or command.sharing.is_explicit:
        return 0
    saves = [
        path
        for path, file in files.items()
        if is_save(file.entry, is_zip=file.is_zip) and not is_shared(command, path)
    ]
    return zlib.crc32("\0".join(sorted(saves)).encode())


def has_shared_save(command: StartRun, entries: Iterable[FileRef], disk: TreeReader) -> bool:
    """Return `CheckpointOffer.has_shared_save` for all entries of a rank's disk. Blocks.

    A restored save counts too, because a resumed gang may first write its other files.
    """
    if command.rank or command.sharing is None or command.sharing.is_explicit:
        return False
    files = [entry for entry in entries if entry.size and is_shared(command, entry.path)]
    if any(map(is_save, files)):
        return True
    for entry in heapq.nlargest(_MAX_EXAMINED, files, key=lambda entry: entry.size):
        with suppress(OSError, RefusedError):  # The program has replaced it.
            if is_save(entry, is_zip=disk.read(entry, 0, len(ZIP_START)) == ZIP_START):
                return True
    return False


def sharing_status(directories: RunDirectories) -> SharingStatus:
    """Return the last report of a run's helper. It is as untrusted as the task."""
    with (
        suppress(OSError, ValueError, msgspec.DecodeError),
        Path(directories.sandbox, STATUS_FILE).open("rb") as file,
    ):
        status: SharingStatus = msgspec.json.decode(file.read(STATUS_BYTES), type=SharingStatus)
        return status
    return SharingStatus()


async def drain_writes(directories: RunDirectories) -> None:
    """Wait until rank 0 has what this rank has written. Raises OSError if that takes long."""
    with suppress(OSError), short_address(f"{directories.sandbox}/{DRAIN_SOCKET}") as path:
        async with asyncio.timeout(_DRAIN_TIMEOUT_S):
            reader, writer = await asyncio.open_unix_connection(path)
            with closing(writer):
                if await reader.read(1):
                    return
    raise OSError("its writes to the shared directory do not reach rank 0")
