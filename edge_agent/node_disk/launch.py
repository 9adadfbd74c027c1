"""`intertie-launch`: run a command on rank 0, and let it start processes on the other ranks.

MPI launchers reach other hosts with `ssh HOST COMMAND`. Few images have sshd, and it needs user IDs
that a sandbox may lack. So each rank serves remote commands itself, and the launcher finds a client
named `ssh` in its PATH. Both ends prove that they know the gang's key, because other tenants can
reach a rank on the host's network.

This file runs inside the task, with the task's Python (3.8 or newer) and only the standard library.
"""

from __future__ import annotations

import argparse
import getopt
import json
import os
import queue
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from multiprocessing import AuthenticationError
from multiprocessing.connection import Connection, answer_challenge, deliver_challenge, wait
from pathlib import Path

_JOIN_TIMEOUT_S = 1_800
"""As in torch.distributed. Ranks start together, but their `run.setup` can take different times."""
_RETRY_S = 0.2
_STOP_TIMEOUT_S = 30
_LINGER_S = 2
_CHUNK_BYTES = 64 << 10
_MAX_HANDSHAKES = 64
_CLIENT = b"client:"
_SERVER = b"server:"
"""Prefixes of the key. Without them, an impostor could pass its challenge on to another client."""
_EXIT = 0
"""A response starts with 1 for stdout, with 2 for stderr, or with this byte for the exit code."""
_PORTS = "INTERTIE_LAUNCH_PORTS"
_REPEATED_NAME = "INTERTIE_LAUNCH_REPEATED_NAME"
_COMMAND_THREAD = "command"
_SSH_OPTIONS = "46AaCfGgKkMNnqsTtVvXxYyB:b:c:D:E:e:F:I:i:J:L:l:m:O:o:P:p:Q:R:S:W:w:"
_BROKEN = (OSError, EOFError, AuthenticationError)
_HERE = str(Path(__file__).parent)


class _Peers:
    """Makes authenticated connections between the ranks."""

    def __init__(self) -> None:
        self.rank = int(os.environ["INTERTIE_NODE_RANK"])
        self.addresses = os.environ["INTERTIE_NODE_ADDRESSES"].split(",")
        self.hosts = self.addresses
        """The unique name of each rank in the hostfile."""
        if len(self.addresses) > 1:
            lines = Path(os.environ["INTERTIE_HOSTFILE"]).read_text().splitlines()
            self.hosts = [line.split()[0] for line in lines]

    def _key(self, rank: int, port: int) -> bytes:
        """Each listener has its own key, so an impostor cannot relay a proof to another one."""
        return b"%d:%d:%s" % (rank, port, Path(os.environ["INTERTIE_GANG_KEY_FILE"]).read_bytes())

    def connect(self, rank: int, port: int) -> Connection:
        """Connect to a port of a rank. Raises one of `_BROKEN`."""
        connection = Connection(socket.create_connection((self.addresses[rank], port)).detach())
        answer_challenge(connection, _CLIENT + self._key(rank, port))
        deliver_challenge(connection, _SERVER + self._key(rank, port))
        return connection

    def listen(self, port: int, handle: Callable[[Connection], None]) -> socket.socket:
        """Call `handle` in a new thread for each connection of a rank, until the socket closes."""
        family = socket.AF_INET6 if ":" in self.addresses[self.rank] else socket.AF_INET
        listener = socket.create_server(("", port), family=family)
        key = self._key(self.rank, listener.getsockname()[1])
        handshakes = _Handshakes()

        def authenticate(client: socket.socket) -> None:
            with suppress(*_BROKEN):
                try:
                    connection = Connection(client.dup().detach())
                    deliver_challenge(connection, _CLIENT + key)
                finally:
                    handshakes.close(client)
                answer_challenge(connection, _SERVER + key)
                handle(connection)

        def accept() -> None:
            with suppress(OSError):
                while True:
                    client = listener.accept()[0]
                    handshakes.add(client)
                    _in_background(authenticate, client)

        _in_background(accept)
        return listener


class _Handshakes:
    """Limits unauthenticated connections, which would use up the task's files and threads."""

    def __init__(self) -> None:
        self._clients: list[socket.socket] = []
        self._changed = threading.Condition()

    def add(self, client: socket.socket) -> None:
        """Count a connection. At the limit, disconnect the oldest and wait for a free place."""
        with self._changed:
            if len(self._clients) == _MAX_HANDSHAKES:
                with suppress(OSError):
                    self._clients[0].shutdown(socket.SHUT_RDWR)
                self._changed.wait_for(lambda: len(self._clients) < _MAX_HANDSHAKES)
            self._clients.append(client)

    def close(self, client: socket.socket) -> None:
        """Stop counting a connection, and close this descriptor of it."""
        with self._changed:
            self._clients.remove(client)
            client.close()
            self._changed.notify()


