"""A forwarded port against `ssh -L`, and `task cp`: `python -m bench.tunnel [-o json]`.

Everything runs on this machine with default settings. The baseline is OpenSSH (`sshd` must be
installed) with one encrypted hop. `task port-forward` has two through a gateway, and three through
the federation (`relay.`). A keystroke is one byte that the server echoes, after a pause.
"""

import asyncio
import json
import os
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from bench.harness import Figure, Report, report
from bench.processes import federation
from devcluster import configs
from devcluster.cluster import Cluster
from devcluster.ports import free_ports
from intertie.model.spec import Resources, RunSpec, TaskSpec
from intertie.sdk.client import Client
from tests.support.cluster import User

TRANSFER_S = 6
KEYSTROKES = 200
COPY_BYTES = 1 << 30
CLI = (sys.executable, "-m", "intertie.cli", "task")
SERVER = """
import socket, sys, time
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
print("ready", flush=True)
block = bytearray(1 << 20)
while True:
    with listener.accept()[0] as peer:
        while (mode := peer.recv(1)) == b"k":
            peer.sendall(mode)
        end = time.monotonic() + int(sys.argv[2])
        while mode == b"d" and time.monotonic() < end:
            peer.sendall(block)
        while mode == b"u" and peer.recv_into(block):
            pass
"""


class WithoutGateway(Cluster):
    """A development cluster whose federation relays all sessions."""

    def _config(self, name: str) -> dict[str, configs.Table]:
        return {key: table for key, table in super()._config(name).items() if key != "gateway"}


def keystroke_ms(port: int) -> float:
    """Return the median time of an echo."""
    took = []
    with socket.create_connection(("127.0.0.1", port)) as peer:
        for _ in range(KEYSTROKES):
            time.sleep(0.01)
            start = time.perf_counter()
            peer.sendall(b"k")
            assert peer.recv(1) == b"k"
            took.append(time.perf_counter() - start)
    return 1000 * statistics.median(took)


def rate(port: int, direction: str) -> float:
    """Return MB/s `down` or `up`, from connecting until the last byte has arrived."""
    block = bytearray(1 << 20)
    size = 0
    start = time.perf_counter()
    with socket.create_connection(("127.0.0.1", port)) as peer:
        peer.sendall(direction[0].encode())
        while direction == "up" and time.perf_counter() < start + TRANSFER_S:
            size += peer.send(block)
        peer.shutdown(socket.SHUT_WR)
        while count := peer.recv_into(block):
            size += count
    return size / 1e6 / (time.perf_counter() - start)


@contextmanager
def running(*command: str, **options: Any) -> Iterator[bytes]:
    """Run a process, and yield its first line."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, **options) as process:
        assert process.stdout is not None
        try:
            yield process.stdout.readline()
        finally:
            process.terminate()


def measure_ssh(out: Report, directory: Path) -> dict[str, float]:
    """Return the rates of `ssh -L`, and the time of a `direct` keystroke."""
    sshd = shutil.which("sshd", path=f"{os.environ['PATH']}:/usr/sbin") or sys.exit("install sshd")
    if os.geteuid() == 0:  # sshd needs this directory, which its system service would create.
        Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
    port, ssh_port, local = free_ports(3)
    key = str(directory / "key")
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    server = f"{sshd} -De -f /dev/null -h {key} -oListenAddress=127.0.0.1:{ssh_port} -oPidFile=none"
    server += f" -oAuthorizedKeysFile={key}.pub -oStrictModes=no"
    client = f"ssh -q -F /dev/null -i {key} -p {ssh_port} -L {local}:127.0.0.1:{port}"
    client += " -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null 127.0.0.1 echo; cat"
    with (
        running(sys.executable, "-c", SERVER, str(port), str(TRANSFER_S)),
        running(*server.split(), stderr=subprocess.STDOUT),
        running(*client.split(), stdin=subprocess.PIPE),
    ):
        baseline = {"direct": keystroke_ms(port)}
        out.add(Figure("ssh.keystroke_added_ms", keystroke_ms(local) - baseline["direct"], "ms"))
        for direction in ("down", "up"):
            baseline[direction] = rate(local, direction)
            out.add(Figure(f"ssh.{direction}_mb_per_s", baseline[direction], "MB/s"))
    return baseline


async def start_server(cluster: Cluster) -> str:
    """Start the server as a task on port 7000, and return its ID."""
    run = RunSpec(command=("python3", "-c", SERVER, "7000", str(TRANSFER_S)))
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        user = User(client)
        task = await user.create(TaskSpec(run=run, resources=Resources(disk=2 * COPY_BYTES)))
        await user.wait_running(task)
        await user.wait_for_log(task, b"ready")
    return task.id


def measure(out: Report, cluster: Cluster, prefix: str, ssh: dict[str, float], file: Path) -> None:
    """Measure the commands as a user runs them."""
    task = asyncio.run(start_server(cluster))
    env = {**os.environ, "INTERTIE_CONFIG": str(cluster.layout.context_file)}
    with running(*CLI, "port-forward", task, ":7000", "-o", "json", env=env) as line:
        port = json.loads(line)["local_port"]
        added_ms = keystroke_ms(port) - ssh["direct"]
        out.add(Figure(f"{prefix}keystroke_added_ms", added_ms, "ms", "target: under 5"))
        rates = {direction: rate(port, direction) for direction in ("down", "up")}
    for direction, value in rates.items():
        out.add(Figure(f"{prefix}{direction}_mb_per_s", value, "MB/s"))
    ratio = min(value / ssh[direction] for direction, value in rates.items())
    out.add(Figure(f"{prefix}forward_vs_ssh", ratio, "x", "the worse direction; target: 0.5"))
    for direction, paths in (("up", (file, f"{task}:f")), ("down", (f"{task}:f", file))):
        start = time.perf_counter()
        subprocess.run([*CLI, "cp", *paths], env=env, check=True, stdout=subprocess.DEVNULL)
        value = COPY_BYTES / 1e6 / (time.perf_counter() - start)
        out.add(Figure(f"{prefix}cp_{direction}_mb_per_s", value, "MB/s", "1 GiB, with start-up"))
    subprocess.run([*CLI, "cancel", task, "--wait"], env=env, check=False, capture_output=True)


def main() -> None:
    """Measure OpenSSH, and then a federation with and without a gateway."""
    out = report("tunnel", __doc__ or "")
    with tempfile.TemporaryDirectory(prefix="intertie-bench-") as directory:
        ssh = measure_ssh(out, Path(directory))
        file = Path(directory, "file")
        file.touch()
        os.truncate(file, COPY_BYTES)
        for kind, prefix in ((Cluster, ""), (WithoutGateway, "relay.")):
            with federation(1, kind) as cluster:
                measure(out, cluster, prefix, ssh, file)


if __name__ == "__main__":
    main()
