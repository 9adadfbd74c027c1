"""The part `shared` of `bench.checkpoint`: a sharded save of 1 GiB to a gang's shared directory.

Rank 1 writes four shards, so that all bytes cross the link. In turn, it sends the same shards over
one plain TCP connection to rank 0, which writes them to files. The nodes are hosts of the test bed,
which needs root. The throttle is a token bucket. The figures are medians of three rounds.
"""

import statistics
import sys

from bench.harness import Figure, Report
from tests.support.sites.deployment import deploy, join_node
from tests.support.sites.host import Host
from tests.support.sites.network import open_bed, why_unavailable

SAVE_MIB = 1024
RATE = "1gbit"
TASK = """
run: {command: [python3, save.py], workdir: .}
gang: {nodes: 2}
resources: {cpu: 1, memory: 2GiB, disk: 2GiB}
checkpoint: {ignore: ["shard-*"]}
"""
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
    for _ in range(3):
        peer = server.accept()[0]
        write_shards(lambda: peer.recv_into(block, 0, socket.MSG_WAITALL))
        peer.send(b"k")
else:
    os.listdir()  # It waits for rank 0.
    for work in (lambda: write_shards(int), copy) * 3:
        start = time.perf_counter()
        work()
        print(time.perf_counter() - start)
        for name in os.listdir():
            assert os.path.getsize(name) == 256 << 20
            os.unlink(name)
"""


def _measure(laptop: Host, name: str) -> tuple[float, float]:
    """Return the seconds of a save and of a copy."""
    laptop.run(f"intertie submit job/task.yaml --name {name} --wait", 600)
    seconds = list(map(float, laptop.run(f"intertie task logs {name} --rank 1").split()))
    return statistics.median(seconds[::2]), statistics.median(seconds[1::2])


def shared_save(out: Report, _size: int) -> None:
    """Measure without and with the throttle."""
    if reason := why_unavailable():
        print(f"Shared directories are not measured: {reason}.", file=sys.stderr)
        return
    with open_bed() as bed:
        hosts = deploy(bed)
        second = hosts.node.site.add_host("n2")
        join_node(hosts.region, second)
        hosts.laptop.write("job/task.yaml", TASK)
        hosts.laptop.write("job/save.py", PROGRAM)
        save_s, copy_s = _measure(hosts.laptop, "unthrottled")
        note = f"unthrottled; plain TCP: {SAVE_MIB / copy_s:.0f} MiB/s"
        out.add(Figure("shared_save_rate", SAVE_MIB / save_s, "MiB/s", note))
        for node in (hosts.node, second):
            node.run(f"tc qdisc add dev eth0 root tbf rate {RATE} burst 1mb latency 50ms")
        save_s, copy_s = _measure(hosts.laptop, "throttled")
        note = f"{save_s:.1f} s and {copy_s:.1f} s at {RATE}; target: at most 1.5"
        out.add(Figure("shared_save_vs_copy", save_s / copy_s, "x", note))
