"""List the disk of a task, or the home of a workspace, as one tree. All calls block."""

import os
import stat
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from edge_agent.domain.snapshot import quoted
from edge_agent.domain.snapshot_paths import prefix_of
from edge_agent.node_disk.directories import has_entries
from edge_agent.run_files.checkpoints.disk_rules import exceptions, recorded_upload
from edge_agent.run_files.contents.results import WorkDirectory
from edge_agent.run_files.contents.snapshot_tree import SnapshotReader, snapshot_places
from edge_agent.supervisor.container.layers import follow, is_whiteout, names_in, status_of
from edge_agent.supervisor.machine import linux
from intertie.model.manifest import MAX_SNAPSHOT_FILES, OUTPUTS_PREFIX, WORK_PREFIX, DiskNotes
from intertie.model.outputs import MAX_MATCH_STEPS, OutputPatterns
from intertie.model.secrets import secret_names
from intertie.model.spec import FileRef
from intertie.model.texts import relative_path_error
from intertie.model.workspaces import MAX_HOME_ENTRIES
from intertie.tree.paths import open_parent, portable_name
from intertie.tree.reader import RefusedError, directory_entry, portable_mtime
from serverlib.model.agent_session import StartRun

_MAX_PROBLEMS = 100
_MAX_HOLE_BYTES = 2 << 40
"""A manifest also lists the chunks of holes, and has room for about this much."""


class TooManyFilesError(RefusedError):
    """A disk has too many entries. `directory` has most of them, or is "" if none does."""

    def __init__(self, directory: str) -> None:
        where = f", mostly in {quoted([directory])}" if directory else ""
        super().__init__(f"there are more than {MAX_SNAPSHOT_FILES} files{where}")
        self.directory = directory


class DiskEntry(NamedTuple):
    """An entry and where it is. The descriptor `parent` is valid until the next entry is listed."""

    entry: FileRef
    status: os.stat_result
    parent: int
    name: str


@dataclass(slots=True)
class _Walk:
    problems: list[str]
    entries_left: int
    is_exception: Callable[[str, str], bool]
    mount_points: set[str] = field(default_factory=set)
    counts: Counter[str] = field(default_factory=Counter)
    """The number of entries in each directory below the top."""
    hole_bytes: int = 0
    has_other_users: bool = False
    deleted: list[str] = field(default_factory=list)
    opaque: set[Path] = field(default_factory=set)
    inodes: dict[tuple[str, int], str] = field(default_factory=dict)


