"""Interrupting the demo with Ctrl-C or SIGTERM stops every process that it started."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from devcluster.cluster import Cluster
from intertie.cli.clients import INTERRUPTED
from tests.support.waiting import WAIT_TIMEOUT_S, eventually_sync

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """A cluster under a short path, because of the socket path limit. Kills leftover processes."""
    root = Path(tempfile.mkdtemp(prefix="itd-", dir="/tmp"))
    root.chmod(0o711)  # Tasks may run as other users.
    cluster = Cluster(root / "dev")
    yield cluster
    for process in cluster.processes.alive().values():
        os.kill(process.pid, signal.SIGKILL)
    shutil.rmtree(root, ignore_errors=True)


def processes_below(root: Path) -> list[bytes]:
    """Return the command lines of processes that mention a path under `root`."""
    matches = []
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):  # The process has exited.
            matches.append(file.read_bytes())
    return [line for line in matches if bytes(root) in line]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.heavy
def test_interrupt_stops_all_processes(cluster: Cluster, number: signal.Signals) -> None:
    argv = [sys.executable, "-m", "examples.demo", "--state", str(cluster.layout.root)]
    with subprocess.Popen(argv, cwd=ROOT, stdout=subprocess.PIPE, text=True) as demo:
        try:
            eventually_sync(lambda: "federation" in cluster.processes.alive())
            demo.send_signal(number)
            printed, _ = demo.communicate(timeout=WAIT_TIMEOUT_S)
        finally:
            demo.kill()
    assert demo.returncode == INTERRUPTED, printed
    assert "Interrupted" in printed
    assert cluster.processes.alive() == {}
    assert not processes_below(cluster.layout.root), "no unrecorded process is left"
