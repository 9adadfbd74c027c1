"""The health of the operator's volumes and `sandbox.host_paths` (docs/tasks/datasets.md).

Only child processes access these paths. A call to a file server that does not respond can be
uninterruptible, and a thread in that state would keep the agent from exiting or restarting.
"""

import asyncio
import json
import os
import sys
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from edge_agent.domain.settings import Volume
from edge_agent.sandbox.host import mount_of, read_text
from intertie.base import lookup
from intertie.base.background import cancel_and_wait
from intertie.base.logs import logger
from intertie.base.timeouts import scaled
from intertie.base.values import changed
from intertie.identity.files import write_private
from intertie.model import inputs
from intertie.model.pool import NodeCapability

INTERVAL_S = 10.0
TIMEOUT_S = scaled(10.0)
_FSTAB = "/etc/fstab"
_PROBE = """
import json, os, sys
try:
    path = os.path.realpath(sys.argv[1], strict=True)
    os.statvfs(path)  # Unlike attributes and listings, this is not served from a cache.
    kind = "directory" if os.path.isdir(path) else "file"
    if kind == "directory" and sys.argv[2] == "enter":
        os.stat(path + "/.")  # It cannot be used if it cannot be entered.
    if kind == "directory" and os.access(path, os.R_OK) and not any(os.scandir(path)):
        kind = "empty"
    parent = os.path.dirname(path)
    while parent != "/" and os.stat(parent).st_mode & 0o001:
        parent = os.path.dirname(parent)
    print(json.dumps([0, path, kind, parent]))
except OSError as exc:
    print(json.dumps([exc.errno]))
"""

_log = logger(__name__)


class ProbedPath(NamedTuple):
    """`kind` is "file", "directory" or "empty"."""

    real: str
    kind: str
    closed_parent: str
    """The nearest parent of `real` that does not admit all users, or else `/`."""


