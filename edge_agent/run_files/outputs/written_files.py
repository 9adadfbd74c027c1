"""List the result of a task without `outputs`: all that it has written (docs/tasks/files.md).

    TOP LEVEL       the output directory; if that is empty, the new files of the work directory
    _work/          the new files of the work directory, if they are not at the top level
    _checkpoint/    the checkpoint directory
    _home/          the new files of $INTERTIE_WORK_DIR, if the command started in its image

Spark and pyarrow skip names that start with an underscore, so a downloaded data set stays readable.
Nothing is changed on the disk. All calls block.
"""

import os
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from enum import Enum, auto
from pathlib import Path

from edge_agent.containment.cpu_allowance import CpuAllowance
from edge_agent.domain.snapshot import quoted
from edge_agent.domain.snapshot_paths import moved
from edge_agent.node_disk.directories import INSIDE, has_entries
from edge_agent.node_disk.image_users import run_tree
from edge_agent.run_files.checkpoints.disk_rules import exceptions
from edge_agent.run_files.contents.results import WorkDirectory
from edge_agent.run_files.contents.snapshot_tree import SnapshotReader
from edge_agent.run_files.outputs.selection import (
    Outputs,
    check_limits,
    select_outputs,
    without_credentials,
)
from edge_agent.supervisor.masking import Masker
from intertie.model.manifest import UPLOAD_PREFIX, WORK_PREFIX
from intertie.model.spec import FileRef
from intertie.model.texts import abbreviated
from intertie.tree.paths import local_name
from intertie.tree.reader import Listing, Select, TreeReader
from serverlib.model.agent_session import StartRun

_OUTPUT_PLACE = ("out/", "")
_GENERATED = frozenset({"__pycache__", ".git", ".ipynb_checkpoints", "node_modules"})
_VENV_PARTS = frozenset(
    {"bin", "etc", "include", "lib", "lib64", "man", "share"}
    | {"pyvenv.cfg", "CACHEDIR.TAG", ".gitignore", ".lock"}
)
_TOOL_STATE = frozenset(
    {".bash_history", ".lesshst", ".python_history", ".viminfo", ".wget-hsts", ".gitconfig"}
    | {".local", ".conda", ".mamba", ".pyenv", ".npm", ".cargo", ".rustup", ".m2", ".gradle"}
    | {".nv", ".triton", ".cupy", ".torch", ".keras", ".deepspeed", ".duckdb", ".huggingface"}
    | {".modelscope", ".ipython", ".jupyter", ".matplotlib", ".pki", ".ivy2", ".vscode-server"}
)
"""The work directory is also HOME, where tools keep these caches, packages and histories."""
_READ_BYTES = 1 << 20


class ResultScope(Enum):
    """How much of what a run has written is stored as its outputs."""

    OUTPUT_DIRECTORY = auto()
    TOP_LEVEL = auto()
    EVERYTHING = auto()


@dataclass(frozen=True)
class ResultReader(SnapshotReader):
    """Reads files by their paths in a result. The keys of `places` are top-level directories."""

    def prefix(self, path: str) -> str:
        """Return the key of `places` for a path."""
        top = path.partition("/")[0] + "/"
        return top if top in self.places else ""

    def on_disk(self, entry: FileRef) -> FileRef:
        """Return the entry as it is named below `root`."""
        prefix = self.prefix(entry.path)
        return moved(entry, prefix, "".join(self.places[prefix]))


@dataclass(frozen=True, slots=True)
class _Part:
    """A directory other than the output directory. For `place`, see `SnapshotReader.places`."""

    name: str
    place: tuple[str, str]
    listing: Listing