def _in_background(function: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=function, args=arguments, daemon=True).start()


def _exit_code(status: int) -> int:
    """Return the exit code of a process as a shell reports it."""
    return status if status >= 0 else 128 - status


def _write(descriptor: int, data: bytes) -> None:
    while data:
        data = data[os.write(descriptor, data) :]


# --- remote commands -----------------------------------------------------------------------------


def _serve_command(connection: Connection) -> None:
    """Run a shell command in this rank's environment, and relay its streams and its exit code."""
    threading.current_thread().name = _COMMAND_THREAD
    command = [shutil.which("bash") or "/bin/sh", "-c", os.fsdecode(connection.recv_bytes())]
    pipe = subprocess.PIPE
    process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe)
    assert process.stdout is not None, "it is a pipe"
    assert process.stderr is not None, "it is a pipe"

    def receive_input() -> None:
        assert process.stdin is not None, "it is a pipe"
        with suppress(*_BROKEN), process.stdin:
            while data := connection.recv_bytes():
                # Closing a socket with unread input would discard output that is still being sent.
                with suppress(BrokenPipeError):
                    _write(process.stdin.fileno(), data)

    _in_background(receive_input)
    streams = {process.stdout.fileno(): 1, process.stderr.fileno(): 2}
    while streams:
        for descriptor in set(streams).intersection(wait(list(streams))):
            data = os.read(descriptor, _CHUNK_BYTES)
            if not data:
                del streams[descriptor]
                continue
            try:
                connection.send_bytes(bytes([streams[descriptor]]) + data)
            except OSError:  # The client is gone, so the output goes to this rank's log.
                _write(streams[descriptor], data)
    connection.send_bytes(bytes([_EXIT, _exit_code(process.wait())]))


def _refuse_hanging_daemon(command: str) -> None:
    """Raise OSError if the command starts a daemon of Open MPI whose job could not finish."""
    if os.environ.get(_REPEATED_NAME) and re.search(r"\bprted\b", command):
        raise OSError(
            f"Open MPI 5 would hang, because several nodes are named {os.environ[_REPEATED_NAME]}. "
            "Use MPICH or Open MPI 4, or ask the operator for unique host names."
        )
    if os.environ.get("GLOO_SOCKET_IFNAME") == "lo" and re.search(r"\b[op]rted\b", command):
        routes = Path("/proc/net/route").read_text().splitlines()[1:]
        if not routes:
            raise OSError("Open MPI needs a network other than loopback. Use MPICH on this host.")


def _ssh(arguments: list[str]) -> int:
    """Run a command on a rank as ssh(1) would. Leave other hosts to the real ssh."""
    peers = _Peers()
    options, words = getopt.getopt(arguments, _SSH_OPTIONS)
    ranks = {host: rank for rank, host in enumerate(peers.hosts)}
    ranks.update({f"rank-{rank}": rank for rank in ranks.values()})
    host = words[0].rpartition("@")[2] if words else ""
    if host not in ranks:
        path = os.pathsep.join(each for each in os.get_exec_path() if each != _HERE)
        real = shutil.which("ssh", path=path)
        if real is None:
            raise OSError(f"{host!r} is not a node of this gang: {', '.join(peers.hosts)}")
        return _exit_code(subprocess.call([real, *arguments]))
    later_options, command = getopt.getopt(words[1:], _SSH_OPTIONS)
    _refuse_hanging_daemon(" ".join(command))
    connection = peers.connect(ranks[host], json.loads(os.environ[_PORTS])[ranks[host]])
    connection.send_bytes(os.fsencode(" ".join(command) or "sh"))
    has_input = ("-n", "") not in options + later_options

    def send_input() -> None:
        with suppress(OSError):
            while has_input and (data := os.read(0, _CHUNK_BYTES)):
                connection.send_bytes(data)
        with suppress(OSError):
            connection.send_bytes(b"")

    _in_background(send_input)
    while (response := connection.recv_bytes())[0] != _EXIT:
        _write(response[0], response[1:])
    return response[1]


# --- the launch ----------------------------------------------------------------------------------


