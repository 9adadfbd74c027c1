"""Replace the fresh disk of a run with its downloaded snapshot. All calls block and raise OSError.

A setup has run on that disk, so no link is followed. Every step can be repeated after a crash.
"""

import errno
import os
import re
import stat
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec

from edge_agent.domain.snapshot_paths import prefix_of
from edge_agent.node_disk.directories import INSIDE, PRIVATE
from edge_agent.node_disk.trees import remove_tree
from edge_agent.run_files.checkpoints.disk import DiskEntry, TaskDisk
from edge_agent.run_files.checkpoints.restore import OldSetup, RestorePlan, is_within, store
from edge_agent.run_files.contents.results import WorkDirectory, mark_staged, mark_time
from edge_agent.run_files.contents.shared import shared_entries, snapshot_prefix
from edge_agent.supervisor.container.layers import status_of
from edge_agent.supervisor.machine.project_quota import ProjectQuota
from intertie.base.values import changed
from intertie.model.manifest import WORK_PREFIX
from intertie.model.spec import FileRef
from intertie.model.texts import with_parents
from intertie.tree.paths import local_name, open_parent, portable_name
from intertie.tree.writer import restore_order, write_sparse
from serverlib.model.agent_session import StartRun

_COPY_BYTES = 1 << 20
_ELF_START = b"\x7fELF"
_ELF_HEAD_BYTES = 64 << 10
"""This much of a binary includes its machine type and its build ID."""
_OWN_OVERLAY = re.compile(rb"^\d+ \d+ (\d+):(\d+) .* - overlay .*,upperdir=\d+,", re.MULTILINE)
"""A line of mountinfo (proc(5)). The launcher names the layers of its overlays by numbers."""
_MOUNT_POINT = (errno.EBUSY, errno.EXDEV)


