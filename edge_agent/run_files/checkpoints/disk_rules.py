"""What belongs to a task's disk, and since when (docs/reference/checkpoints.md). Calls block."""

import hashlib
import os
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from pathlib import Path

from edge_agent.node_disk.directories import RunDirectories
from edge_agent.run_files.contents.results import WHOLE_DIRECTORY, WorkDirectory
from intertie.model import inputs
from intertie.model.manifest import OUTPUTS_PREFIX, UPLOAD_PREFIX, WORK_PREFIX
from intertie.model.outputs import MAX_MATCH_STEPS, OutputPatterns
from intertie.model.secrets import CREDENTIAL_PATHS
from intertie.model.spec import FileRef
from intertie.model.texts import with_parents
from intertie.tree.packer import Listed
from serverlib.model.agent_session import StartRun

_HOME_SETTINGS = frozenset({*CREDENTIAL_PATHS, ".cache", ".config", ".docker"})
"""The work directory is also HOME. Snapshots reach other operators, and must not carry its keys."""
_SYSTEM_DIRECTORIES = frozenset(
    {"bin", "dev", "etc", "home", "lib", "lib64", "proc", "root", "run", "sbin", "sys", "tmp"}
    | {"intertie", "usr", "var"}
)
"""No part of the disk, if an image's working directory is `/`."""


def exceptions(command: StartRun, work: WorkDirectory) -> Callable[[str, str], bool]:
    """Return a test of whether a prefix and a path below it are no part of the disk."""
    patterns = [each if "/" in each else f"**/{each}" for each in command.checkpoint_ignore]
    ignored = OutputPatterns(patterns, MAX_MATCH_STEPS)
    items = (*command.data, *command.model_weights)
    attached = (inputs.path_of(item) for item in items if item.mode != inputs.COPY)
    caches = (os.path.normpath(path.removeprefix("~/")) for path in command.execution.caches)
    of_upload = (*_HOME_SETTINGS, *work.mounts, *attached, *caches)
    of_work = _HOME_SETTINGS | _SYSTEM_DIRECTORIES if work.in_image == "" else _HOME_SETTINGS
    paths = {f"{work.upload_prefix}{path}/" for path in of_upload} - work.overlays.keys()
    paths |= {f"{WORK_PREFIX}{path}/" for path in of_work}
    if work.in_image is None:
        paths.add(UPLOAD_PREFIX)
    excepted = tuple(paths)
    # A result comes from one run, so a resumed run must get back all outputs.
    outputs = [OUTPUTS_PREFIX + each for each in command.outputs or ["*"]]
    outputs += [WORK_PREFIX + each for each in command.outputs if each not in WHOLE_DIRECTORY]
    declared = OutputPatterns(outputs, MAX_MATCH_STEPS)
    above_declared = with_parents(outputs)

    def is_exception(prefix: str, path: str) -> bool:
        if f"{prefix}{path}/".startswith(excepted):
            return True
        if not (patterns and ignored.selects(path)):
            return False
        return not (declared.selects(prefix + path) or prefix + path in above_declared)

    return is_exception


def restores_after_setup(command: StartRun) -> bool:
    """Return whether a run's snapshot must wait for `run.setup`. A home is restored before it."""
    return bool(command.checkpoint and command.execution.setup) and command.workspace is None


def started_ns(command: StartRun, directories: RunDirectories) -> int | None:
    """Return a change time after the setup and the restore, or None until both have ended."""
    if command.checkpoint is not None:
        return _ctime_ns(directories.started)
    if command.execution.setup and command.workspace is None:
        # The task can fake this file, but it has no snapshot yet that it could lose.
        return _ctime_ns(directories.setup_ended)
    return _ctime_ns(directories.staged) or 0


def _ctime_ns(path: str) -> int | None:
    with suppress(FileNotFoundError, PermissionError):
        return os.lstat(path).st_ctime_ns
    return None


def fingerprint(entry: FileRef) -> str:
    """Return a short digest of an entry's path and content, and of whether it is a program."""
    is_program = entry.is_file and bool(entry.mode & 0o100)
    return _short_digest(entry.path, entry.sha256, entry.symlink, str(is_program))


def stamp(entry: FileRef) -> str:
    """Return a short digest that changes when a program writes a file. It needs no content."""
    return _short_digest(entry.path, str(entry.size), str(entry.mtime_ns))


def script_stamp(command: StartRun) -> str:
    """Return a short digest of `run.setup`."""
    return _short_digest(command.execution.setup)


def setup_stamps(
    command: StartRun,
    directories: RunDirectories,
    listing: Iterable[Listed],
    restored: Collection[str],
) -> tuple[str, ...]:
    """Return `DiskNotes.setup`, given that of the restored snapshot."""
    ended_ns = _ctime_ns(directories.setup_ended) or 0
    if command.workspace is not None or not (ended_ns or restored):
        return ()
    stamps = (
        stamp(each.entry)
        for each in listing
        if not each.entry.directory and (each.ctime_ns < ended_ns or stamp(each.entry) in restored)
    )
    return (script_stamp(command), *stamps)


def _short_digest(*parts: str) -> str:
    return hashlib.sha256("\0".join(parts).encode()).hexdigest()[:16]


def record_upload(directories: RunDirectories, entries: Iterable[FileRef]) -> None:
    """Store `DiskNotes.upload` for the run's snapshots."""
    Path(directories.upload).write_text(" ".join(sorted(map(fingerprint, entries))))


def recorded_upload(directories: RunDirectories) -> tuple[str, ...]:
    """Return what `record_upload` has stored, if the run has an upload."""
    with suppress(FileNotFoundError):
        return tuple(Path(directories.upload).read_text().split())
    return ()
