"""Three ranks that share one directory, with real mounts and helpers but without agents.

`python -m tests.support.shared_mounts ROOT` runs them in its own mount namespace. Rank N has the
directory at ROOT/N. It prints the PID of each helper, and ends when its input is closed.
"""

import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from edge_agent.drivers.sharing import gang_identity
from edge_agent.sharing.client import MountedDirectory
from edge_agent.sharing.server import DirectoryServer
from edge_agent.sharing.settings import SharingSettings
from edge_agent.supervisor.machine import linux
from intertie.base.programs import program

NODES = 3


class SharedMounts(NamedTuple):
    """The directory and the helper's PID of each rank. `enter` precedes a command that needs the
    directories at their plain paths, below `root`."""

    ranks: list[Path]
    helpers: list[int]
    root: Path
    enter: list[str]


@contextmanager
def shared_mounts(root: Path) -> Iterator[SharedMounts]:
    """Start the ranks. This needs root and /dev/fuse."""
    command = ["unshare", "--mount", sys.executable, "-m", __name__, str(root)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, start_new_session=True) as process:
        assert process.stdout is not None
        helpers = list(map(int, process.stdout.readline().split()))
        ranks = [Path(f"/proc/{process.pid}/root{root}/{rank}") for rank in range(NODES)]
        yield SharedMounts(ranks, helpers, root, ["nsenter", f"--target={process.pid}", "--mount"])


def _settings(root: Path, rank: int) -> SharingSettings:
    path = program("sshfs" if rank else "sftp-server")
    return SharingSettings(rank, NODES, [f"{root}/0"], path, gang_identity("key", "master"), 0)


def _serve(root: Path, listener: socket.socket) -> None:
    with tempfile.TemporaryFile() as gate:
        DirectoryServer(_settings(root, 0), listener, gate.fileno())
        threading.Event().wait()


def _connect(root: Path, rank: int, device: int, address: tuple[str, int]) -> None:
    mount = MountedDirectory(_settings(root, rank), 0, device)
    mount.run(socket.socket(), address, [mount])
    print(mount.error, file=sys.stderr)


def _fork(helper: Callable[[], None]) -> int:
    if pid := os.fork():
        return pid
    try:
        helper()
    finally:
        os._exit(1)


def main(root: Path) -> None:
    """Run the helpers."""
    for rank in range(NODES):
        (root / str(rank)).mkdir()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        pids = [_fork(partial(_serve, root, listener))]
        address = listener.getsockname()
    for rank in range(1, NODES):
        device = os.open("/dev/fuse", os.O_RDWR)
        options = f"fd={device},rootmode=40000,user_id=0,group_id=0,allow_other"
        linux.mount("fuse", f"{root}/{rank}", options)
        pids.append(_fork(partial(_connect, root, rank, device, address)))
        os.close(device)
    print(*pids, flush=True)
    sys.stdin.read()
    os.killpg(0, signal.SIGKILL)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
