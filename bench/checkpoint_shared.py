"""The part `shared` of `bench.checkpoint`: a sharded save of 1 GiB to a gang's shared directory.

Rank 1 writes four shards, so that all bytes cross the link. In turn, it sends the same shards over
one plain TCP connection to rank 0, which writes them to files. The throttle is a token bucket in
rank 1's own network, and needs root. The figures are medians of three rounds.
"""

import asyncio
import statistics
import subprocess
from pathlib import Path

from bench.harness import Figure, Report
from bench.processes import federation
from devcluster.cluster import Cluster
from edge_agent.supervisor.container.sockets import init_pid
from edge_agent.supervisor.container.veth import OVERLAY_INTERFACE
from intertie.base.programs import program
from intertie.model.spec import CheckpointSpec, Gang, Resources, RunSpec, TaskSpec
from intertie.model.states import TaskState
from intertie.sdk.client import Client
from tests.support.cluster import User

SAVE_MIB = 1024
RATE = "1gbit"
PROGRAM = """
import os, socket, time
os.chdir(os.environ["INTERTIE_CHECKPOINT_DIR"])
address = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
block = bytearray(os.urandom(1 << 20))

def write_shards(fill):
    for shard in range(4):
        with open(f"shard-{shard}", "wb") as file:
            for _ in range(256):
                fill()
                file.write(block)

def copy():
    with socket.create_connection(address) as peer:
        for _ in range(1024):
            peer.sendall(block)
        assert peer.recv(1)

if os.environ["INTERTIE_NODE_RANK"] == "0":
    server = socket.create_server(address)
    print("ready")
    for _ in range(3):
        peer = server.accept()[0]
        write_shards(lambda: peer.recv_into(block, 0, socket.MSG_WAITALL))
        peer.send(b"k")
else:
    while not os.path.exists(os.environ["TMPDIR"] + "/go"):
        time.sleep(0.1)
    for work in (lambda: write_shards(int), copy) * 3:
        start = time.perf_counter()
        work()
        print(time.perf_counter() - start)
        for name in os.listdir():
            assert os.path.getsize(name) == 256 << 20
            os.unlink(name)
"""


def _release(node: Path, task_id: str, rate: str) -> None:
    (run,) = node.rglob(f"runs/{task_id}-*")
    if rate:
        enter = ("nsenter", "-n", "-t", str(init_pid(f"{run}/logs/sandbox")), program("tc"))
        rule = f"qdisc add dev {OVERLAY_INTERFACE} root tbf rate {rate} burst 1mb latency 50ms"
        subprocess.run([*enter, *rule.split()], check=True)
    (run / "scratch/go").touch()


async def _measure(cluster: Cluster, rate: str) -> tuple[float, float]:
    """Return the seconds of a save and of a copy."""
    spec = TaskSpec(
        run=RunSpec(command=("python3", "-c", PROGRAM)),
        resources=Resources(cpu=1_000, memory=2 << 30, disk=2 << 30),
        gang=Gang(nodes=2),
        checkpoint=CheckpointSpec(ignore=("shard-*",)),
    )
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        user = User(client)
        task = await user.create(spec)
        node = (await user.wait_running(task)).nodes[1]
        await user.wait_for_log(task, b"ready")
        _release(cluster.layout.process(node), task.id, rate)
        ended = await user.wait(task, 600)
        assert ended.state is TaskState.SUCCEEDED, ended.message
        seconds = list(map(float, (await user.logs(task, rank=1)).split()))
    return statistics.median(seconds[::2]), statistics.median(seconds[1::2])


def shared_save(out: Report, _size: int) -> None:
    """Measure with and without the throttle."""
    with federation(agents=2) as cluster:
        save_s, copy_s = asyncio.run(_measure(cluster, RATE))
        note = f"{save_s:.1f} s and {copy_s:.1f} s at {RATE}; target: at most 1.5"
        out.add(Figure("shared_save_vs_copy", save_s / copy_s, "x", note))
        save_s, copy_s = asyncio.run(_measure(cluster, ""))
        note = f"unthrottled; plain TCP: {SAVE_MIB / copy_s:.0f} MiB/s"
        out.add(Figure("shared_save_rate", SAVE_MIB / save_s, "MiB/s", note))
