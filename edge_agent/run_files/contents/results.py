"""Find the files that a run has written to its work directory (docs/tasks/files.md).

Declared outputs are hard-linked into the output directory. That needs no space, can be repeated
after a crash, and lets one piece of code check, upload and export them. All calls block.
"""

import glob
import os
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from edge_agent.containment.cpu_allowance import CpuAllowance
from edge_agent.domain.snapshot_paths import prefix_of
from edge_agent.node_disk.directories import RunDirectories, has_entries
from edge_agent.supervisor.container.layers import Layers, status_of
from edge_agent.supervisor.container.spec import WRITABLE_LAYER
from intertie.base import lookup
from intertie.model.manifest import UPLOAD_PREFIX, WORK_PREFIX
from intertie.model.outputs import MAX_MATCH_STEPS, OutputPatterns
from intertie.model.spec import FileRef
from intertie.model.texts import abbreviated
from intertie.tree.paths import ParentCache, local_name, open_parent
from intertie.tree.reader import (
    Listing,
    RefusedError,
    Select,
    TreeReader,
    leads_outside,
    link_destination,
)
from serverlib.model.agent_session import StartRun

WHOLE_DIRECTORY = frozenset({"*", "**", "**/*"})
"""The patterns that select from the work directory only if the output directory is empty."""
_TICK_S, _MAX_TICKS = 0.001, 2_000


def mark_staged(directories: RunDirectories) -> None:
    """Record a change time that is later than that of every input, and not later than the start."""
    if has_entries(directories.work):
        mark_time(directories.staged)