class TaskDisk:
    """The work, checkpoint and output directories of a run. `reader` reads the listed entries."""

    def __init__(self, command: StartRun, work: WorkDirectory) -> None:
        self._command = command
        self._work = work
        self.directories = work.directories
        self.is_home = command.workspace is not None
        self.withholds_credentials = not self.is_home and bool(secret_names(command.execution))
        self.left_out: set[str] = set()
        """Directories that are listed as empty, so that the rest of a last disk can be kept."""
        self.top_changed_ns = 0
        """The latest change time of the top directories, which are no entries."""
        self.notes = DiskNotes()
        """Those of the last complete walk."""
        places = snapshot_places(work.place) | {work.upload_prefix: ("work/", "")}
        self.reader = SnapshotReader(
            Path(work.directories.root),
            work.tree.uid,
            other_uids=work.tree.other_uids,
            places={"": places[""]} if self.is_home else places,
        )

    def has_checkpoint(self) -> bool:
        """Return whether the task gets its disk back. Any other task starts clean."""
        command = self._command
        is_declared = (
            self.is_home or command.has_checkpoint_section or command.checkpoint is not None
        )
        return is_declared or has_entries(self.directories.checkpoint)

    def outputs_among(self, paths: Iterable[str]) -> tuple[str, ...]:
        """Return the paths that become outputs if the run ends now."""
        declared = self._command.outputs
        if not declared:
            return tuple(sorted(paths))
        patterns = [OUTPUTS_PREFIX + each for each in declared]
        has_output = has_entries(self.directories.out)
        patterns += [WORK_PREFIX + each for each in declared if each.strip("*/") or not has_output]
        return tuple(sorted(filter(OutputPatterns(patterns, MAX_MATCH_STEPS).selects, paths)))

    def mount_points(self) -> set[str]:
        """Return where the host has mounted something. Those files are not the task's."""
        root = self.reader.root.resolve()
        points = [portable_name(point) for point in linux.mounts()]
        found = set[str]()
        for prefix, place in self.reader.places.items():
            top = portable_name(f"{root}/") + "".join(place)
            found.update(prefix + each.removeprefix(top) for each in points if each.startswith(top))
        return found

    def walk(self, problems: list[str]) -> Iterator[DiskEntry]:
        """Yield all entries, the shallow ones first. Add to `problems` what cannot be stored.

        Raises:
            TooManyFilesError: A task has too many entries. A home keeps as many as it can.
            IntertieError: TOO_LARGE if matching `checkpoint.ignore` takes too long.
            OSError: The disk cannot be read.
        """
        if self.is_home:
            walk = _Walk(problems, MAX_HOME_ENTRIES, lambda _prefix, _path: False)
        else:
            walk = _Walk(problems, MAX_SNAPSHOT_FILES, exceptions(self._command, self._work))
        walk.mount_points = self.mount_points()
        os.lstat(self.directories.checkpoint)  # A disk that is gone must not look empty.
        pending = [(prefix, "") for prefix in self.reader.places]
        for prefix, directory in pending:
            for found in self._list(walk, prefix, directory):
                if found.entry.directory and found.entry.path not in self.left_out:
                    pending.append((prefix, f"{found.entry.path.removeprefix(prefix)}/"))
                yield found
        self.notes = DiskNotes(
            deleted=tuple(path for path in walk.deleted if not relative_path_error(path)),
            upload=self.notes.upload or recorded_upload(self.directories),
            has_other_users=walk.has_other_users,
            is_home=self.is_home,
            shared=self._command.sharing.directories if self._command.sharing else None,
        )

    def _list(self, walk: _Walk, prefix: str, directory: str) -> Iterator[DiskEntry]:
        on_disk = "".join(self.reader.places[prefix]) + directory
        with _skipping(walk, directory), open_parent(self.reader.root, on_disk) as (fd, _):
            with os.scandir(fd) as found:
                paths = ((directory + portable_name(each.name), each.name) for each in found)
                kept = (each for each in paths if not walk.is_exception(prefix, each[0]))
                names = sorted(islice(kept, walk.entries_left + 1))
            if not directory:
                self.top_changed_ns = max(self.top_changed_ns, os.fstat(fd).st_ctime_ns)
            elif not self.is_home:
                walk.counts[prefix + directory.removesuffix("/")] = len(names)
            if len(names) > walk.entries_left:
                if not self.is_home:
                    raise TooManyFilesError(_fullest_directory(walk.counts))
                _report(walk, f"the home has over {MAX_HOME_ENTRIES} entries, at '~/{directory}'")
                names.pop()
            walk.entries_left -= len(names)
            self._note_hidden(walk, prefix + directory, fd)
            for path, name in names:
                if prefix + path in walk.mount_points:
                    _report(walk, f"{path!r} is a mount point")
                    continue
                entry = None
                with _skipping(walk, path):
                    status = os.lstat(name, dir_fd=fd)
                    entry = self._describe(
                        walk, prefix, DiskEntry(FileRef(path=prefix + path), status, fd, name)
                    )
                if entry is not None:
                    yield DiskEntry(entry, status, fd, name)

    def _note_hidden(self, walk: _Walk, directory: str, fd: int) -> None:
        """A directory that was deleted and created again hides the layers below, at any depth.

        It has no whiteouts then (Linux, Documentation/filesystems/overlayfs.rst).
        """
        lower, below = self._work.lower_layers(directory)
        if not lower:
            return
        is_opaque = Path(directory).parent in walk.opaque
        for namespace in ("trusted", "user"):
            with suppress(OSError):
                is_opaque |= os.getxattr(fd, f"{namespace}.overlay.opaque") == b"y"
        covered = status_of(lower, below) if below else os.lstat(lower[0])
        if is_opaque and covered and stat.S_ISDIR(covered.st_mode):
            walk.opaque.add(Path(directory))
            hidden = set(names_in(follow(lower, below)[1])).difference(os.listdir(fd))
            walk.deleted += (directory + portable_name(name) for name in sorted(hidden))

    def _describe(self, walk: _Walk, prefix: str, found: DiskEntry) -> FileRef | None:
        path, status = found.entry.path, found.status
        if stat.S_ISSOCK(status.st_mode) or stat.S_ISFIFO(status.st_mode):
            return None  # These have no content, and their programs create them again.
        if is_whiteout(status):
            walk.deleted.append(path)
            return None
        walk.has_other_users |= status.st_uid in self.reader.other_uids
        holes = max(0, status.st_size - status.st_blocks * 512)
        problem = self.reader.problem(path, status)
        if prefix_of(f"{path}/") != prefix:
            problem = f"{path!r} has a reserved name"
        elif walk.hole_bytes + holes > _MAX_HOLE_BYTES:
            problem = f"{path!r} is too large"
        elif not (
            status.st_mode & stat.S_IRUSR or os.access(found.name, os.R_OK, dir_fd=found.parent)
        ):
            problem = f"{path!r} cannot be read"
        if problem:
            _report(walk, problem)
            return None
        if stat.S_ISDIR(status.st_mode):
            return directory_entry(path, status)
        if stat.S_ISLNK(status.st_mode):
            return FileRef(
                path=path, symlink=self._link_target(found), mtime_ns=portable_mtime(status)
            )
        walk.hole_bytes += holes
        return FileRef(
            path=path,
            size=status.st_size,
            mode=status.st_mode & 0o777 | stat.S_IRUSR,
            mtime_ns=portable_mtime(status),
            hardlink=walk.inodes.setdefault((prefix, status.st_ino), path)
            if status.st_nlink > 1
            else "",
        )

    def _link_target(self, link: DiskEntry) -> str:
        """Without a sandbox, the next run has another path, so a link into it gets relative."""
        target = portable_name(os.readlink(link.name, dir_fd=link.parent))
        root = portable_name(str(self.reader.root))
        if target.startswith(f"{root}/"):
            return os.path.relpath(target, Path(root, self.reader.on_disk(link.entry).path).parent)
        return target


def _fullest_directory(counts: Counter[str]) -> str:
    """Return the deepest directory that has nearly as many entries below it as any other."""
    totals = counts.copy()
    for path in reversed(counts):  # A directory is listed before those in it.
        if (parent := path.rpartition("/")[0]) in totals:
            totals[parent] += totals[path]
    enough = 0.9 * max(totals.values(), default=0)
    return max((path for path in totals if totals[path] > enough), key=len, default="")


@contextmanager
def _skipping(walk: _Walk, path: str) -> Iterator[None]:
    """Other errors are the node's, and must not produce a snapshot without these files."""
    try:
        yield
    except FileNotFoundError, NotADirectoryError:
        pass  # The program has just removed it, so the next scan differs from this one.
    except PermissionError:
        _report(walk, f"{path!r} cannot be read")


def _report(walk: _Walk, problem: str) -> None:
    if len(walk.problems) < _MAX_PROBLEMS:
        walk.problems.append(problem)