def list_written(
    work: WorkDirectory, start: StartRun, scope: ResultScope
) -> tuple[ResultReader, Outputs]:
    """Return what an ended run has written, and how to read it.

    Raises:
        RefusedError: There are too many files or bytes.
        IntertieError: TOO_LARGE if matching `checkpoint.ignore` takes too long.
        OSError: A directory cannot be read.
    """
    directories, result = work.directories, Outputs()
    entries = select_outputs(run_tree(directories.out, work.tree.uid, INSIDE.out), (), result)
    places = {"": _OUTPUT_PLACE}
    uses_output_directory = has_entries(directories.out)
    for part in _parts(work, start, scope, uses_output_directory=uses_output_directory):
        if part.listing.lost:
            result.errors.append(f"files cannot be kept: {abbreviated(part.listing.lost)}")
        files = [e for e in part.listing.entries if not e.directory]
        if not files:
            continue
        taken = {entry.path.partition("/")[0] for entry in entries}
        name = part.name
        while name in taken:
            name = f"_{name}"
        prefix = f"{name}/" if name else ""
        places[prefix] = part.place
        entries += (moved(entry, "", prefix) for entry in files)
    root = Path(directories.root)
    reader = ResultReader(root, work.tree.uid, other_uids=work.tree.other_uids, places=places)
    result.entries = without_credentials(reader, start, entries, result)
    result.side_directories = tuple(filter(None, places))
    check_limits(result.entries, start)
    return reader, result


def withhold_secrets(reader: ResultReader, result: Outputs, secrets: Collection[str]) -> None:
    """Leave out the files with a secret's value, unless they are in the output directory.

    The whole project can read a result. A file that is only such a value is a credential file. Any
    other may be what the task was run for, so its user must decide.
    """
    leaking = [
        entry
        for entry in result.entries
        if reader.places[reader.prefix(entry.path)] != _OUTPUT_PLACE
        and _contains(reader, entry, secrets)
    ]
    paths = {entry.path for entry in leaking}
    result.entries = [entry for entry in result.entries if entry.path not in paths]
    max_bytes = max(len(secret.encode()) for secret in secrets) + len("\r\n") if leaking else 0
    values = {secret.encode().strip() for secret in secrets}
    if others := [
        entry.path
        for entry in leaking
        if entry.size > max_bytes or reader.read(entry, 0, entry.size).strip() not in values
    ]:
        result.withheld = f"{quoted(others)} has the value of a secret, and is left out"


def _parts(
    work: WorkDirectory, start: StartRun, scope: ResultScope, *, uses_output_directory: bool
) -> Iterator[_Part]:
    is_exception = exceptions(start, work)

    def selector(tree: TreeReader, prefix: str) -> Select:
        def select(path: str, is_directory: bool) -> bool:
            if is_exception(prefix, path) or (prefix and path in _TOOL_STATE):
                return False
            return not _is_generated(tree, path, is_directory=is_directory)

        return select

    is_everything = scope is ResultScope.EVERYTHING
    if is_everything or (scope is ResultScope.TOP_LEVEL and not uses_output_directory):
        listing = work.scan_new(selector(work.tree, WORK_PREFIX))
        yield _Part("_work" if uses_output_directory else "", work.place, listing)
    if not is_everything:
        return
    checkpoint = run_tree(work.directories.checkpoint, work.tree.uid, INSIDE.checkpoint)
    with CpuAllowance() as cpu:
        listing = checkpoint.scan(selector(checkpoint, ""), pace=cpu.pace)
    yield _Part("_checkpoint", ("checkpoint/", ""), listing)
    if work.in_image is not None:
        tree = run_tree(work.directories.work, work.tree.uid, INSIDE.work)
        home = replace(work, tree=tree, in_image=None, overlays={})
        yield _Part("_home", home.place, home.scan_new(selector(tree, UPLOAD_PREFIX)))


def _is_generated(tree: TreeReader, path: str, *, is_directory: bool) -> bool:
    """Return whether a path belongs to an environment, or is made by a tool from other files."""
    name = path.rpartition("/")[2]
    on_disk = tree.root / local_name(path)
    # After `python -m venv .`, the same directory also has the task's own files.
    if name in _VENV_PARTS and os.path.lexists(on_disk.with_name("pyvenv.cfg")):
        return True
    return is_directory and (name in _GENERATED or os.path.lexists(on_disk / "conda-meta"))


def _contains(reader: TreeReader, entry: FileRef, secrets: Collection[str]) -> bool:
    ranges = ((entry, offset, _READ_BYTES) for offset in range(0, entry.size, _READ_BYTES))
    return entry.is_file and Masker(secrets).occurs_in(reader.read_ranges(ranges))