def mark_time(path: str) -> None:
    """Touch a file. Change times have the resolution of a kernel tick, so wait for the next one."""
    marker = Path(path)
    marker.touch()
    first_ns = marker.stat().st_ctime_ns
    for _ in range(_MAX_TICKS):
        marker.touch()
        if marker.stat().st_ctime_ns != first_ns:
            return
        time.sleep(_TICK_S)


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkDirectory:
    """The directory in which a run's command started.

    Attributes:
        directories: The run's directories.
        tree: The directory. For one in an image, its part of the container's writable layer.
        in_image: For one in an image, its path there, such as `app/`; empty for `/`.
        mounts: The paths at which inputs are mounted or linked, except those with an overlay.
        overlays: The read-only layers below its directories, by their prefix in a snapshot.
    """

    directories: RunDirectories
    tree: TreeReader
    in_image: str | None = None
    mounts: Collection[str] = ()
    overlays: Mapping[str, Layers] = field(default_factory=dict)

    @property
    def upload_prefix(self) -> str:
        """Where a snapshot has the directory with the upload and the inputs."""
        return WORK_PREFIX if self.in_image is None else UPLOAD_PREFIX

    def lower_layers(self, path: str) -> tuple[Layers, str]:
        """Return the read-only layers that a snapshot's path covers, and its local path in them."""
        for prefix, layers in self.overlays.items():
            if path.startswith(prefix) and prefix_of(path) == prefix_of(prefix):
                return layers, local_name(path.removeprefix(prefix))
        return (), ""

    @property
    def place(self) -> tuple[str, str]:
        """A part of the run's directory that the task cannot replace, and the path from there."""
        if self.in_image is None:
            return "work/", ""
        layer = Path(self.directories.sandbox, WRITABLE_LAYER)
        return f"{layer.relative_to(self.directories.root)}/", self.in_image

    def link_declared(self, patterns: Sequence[str]) -> None:
        """Add what `patterns` select to the output directory, unless it has the same path.

        Raises:
            RefusedError: There are too many files.
            IntertieError: TOO_LARGE if matching the patterns takes too long.
            OSError: A directory cannot be read or written.
        """
        self._link(self.declared(patterns))

    def declared(self, patterns: Sequence[str]) -> list[FileRef]:
        """List the new files that `outputs` selects, and the targets of its links."""
        if not self._has_files():
            return []
        if not self._replaces_output_directory():
            patterns = [pattern for pattern in patterns if pattern not in WHOLE_DIRECTORY]
        if not patterns:
            return []
        entries = self._matching(patterns)
        links = (entry for entry in entries if entry.symlink and not leads_outside(entry))
        if targets := [glob.escape(link_destination(link)) for link in links]:
            entries += self._matching(targets)
        return entries

    def _has_files(self) -> bool:
        root = self.tree.root
        if self.in_image is None:
            return has_entries(self.directories.work)
        # The run may have replaced it with a link.
        return lookup.is_dir(root) and root.resolve() == root

    def _replaces_output_directory(self) -> bool:
        """Whether the run left its output directory empty. The answer survives a crash."""
        marker = Path(self.directories.no_outputs)
        if not has_entries(self.directories.out):
            marker.touch()
        return lookup.exists(marker)

    def _matching(self, patterns: Sequence[str]) -> list[FileRef]:
        """The work directory is also HOME, so a wildcard skips its hidden caches and keys."""
        visible = OutputPatterns(patterns, 2 * MAX_MATCH_STEPS)
        dotted = [pattern for pattern in patterns if pattern.startswith(".")]
        hidden = OutputPatterns(dotted, 2 * MAX_MATCH_STEPS)

        def select(path: str, is_directory: bool) -> bool:
            if path.startswith("."):
                return bool(dotted) and hidden.selects(path, or_parent=is_directory)
            return visible.selects(path, or_parent=is_directory)

        listing = self.scan_new(select)
        if listing.lost:
            raise RefusedError(abbreviated(listing.lost))
        return [entry for entry in listing.entries if select(entry.path, False)]

    def scan_new(self, select: Select) -> Listing:
        """List the selected entries that the run has created or changed. Raises as `scan`."""
        staged_ns = 0
        with suppress(FileNotFoundError):
            staged_ns = Path(self.directories.staged).stat().st_ctime_ns
        with CpuAllowance() as cpu, ExitStack() as stack:
            tree = self._open_tree(stack)
            if tree is None:
                return Listing()
            parents = stack.enter_context(ParentCache(tree.root))

            def is_new(path: str) -> bool:
                status = _status(parents, path)
                if status is None or status.st_ctime_ns < staged_ns:
                    return False
                # A change of owner or mode also copies a file of the image to the writable layer.
                old = status_of(self.overlays.get(WORK_PREFIX, ()), local_name(path))
                return not old or (old.st_size, old.st_mtime) != (status.st_size, status.st_mtime)

            def select_new(path: str, is_directory: bool) -> bool:
                is_input = self.in_image is None and path in self.mounts
                if is_input or not select(path, is_directory):
                    return False
                return is_directory or is_new(path)

            listing = tree.scan(select_new, pace=cpu.pace)
            new = (entry for entry in listing.entries if not entry.directory or is_new(entry.path))
            return replace(listing, entries=tuple(new))

    def _open_tree(self, stack: ExitStack) -> TreeReader | None:
        """A running task can replace the parents of a directory in its image with links."""
        if self.in_image is None:
            return self.tree
        path = "".join(self.place).removesuffix("/")
        try:
            parent, name = stack.enter_context(open_parent(Path(self.directories.root), path))
        except FileNotFoundError, NotADirectoryError:
            return None
        root = Path(f"/proc/self/fd/{parent}", name)
        return (
            replace(self.tree, root=root)
            if lookup.is_dir(root) and not lookup.is_symlink(root)
            else None
        )

    def _link(self, entries: Iterable[FileRef]) -> None:
        out, uid = Path(self.directories.out), self.tree.uid
        with ParentCache(self.tree.root) as sources:
            for entry in entries:
                path = f"{entry.path}/" if entry.directory else entry.path
                with (
                    suppress(FileExistsError, NotADirectoryError),  # The output directory wins.
                    open_parent(out, path, create=True, uid=uid) as (parent, name),
                ):
                    if entry.symlink:
                        os.symlink(local_name(entry.symlink), name, dir_fd=parent)
                    elif entry.is_file:
                        source, _ = sources.open(entry.path)
                        os.link(
                            name, name, src_dir_fd=source, dst_dir_fd=parent, follow_symlinks=False
                        )


FindWork = Callable[[StartRun, RunDirectories, int | None], WorkDirectory]
"""Takes a staged run, its directories and its user ID. Blocks."""


def _status(parents: ParentCache, path: str) -> os.stat_result | None:
    try:
        parent, name = parents.open(path)
        return os.lstat(name, dir_fd=parent)
    except OSError:
        return None