class PathMonitor:
    """Checks the paths periodically. Calls `on_change` when one fails, recovers or moves.

    `mounts_file` keeps the mount points of the volumes, because a reboot can lose a mount.

    Attributes:
        volumes: The operator's volumes by name.
        resolved: The real path of each configured path that is available.
        problems: Why each other one is not.
    """

    must_enter = True
    """Whether a directory is unavailable if the agent cannot enter it."""

    def __init__(
        self,
        volumes: Mapping[str, Volume],
        host_paths: Iterable[str],
        on_change: Callable[[], None],
        mounts_file: Path,
    ) -> None:
        self.volumes = volumes
        self.resolved: dict[str, str] = {}
        self.problems: dict[str, str] = {}
        self._parts = {f"host path {path}": path for path in host_paths}
        self._parts |= {inputs.VOLUME + name: each.path for name, each in volumes.items()}
        self._on_change = on_change
        self._checks: dict[str, asyncio.Task[None]] = {}
        self._watchers: list[asyncio.Task[None]] = []
        self._last_real: dict[str, str] = {}
        self._mount_points: dict[str, str] = {}
        self._mounts_file = mounts_file
        self._killed: dict[tuple[str, int], Process] = {}

    async def start(self) -> None:
        """Check all paths, which takes at most `TIMEOUT_S`, and keep checking them."""
        with suppress(ValueError):  # The first start has no file.
            self._mount_points = json.loads(read_text(str(self._mounts_file)))
        paths = set(self._parts.values())
        await asyncio.gather(*map(self.check, paths))
        self._watchers = [asyncio.create_task(self._watch(path)) for path in paths]

    async def replace(self, volumes: Mapping[str, Volume]) -> None:
        """Like `start`, with only these volumes."""
        await cancel_and_wait(*self._watchers)
        self.volumes = volumes
        self._parts = {inputs.VOLUME + name: each.path for name, each in volumes.items()}
        await self.start()

    async def stop(self) -> None:
        """Stop checking. Idempotent."""
        await cancel_and_wait(*self._watchers, *self._checks.values())

    def advertise(self, node: NodeCapability) -> NodeCapability:
        """Add the problems, and offer volumes like software so that placement requires them."""
        software, problems = dict(node.software), dict(node.problems)
        for name, volume in self.volumes.items():
            state = "rw" if volume.writable else "ro"
            if volume.path in self.problems:
                state = inputs.VOLUME_UNAVAILABLE
            software |= {inputs.volume_capability(name, each): state for each in volume.projects}
        for part, path in self._parts.items():
            if path in self.problems:
                problems[part] = f"{path}: {self.problems[path]}"
        return changed(node, software=software, problems=problems)

    async def check(self, path: str) -> None:
        """Update the state of a configured path. Concurrent callers share one check."""
        if path not in self._checks or self._checks[path].done():
            self._checks[path] = asyncio.create_task(self._check(path))
        await asyncio.shield(self._checks[path])

    async def probe(self, path: str) -> ProbedPath:
        """Inspect a path in a child process. Raises OSError."""
        # Probes that cannot be killed must not pile up, but a new mount deserves a new probe.
        key = (path, mount_of(self._last_real.get(path, path))[0])
        self._killed = {k: each for k, each in self._killed.items() if each.returncode is None}
        if key not in self._killed:
            argv = (sys.executable, "-ISc", _PROBE, path, "enter" if self.must_enter else "")
            process = await asyncio.create_subprocess_exec(
                *argv, stdin=DEVNULL, stdout=PIPE, stderr=DEVNULL
            )
            try:
                with suppress(TimeoutError, ValueError):
                    async with asyncio.timeout(TIMEOUT_S):
                        output, _ = await process.communicate()
                    number, *fields = json.loads(output)
                    if number:
                        raise OSError(number, os.strerror(number))
                    return ProbedPath(*fields)
            finally:
                with suppress(ProcessLookupError):
                    process.kill()
            self._killed[key] = process
        raise TimeoutError("its file system does not respond")

    async def _watch(self, path: str) -> None:
        while True:
            await asyncio.sleep(INTERVAL_S)
            if not self._is_local_host_path(path):
                await self.check(path)

    def _is_local_host_path(self, path: str) -> bool:
        """Return whether an available host path is still on the root file system.

        That file system cannot hang without the whole node, so it is not worth a process.
        """
        if self._is_volume(path) or self.resolved.get(path) != path or mount_of(path)[1] != "/":
            return False
        # From the top, because a new link could lead to a file system that hangs.
        steps = [*reversed(Path(path).parents), Path(path)]
        return all(os.path.lexists(step) and not lookup.is_symlink(step) for step in steps)

    def _is_volume(self, path: str) -> bool:
        return any(volume.path == path for volume in self.volumes.values())

    async def _check(self, path: str) -> None:
        try:
            real, kind, _ = await self.probe(path)
            self._last_real[path] = real
            if self._is_volume(path):
                self._check_mounted(real, kind)
        except OSError as exc:
            problem = exc.strerror or str(exc)
            if isinstance(exc, PermissionError):
                closed = "it and its parents" if self.must_enter else "its parents"
                problem += f" for the agent, as with root_squash; run chmod o+x on {closed}"
            if self.problems.get(path) == problem:
                return
            _log.warning("a path is unavailable", path=path, problem=problem)
            self.resolved.pop(path, None)
            self.problems[path] = problem
        else:
            if self.resolved.get(path) == real:
                return
            _log.info("a path is available", path=path)
            self.problems.pop(path, None)
            self.resolved[path] = real
        self._on_change()

    def _check_mounted(self, real: str, kind: str) -> None:
        """Raise OSError if a volume's directory may be only the place where it gets mounted."""
        _, point = mount_of(real)
        earlier = self._mount_points.get(real, "")
        if kind == "file":
            raise OSError("it is not a directory")
        if len(point) < len(earlier):
            raise OSError(
                f"{earlier} is no longer mounted; mount it, "
                f"or delete {self._mounts_file} and restart the agent"
            )
        for expected in _configured_mount_points():
            if len(expected) > len(point) and f"{real}/".startswith(f"{expected}/"):
                raise OSError(f"{expected} is not mounted; mount it, or remove it from {_FSTAB}")
        # A volume that was available stays so if a task deletes its last file.
        if kind == "empty" and point not in (real, earlier):
            raise OSError("it is empty and nothing is mounted on it; mount it, or put a file in it")
        if point != earlier:
            self._mount_points[real] = point
            try:
                write_private(self._mounts_file, json.dumps(self._mount_points).encode())
            except OSError as exc:  # A full state disk says nothing about the volume.
                _log.warning("cannot record the mount of a volume", path=real, why=str(exc))


def _configured_mount_points() -> list[str]:
    """Return the mount points in fstab(5), without accessing them."""
    rows = [line.split() for line in read_text(_FSTAB).splitlines()]
    points = [row[1] for row in rows if len(row) > 1 and not row[0].startswith("#")]
    return [os.path.normpath(point.replace(r"\040", " ")) for point in points]
