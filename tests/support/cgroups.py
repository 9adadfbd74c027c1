"""Runs an init process, such as systemd or a Kubernetes node, in its own namespaces and cgroups."""

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.support.waiting import eventually_sync

_ROOT = Path("/sys/fs/cgroup")


@dataclass(frozen=True)
class Cgroups:
    """One new cgroup per hierarchy. `v1` has the controllers of each v1 hierarchy, by directory."""

    paths: list[Path]
    v1: dict[str, str]

    def unshare(self, *command: str) -> list[str]:
        """Return a command line that runs `command` as PID 1, and kills it with its parent."""
        enter = [f"echo $$ >{path}/cgroup.procs" for path in self.paths]
        mount = [
            "mount -t sysfs sysfs /sys",
            f"mount -t {'tmpfs' if self.v1 else 'cgroup2'} none {_ROOT}",
        ]
        for name, controllers in self.v1.items():
            options = f"none,{controllers}" if "=" in controllers else controllers
            mount += [f"mkdir {_ROOT / name}", f"mount -t cgroup -o {options} none {_ROOT / name}"]
        unshare = ("unshare", "-Cnmpuif", "--kill-child", "--mount-proc")
        return ["setpriv", "--pdeathsig=KILL", *_then(enter), *unshare, *_then(mount), *command]


def _then(commands: list[str]) -> tuple[str, ...]:
    return ("sh", "-ec", "\n".join([*commands, 'exec "$@"']), "sh")


@contextlib.contextmanager
def child_cgroups(name: str) -> Iterator[Cgroups]:
    """Create the cgroups. At the end, wait until they are empty and remove them."""
    lines = [line.split(":") for line in Path("/proc/self/cgroup").read_text().splitlines()]
    own = {names: path.lstrip("/") for _, names, path in lines if names}
    cgroups = Cgroups([], {names.removeprefix("name="): names for names in own})
    parents = [_ROOT / directory / own[names] for directory, names in cgroups.v1.items()]
    try:
        for parent in parents or [_ROOT]:
            path = parent / f"{name}-{os.getpid()}"
            path.mkdir()
            cgroups.paths.append(path)
            for setting in ("cpuset.cpus", "cpuset.mems"):
                if own and (parent / setting).exists():
                    (path / setting).write_text((parent / setting).read_text())
        yield cgroups
    finally:
        eventually_sync(lambda: _remove(cgroups.paths), 60, 0.2, what="all processes to exit")


def _remove(paths: list[Path]) -> bool:
    for path in paths:
        for directory, _, _ in os.walk(path, topdown=False):
            with contextlib.suppress(OSError):
                Path(directory).rmdir()
    return not any(path.exists() for path in paths)