def _accelerate(command: list[str]) -> None:
    """Replace this process with `accelerate launch`, which reads the gang only from options."""
    env = os.environ
    options = [
        f"--num_machines={env['INTERTIE_NODES']}",
        f"--num_processes={env['INTERTIE_PROCESSES']}",
        f"--machine_rank={env['INTERTIE_NODE_RANK']}",
        f"--main_process_ip={env['MASTER_ADDR']}",
        f"--main_process_port={env['MASTER_PORT']}",
    ]
    home = env.get("HF_HOME", f"{env.get('XDG_CACHE_HOME', '~/.cache')}/huggingface")
    config = ""
    with suppress(OSError):
        config = Path(home, "accelerate/default_config.yaml").expanduser().read_text()
    # --multi_gpu would replace the strategy that the user has selected.
    configured = re.search(r"distributed_type\W+(DEEPSPEED|FSDP|MEGATRON_LM)", config)
    if configured and configured[1] == "DEEPSPEED":
        options.append("--deepspeed_multinode_launcher=standard")
    if not (configured or any(re.fullmatch("--use.(fsdp|megatron.lm)", word) for word in command)):
        options.append("--multi_gpu")
    if env["INTERTIE_ACCELERATORS"] == "0":
        env.setdefault("ACCELERATE_USE_CPU", "true")
    try:
        os.execvp(command[0], [*command[:2], *options, *command[2:]])  # noqa: S606 - needs no shell
    except OSError as exc:
        sys.stderr.write(f"intertie-launch: {command[0]}: {exc.strerror}\n")
        sys.exit(127)


def _spread(processes: int, hosts: list[str]) -> dict[str, int]:
    """Return the slots of each host. MPI fills one host before it uses the next."""
    each, extra = divmod(processes, len(hosts))
    if each < 1:
        raise OSError(f"{processes} processes cannot span {len(hosts)} nodes; lower gang.nodes")
    return {host: each + (rank < extra) for rank, host in enumerate(hosts)}


def _mpi_defaults(slots: dict[str, int], directory: Path) -> dict[str, str]:
    """Write hostfiles, and return the settings of Open MPI 4 and 5, and of MPICH's Hydra."""
    open_mpi = directory / "open-mpi"
    open_mpi.write_text("".join(f"{host} slots={count}\n" for host, count in slots.items()))
    hydra = directory / "hydra"
    hydra.write_text("".join(f"{host}:{count}\n" for host, count in slots.items()))
    defaults = {
        "OMPI_MCA_orte_default_hostfile": str(open_mpi),
        "PRTE_MCA_prte_default_hostfile": str(open_mpi),
        "OMPI_ALLOW_RUN_AS_ROOT": "1",
        "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1",
        # Every task on a shared node would bind itself to the same first cores.
        "OMPI_MCA_hwloc_base_binding_policy": "none",
        "PRTE_MCA_hwloc_default_binding_policy": "none",
        "HYDRA_HOST_FILE": str(hydra),
        "HYDRA_LAUNCHER": "ssh",
        # Hydra would copy the variables of rank 0, and with them its devices, to all nodes.
        "HYDRA_ENV": "none",
    }
    interface = os.environ.get("GLOO_SOCKET_IFNAME", "")
    if interface == "lo":  # The ranks share a host. Open MPI and UCX refuse loopback between nodes.
        return defaults
    if interface:
        defaults["OMPI_MCA_btl_tcp_if_include"] = interface
        defaults["OMPI_MCA_oob_tcp_if_include"] = interface
        defaults["PRTE_MCA_prte_if_include"] = interface
        defaults["HYDRA_IFACE"] = interface
        defaults["FI_TCP_IFACE"] = interface
        defaults["FI_SOCKETS_IFACE"] = interface
    if interface and not Path("/dev/infiniband").exists():
        defaults["UCX_NET_DEVICES"] = interface
        defaults["OMPI_MCA_mtl"] = "^ofi"  # Open MPI 4 prefers libfabric to TCP, and then hangs.
    return defaults


