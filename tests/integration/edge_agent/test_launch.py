"""Another tenant on the host's network attacks the ports of `intertie-launch`."""

import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from multiprocessing.connection import Connection
from pathlib import Path

import pytest

from edge_agent.node_disk import launch

pytestmark = pytest.mark.heavy

StartRank = Callable[..., subprocess.Popen[str]]
MAX_FILES = 200


@pytest.fixture
def master() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(30)
        yield listener


@pytest.fixture
def start_rank(tmp_path: Path, master: socket.socket) -> Iterator[StartRank]:
    (tmp_path / "hosts").write_text("rank-0\nrank-1\n")
    (tmp_path / "key").write_text("secret")
    env = {
        "PATH": os.defpath,
        "TMPDIR": str(tmp_path),
        "INTERTIE_NODES": "2",
        "INTERTIE_ACCELERATORS_PER_NODE": "0",
        "INTERTIE_NODE_ADDRESSES": "127.0.0.1,127.0.0.1",
        "INTERTIE_HOSTFILE": str(tmp_path / "hosts"),
        "INTERTIE_GANG_KEY_FILE": str(tmp_path / "key"),
        "MASTER_PORT": str(master.getsockname()[1]),
    }
    with ExitStack() as stack:

        def start(rank: int, *command: str) -> subprocess.Popen[str]:
            python = ("prlimit", f"--nofile={MAX_FILES}", sys.executable, "-I")
            process = subprocess.Popen(
                [*python, launch.__file__, "launch", *command],
                env={**env, "INTERTIE_NODE_RANK": str(rank)},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start


def test_an_impostor_cannot_get_its_proof_from_another_rank(
    master: socket.socket, start_rank: StartRank
) -> None:
    for _ in range(2):
        start_rank(1, "true")
    with (
        Connection(master.accept()[0].detach()) as victim,
        Connection(master.accept()[0].detach()) as other,
    ):
        victim.send_bytes(b"#CHALLENGE#" + bytes(20))
        victim.recv_bytes()
        victim.send_bytes(b"#WELCOME#")
        other.send_bytes(victim.recv_bytes())
        victim.send_bytes(other.recv_bytes())
        assert victim.recv_bytes() == b"#FAILURE#"


def test_idle_connections_do_not_block_commands(
    master: socket.socket, start_rank: StartRank
) -> None:
    master.close()
    ssh = f"timeout 10 {sys.executable} -I {launch.__file__} ssh rank-1 echo served"
    leader = start_rank(0, "sh", "-c", f'echo "$INTERTIE_LAUNCH_PORTS"; read go; {ssh}')
    start_rank(1, "true")
    assert leader.stdout is not None
    port = int(leader.stdout.readline().strip("[]\n").split(",")[1])
    with ExitStack() as stack:
        for _ in range(MAX_FILES + 20):
            stack.enter_context(socket.create_connection(("127.0.0.1", port)))
        assert leader.communicate("\n", timeout=30)[0] == "served\n"