class DiskSwap:
    """Applies the stored `RestorePlan` of a run. `init` is the PID of its sandbox, if that runs."""

    def __init__(self, command: StartRun, work: WorkDirectory, init: int | None = None) -> None:
        self._work = work
        self._directories = work.directories
        self._disk = TaskDisk(command, work)
        self._owner = -1 if work.tree.uid is None else work.tree.uid
        self._quota = ProjectQuota.of(work.directories.control)
        self._init = init
        # Removing a mount point would detach the mount in the sandbox.
        self._shared = with_parents(snapshot_prefix(each)[:-1] for each in shared_entries(command))
        mounts = Path(f"/proc/{init}/mountinfo").read_bytes() if init else b""
        self._overlays = {os.makedev(*map(int, each)) for each in _OWN_OVERLAY.findall(mounts)}
        self._mount_points = self._disk.mount_points()
        self._copies: dict[int, str] = {}

    def apply(self, keep: Collection[str] = ()) -> None:
        """Replace everything but the exceptions and `keep`. Also raises as `TaskDisk.walk`."""
        if self._work.in_image is not None:
            self._create_work_directory()
        fresh = {found.entry.path: found.entry for found in self._disk.walk([])}
        plan = self._settled_plan(fresh)
        plan = changed(plan, files=tuple(f for f in plan.files if f.path not in keep))
        wanted = with_parents(entry.path for entry in plan.files)
        kept = {*plan.kept, *keep}
        for path in sorted(fresh.keys() - wanted - self._shared, reverse=True):
            if not (is_within(path, kept) or self._is_in_lower_layer(path)):
                # A directory stays if it has exceptions in it.
                with _ignoring(errno.ENOTEMPTY, *_MOUNT_POINT), self._open(path) as (parent, name):
                    remove = os.rmdir if fresh[path].directory else os.unlink
                    remove(name, dir_fd=parent)
        files = [entry for entry in plan.files if not entry.directory]
        for path in sorted(wanted - {entry.path for entry in files}):
            if f"{path}/" != prefix_of(f"{path}/"):
                self._make_directory(path)
        for path in set(plan.deleted) - wanted:
            self._delete_from_lower_layer(path)
        for entry in files:
            self._move(entry)
        self._set_times(plan)
        mark_time(self._directories.started)
        remove_tree(self._directories.incoming)

    def rebuilt_binaries(self) -> list[str]:
        """Return the programs and libraries that `apply` will replace with another build."""
        paths = []
        for found in self._disk.walk([]):
            with suppress(OSError):  # The snapshot does not have it.
                if self._is_rebuilt(found):
                    paths.append(found.entry.path)
        return paths

    def _is_rebuilt(self, found: DiskEntry) -> bool:
        is_candidate = found.entry.mode & stat.S_IXUSR or found.name.endswith((".so", ".cubin"))
        if not (found.entry.is_file and is_candidate):
            return False
        fresh = _size_and_head(found.parent, found.name)
        with open_parent(Path(self._directories.incoming), found.entry.path) as (parent, name):
            return fresh[1].startswith(_ELF_START) and fresh != _size_and_head(parent, name)

    def _create_work_directory(self) -> None:
        """Before the container starts, its writable layer does not exist."""
        if self._init is None:
            Path(self._directories.sandbox).mkdir(PRIVATE, exist_ok=True)
            if self._quota is not None:
                self._quota.add(self._directories.sandbox)
            self._work.tree.root.mkdir(parents=True, exist_ok=True)

    def _settled_plan(self, fresh: Mapping[str, FileRef]) -> RestorePlan:
        """Compare the plan with the disk once, because that is no longer fresh after a crash."""
        path = self._directories.restore_plan
        stored: RestorePlan = msgspec.json.decode(Path(path).read_bytes(), type=RestorePlan)
        plan = stored
        if plan.unless_fresh:
            dropped = fresh.keys() & plan.unless_fresh
            files = tuple(entry for entry in plan.files if entry.path not in dropped)
            plan = changed(plan, files=files, unless_fresh=())
        if plan.old_setup is not None:
            plan = self._with_new_setup(plan, plan.old_setup, fresh)
        if plan is not stored:
            store(path, plan)
        return plan

    def _with_new_setup(
        self, plan: RestorePlan, old: OldSetup, fresh: Mapping[str, FileRef]
    ) -> RestorePlan:
        """Keep what the setup has generated, unless the program had changed it."""
        replaced = set(old.paths)
        files = tuple(entry for entry in plan.files if entry.path not in replaced)
        generated = {path for path, entry in fresh.items() if not entry.directory}
        kept = generated & replaced
        given = set(old.given)
        taken = with_parents(entry.path for entry in files)
        kept.update(path for path in fresh.keys() - taken if not is_within(path, given))
        kept -= with_parents(given) - generated  # What the program deleted there stays gone.
        return changed(plan, files=files, kept=(*plan.kept, *kept), old_setup=None)

    def _is_in_lower_layer(self, path: str) -> bool:
        lower, below = self._work.lower_layers(f"{path}/")
        return bool(lower) and (not below or status_of(lower, below) is not None)

    @contextmanager
    def _open(self, path: str) -> Iterator[tuple[int, str]]:
        """Yield the writable parent of a path, and the name in it.

        The upper directory of a mounted overlay must be changed through that mount.
        """
        if is_within(path.rpartition("/")[0], self._mount_points):
            raise OSError(errno.EXDEV, "it is in a mount that cannot be restored", path)
        in_image = prefix_of(path) == WORK_PREFIX and self._work.in_image is not None
        is_mounted = self._init is not None and (in_image or self._work.lower_layers(path)[0])
        root, below = self._disk.reader.root, self._on_host(path)
        if is_mounted:
            root = Path(f"/proc/{self._init}/root{INSIDE.root}/..")  # It must not end with a link.
            below = (
                below.removeprefix(self._work.place[0])
                if in_image
                else f"{INSIDE.root[1:]}/{below}"
            )
        with open_parent(root, below) as (parent, name):
            status = os.fstat(parent)
            # The sandbox also has volumes and /proc, where the agent has more rights than the task.
            if is_mounted and status.st_dev not in self._overlays:
                raise OSError(errno.EXDEV, "it is in a mount that cannot be restored", f"/{below}")
            if not status.st_mode & stat.S_IWUSR:
                os.fchmod(parent, status.st_mode | stat.S_IWUSR)
            yield parent, name

    def _on_host(self, path: str) -> str:
        return self._disk.reader.on_disk(FileRef(path=path)).path

    def _remove(self, path: str) -> None:
        """Remove a file or a tree, if it exists."""
        pending = [path]
        while pending:
            try:
                with self._open(pending[-1]) as (parent, name):
                    is_directory = stat.S_ISDIR(os.lstat(name, dir_fd=parent).st_mode)
                    remove = os.rmdir if is_directory else os.unlink
                    remove(name, dir_fd=parent)
            except OSError as exc:
                if exc.errno == errno.ENOTEMPTY:
                    with self._open(f"{pending[-1]}/") as (fd, _), os.scandir(fd) as found:
                        pending += [f"{pending[-1]}/{portable_name(each.name)}" for each in found]
                    continue
                if exc.errno != errno.ENOENT:
                    raise
            pending.pop()

    def _make_directory(self, path: str) -> None:
        """An existing directory stays, because it may be a process's working directory."""
        with self._open(path) as (parent, name):
            with suppress(FileNotFoundError):
                if stat.S_ISDIR(os.lstat(name, dir_fd=parent).st_mode):
                    return
                os.unlink(name, dir_fd=parent)
            os.mkdir(name, dir_fd=parent)
            os.chown(name, self._owner, self._owner, dir_fd=parent, follow_symlinks=False)

    def _delete_from_lower_layer(self, path: str) -> None:
        if self._is_in_lower_layer(path):
            self._remove(path)
            if self._init is None:
                with self._open(path) as (parent, name):
                    os.mknod(name, stat.S_IFCHR, 0, dir_fd=parent)  # A whiteout.

    def _move(self, entry: FileRef) -> None:
        source = Path(self._directories.incoming, local_name(entry.path))
        if not os.path.lexists(source):  # It was moved before the agent restarted.
            return
        self._remove(entry.path)
        with self._open(entry.path) as (parent, name):
            is_copied = os.fstat(parent).st_dev in self._overlays
            if self._quota is not None and entry.is_file and not is_copied:
                self._quota.add_file(str(source))  # rename(2) works only within a project.
            with _ignoring(errno.EXDEV):
                os.rename(source, name, dst_dir_fd=parent)
                return
            self._copy(entry, source, parent, name)

    def _copy(self, entry: FileRef, source: Path, parent: int, name: str) -> None:
        status = source.lstat()
        times = status.st_mtime_ns, status.st_mtime_ns
        if entry.symlink:
            os.symlink(local_name(entry.symlink), name, dir_fd=parent)
            os.utime(name, ns=times, dir_fd=parent, follow_symlinks=False)
            os.chown(name, self._owner, self._owner, dir_fd=parent, follow_symlinks=False)
        elif (first := self._copies.setdefault(status.st_ino, entry.path)) != entry.path:
            with self._open(first) as (fd, original):
                os.link(original, name, src_dir_fd=fd, dst_dir_fd=parent, follow_symlinks=False)
        else:
            fd = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent)
            with os.fdopen(fd, "wb") as copy, source.open("rb") as content:
                while data := content.read(_COPY_BYTES):
                    write_sparse(copy, data)
                copy.flush()
                os.fchmod(fd, entry.mode)
                os.utime(fd, ns=times)
                os.fchown(fd, self._owner, self._owner)

    def _set_times(self, plan: RestorePlan) -> None:
        for entry in plan.files:
            if entry.directory and entry.mtime_ns:
                with _ignoring(*_MOUNT_POINT), self._open(f"{entry.path}/") as (fd, _):
                    os.fchmod(fd, entry.mode | stat.S_IRUSR | stat.S_IXUSR)
                    os.utime(fd, ns=(entry.mtime_ns, entry.mtime_ns))
        root, uploaded = self._disk.reader.root, set(plan.uploaded)
        restore_order(root, [self._on_host(f.path) for f in plan.files if f.path in uploaded])
        mark_staged(self._directories)
        restore_order(root, [self._on_host(f.path) for f in plan.files if f.path not in uploaded])


def _size_and_head(parent: int, name: str) -> tuple[int, bytes]:
    fd = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
    try:
        return os.fstat(fd).st_size, os.pread(fd, _ELF_HEAD_BYTES, 0)
    finally:
        os.close(fd)


@contextmanager
def _ignoring(*numbers: int) -> Iterator[None]:
    """Suppress the errors with these numbers."""
    try:
        yield
    except OSError as exc:
        if exc.errno not in numbers:
            raise