def _gather(peers: _Peers, own_port: int) -> list[Connection]:
    """Wait for the other ranks, and send each the ports of all. Then free the rendezvous port."""
    arrivals: queue.Queue[Connection] = queue.Queue()
    ports = [own_port] + [0] * (len(peers.addresses) - 1)
    workers = []
    with peers.listen(int(os.environ["MASTER_PORT"]), arrivals.put) as listener:
        while 0 in ports:
            try:
                workers.append(arrivals.get(timeout=_JOIN_TIMEOUT_S))
            except queue.Empty:
                raise OSError(f"rank {ports.index(0)} has not run intertie-launch") from None
            rank, port = json.loads(workers[-1].recv_bytes())
            ports[rank] = port
        listener.shutdown(socket.SHUT_RDWR)
    os.environ[_PORTS] = json.dumps(ports)
    for worker in workers:
        worker.send_bytes(os.environ[_PORTS].encode())
    # A rank that has answered can start commands on other ranks, as Open MPI's daemons do.
    names = [socket.gethostname(), *(worker.recv_bytes().decode() for worker in workers)]
    os.environ[_REPEATED_NAME] = next((name for name in names if names.count(name) > 1), "")
    return workers


def _lead(command: list[str], workers: list[Connection]) -> int:
    """Run the command, and send its exit code to the other ranks."""
    # The command gets its own SIGTERM, and may need the other ranks while it saves.
    signal.signal(signal.SIGTERM, lambda *_: None)
    try:
        code = _exit_code(subprocess.call(command))
    except OSError as exc:
        sys.stderr.write(f"intertie-launch: {command[0]}: {exc.strerror}\n")
        code = 127
    for worker in workers:
        with suppress(OSError):
            worker.send_bytes(bytes([code]))
    return code


def _join(peers: _Peers) -> Connection:
    deadline = time.monotonic() + _JOIN_TIMEOUT_S
    while time.monotonic() < deadline:
        with suppress(*_BROKEN):
            return peers.connect(0, int(os.environ["MASTER_PORT"]))
        time.sleep(_RETRY_S)
    raise OSError("rank 0 has not run intertie-launch, or cannot be reached")


def _follow(peers: _Peers, own_port: int) -> int:
    """Wait until the command on rank 0 has ended, and return its exit code."""
    leader = _join(peers)
    leader.send_bytes(json.dumps([peers.rank, own_port]).encode())
    os.environ[_PORTS] = leader.recv_bytes().decode()
    stopped = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: _in_background(stopped.set))
    leader.send_bytes(socket.gethostname().encode())
    code = 1
    with suppress(*_BROKEN):
        code = leader.recv_bytes()[0]
    # Let rank 0 end first, so that the task is diagnosed from the log that has the error.
    if code and not stopped.wait(_STOP_TIMEOUT_S):
        sys.stderr.write("intertie-launch: the command has failed; see the log of rank 0\n")
    # MPI's daemons exit just after their launcher, and a stopped program may still be saving.
    for thread in threading.enumerate():
        if thread.name == _COMMAND_THREAD:
            thread.join(None if stopped.is_set() else _LINGER_S)
    return code


def _launch(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(
        prog="intertie-launch",
        description="Run a command on rank 0, with ssh to all ranks. Every rank must call this.",
        epilog="Example: intertie-launch mpiexec python train.py",
    )
    parser.add_argument(
        "--slots",
        type=int,
        default=max(1, int(os.environ["INTERTIE_ACCELERATORS_PER_NODE"])),
        help="MPI processes on each node (default: one for each accelerator, or 1)",
    )
    parser.add_argument("--processes", type=int, help="MPI processes in all, instead of --slots")
    parser.add_argument("--accelerate", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("command", nargs=argparse.REMAINDER)
    options = parser.parse_args(arguments)
    command = options.command[1:] if options.command[:1] == ["--"] else options.command
    if not command or options.slots < 1:
        parser.error("it needs a command, and at least one slot")
    if options.accelerate:
        _accelerate(command)
    is_gang = os.environ["INTERTIE_NODES"] != "1"
    peers = _Peers()
    slots = _spread(options.processes or options.slots * len(peers.hosts), peers.hosts)
    with tempfile.TemporaryDirectory() as directory:
        for name, value in _mpi_defaults(slots, Path(directory)).items():
            os.environ.setdefault(name, value)
        if not is_gang:
            return _lead(command, [])
        os.environ["PATH"] = os.pathsep.join([_HERE, *os.get_exec_path()])
        port = peers.listen(0, _serve_command).getsockname()[1]
        return _follow(peers, port) if peers.rank else _lead(command, _gather(peers, port))


if __name__ == "__main__":
    try:
        sys.exit({"launch": _launch, "ssh": _ssh}[sys.argv[1]](sys.argv[2:]))
    except (OSError, EOFError, AuthenticationError, getopt.GetoptError) as error:
        sys.stderr.write(f"intertie-launch: {str(error) or 'connection closed by peer'}\n")
        sys.exit(255)
