"""Runs a real etcd cluster for tests on loopback ports, with or without TLS.

All calls block, typically for 0.3 to 2 s, so async tests should wait with `asyncio.to_thread`.
Start the members on the main thread, because the kernel kills a member when the thread that started
it exits.
"""

import contextlib
import http.client
import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.support.waiting import eventually_sync

START_S = 20.0


def etcd_binary() -> str | None:
    """Return the path of the etcd server (Debian package `etcd-server`), or None."""
    return shutil.which("etcd")


@dataclass(frozen=True, slots=True)
class ServerTls:
    """The server's certificate and key, and the CA that verifies its clients."""

    root: Path
    certificate: Path
    key: Path


class EtcdNode:
    """One etcd member. It keeps its data directory and ports across restarts."""

    def __init__(
        self, name: str, directory: Path, ports: tuple[int, int, int], tls: ServerTls | None
    ) -> None:
        self.name = name
        self._directory = directory
        self._client_port, self._peer_port, self._health_port = ports
        self._tls = tls
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def endpoint(self) -> str:
        """`host:port` for clients."""
        return f"127.0.0.1:{self._client_port}"

    @property
    def peer_url(self) -> str:
        """The peer address, without TLS."""
        return f"http://127.0.0.1:{self._peer_port}"

    def start(self, initial_cluster: str) -> None:
        """Start the process without waiting for it to become healthy."""
        assert self._process is None, f"{self.name} is already running"
        binary = etcd_binary()
        assert binary is not None, "etcd is not installed (Debian: apt-get install etcd-server)"
        self._directory.mkdir(parents=True, exist_ok=True)
        with (self._directory / "etcd.log").open("ab") as log:
            self._process = subprocess.Popen(
                [*_die_with_parent(), binary, *self._flags(initial_cluster)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self._directory,
                env={},
            )

    def _flags(self, initial_cluster: str) -> Sequence[str]:
        scheme = "https" if self._tls else "http"
        url = f"{scheme}://{self.endpoint}"
        flags = {
            "name": self.name,
            "data-dir": str(self._directory / "data"),
            "listen-client-urls": url,
            "advertise-client-urls": url,
            "listen-peer-urls": self.peer_url,
            "initial-advertise-peer-urls": self.peer_url,
            "initial-cluster": initial_cluster,
            "listen-metrics-urls": f"http://127.0.0.1:{self._health_port}",
            # Fast elections also allow 1 s leases: the minimum TTL is 1.5 election timeouts.
            "heartbeat-interval": "50",
            "election-timeout": "500",
            # On a busy disk, one fsync can outlast a lease. The tests kill only processes, which
            # loses no written data.
            "unsafe-no-fsync": "true",
            "logger": "zap",
            "log-level": "warn",
        }
        if self._tls:
            flags |= {
                "cert-file": str(self._tls.certificate),
                "key-file": str(self._tls.key),
                "trusted-ca-file": str(self._tls.root),
                "client-cert-auth": "true",
            }
        return [f"--{name}={value}" for name, value in flags.items()]

    def is_healthy(self) -> bool:
        """Return whether the member is serving and has a leader."""
        return b'"health":"true"' in self._http_get("/health")

    def is_leader(self) -> bool:
        """Return whether the member is the leader."""
        return b"\netcd_server_is_leader 1\n" in self._http_get("/metrics")

    def kill(self) -> None:
        """Kill the process and wait for it to exit."""
        self._terminate(signal.SIGKILL)

    def stop(self) -> None:
        """Shut down cleanly. Kill the process if it does not exit in time."""
        self._terminate(signal.SIGTERM)

    def save(self, copy: Path) -> None:
        """Copy the data directory. The member must be stopped."""
        assert self._process is None, f"{self.name} is running"
        shutil.copytree(self._directory / "data", copy)

    def restore(self, copy: Path) -> None:
        """Replace the data directory with a copy. The member must be stopped."""
        assert self._process is None, f"{self.name} is running"
        shutil.rmtree(self._directory / "data")
        shutil.copytree(copy, self._directory / "data")

    def freeze(self) -> None:
        """Pause the process with SIGSTOP. Its connections stay open."""
        self._signal(signal.SIGSTOP)
        assert self._process is not None, "the process is running"
        # Wait for all threads to stop. On a busy machine they could otherwise still respond.
        os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WNOWAIT)

    def thaw(self) -> None:
        """Resume a paused process."""
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        assert self._process is not None, f"{self.name} is not running"
        self._process.send_signal(number)

    def _terminate(self, number: signal.Signals) -> None:
        if self._process is None:
            return
        process, self._process = self._process, None
        process.send_signal(number)
        try:
            process.wait(timeout=3)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

    def _http_get(self, path: str) -> bytes:
        connection = http.client.HTTPConnection("127.0.0.1", self._health_port, timeout=1)
        with contextlib.closing(connection):
            try:
                connection.request("GET", path)
                return connection.getresponse().read()
            except (OSError, http.client.HTTPException):
                return b""


class EtcdServers:
    """A cluster of etcd processes under one directory."""

    def __init__(self, directory: Path, size: int = 1, tls: ServerTls | None = None) -> None:
        self._reserved = [_reserve_port() for _ in range(3 * size)]
        ports = (each.getsockname()[1] for each in self._reserved)
        self.nodes = [
            EtcdNode(f"n{i}", directory / f"n{i}", (next(ports), next(ports), next(ports)), tls)
            for i in range(size)
        ]

    @property
    def endpoints(self) -> Sequence[str]:
        """`host:port` of each member."""
        return [node.endpoint for node in self.nodes]

    def start(self) -> None:
        """Start all members and wait until they are healthy."""
        for node in self.nodes:
            self.start_node(node)
        for node in self.nodes:
            self.wait_healthy(node)

    def start_node(self, node: EtcdNode) -> None:
        """Start or restart one member without waiting."""
        node.start(",".join(f"{n.name}={n.peer_url}" for n in self.nodes))

    def wait_healthy(self, node: EtcdNode) -> None:
        """Wait until a member is serving and has a leader."""
        eventually_sync(node.is_healthy, START_S, what=f"etcd member {node.name} serving")

    def leader(self) -> EtcdNode:
        """Wait for a leader and return it."""
        leaders = eventually_sync(
            lambda: [node for node in self.nodes if node.is_leader()],
            START_S,
            what="an etcd leader",
        )
        return leaders[0]

    def stop(self) -> None:
        """Kill all members."""
        for node in self.nodes:
            node.kill()
        for each in self._reserved:
            each.close()


def _reserve_port() -> socket.socket:
    """Bind a port without listening, so that no connection takes it while its member is down."""
    reserved = socket.socket()
    reserved.bind(("127.0.0.1", 0))
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # etcd binds it too.
    return reserved


@contextlib.contextmanager
def running_etcd(
    directory: Path, size: int = 1, tls: ServerTls | None = None
) -> Iterator[EtcdServers]:
    """Run a cluster for the duration of the context."""
    servers = EtcdServers(directory, size, tls)
    try:
        servers.start()
        yield servers
    finally:
        servers.stop()


def _die_with_parent() -> Sequence[str]:
    """Return a command prefix that kills the process when its parent dies, if supported."""
    setpriv = shutil.which("setpriv")
    return [setpriv, "--pdeathsig", "KILL"] if setpriv else []
