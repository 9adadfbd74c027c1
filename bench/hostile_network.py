"""CPU cost of a task's network: `python -m bench.hostile_network`. Needs root.

A program sends and receives a stream over TCP: on a node, in the sandbox with veth and NAT, and in
the sandbox with slirp4netns. The node and the server are network namespaces of the benchmark. The
cost is the CPU time of the program, the server and the sandbox's helpers, which includes the
kernel's work on their packets, minus that of an empty transfer.
"""

import asyncio
import resource
import socket
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from pathlib import Path

from bench.harness import Figure, report, require
from edge_agent.domain.settings import SandboxSettings
from edge_agent.sandbox.limits import HelperLimits
from edge_agent.sandbox.runtime import HelperResult, Sandbox
from tests.support.namespaces import PUBLIC, network

NETWORK_NEEDS = ("root", "catatonit", "crun", "ip", "nft", "slirp4netns")
ROUNDS = 9
BLOCK_BYTES = 1 << 20
BLOCKS = {"host": 1_024, "veth": 1_024, "slirp4netns": 64}
"""The MiB in each direction."""
PORT = 80
UID = 60_998
CLIENT = f"""
import socket, sys
block = bytearray({BLOCK_BYTES})
with socket.create_connection(("{PUBLIC}", {PORT})) as server:
    for _ in range(int(sys.argv[1])):
        server.sendall(block)
    for _ in range(int(sys.argv[1])):
        assert server.recv_into(block, 0, socket.MSG_WAITALL) == len(block)
"""


def network_figures() -> list[Figure]:
    """Measure the CPU time per GiB of each kind of network. Blocks for about half a minute."""
    with network(1) as (outside, [node]), tempfile.TemporaryDirectory() as directory:
        listener = outside.listen(PUBLIC, PORT)
        cost = node.call(lambda: asyncio.run(_measure(listener, Path(directory))))
    host = f"{cost['host']:.2f} CPU seconds per GiB without a sandbox"
    return [
        Figure("network_cpu_vs_host", cost["veth"] / cost["host"], "x", f"at most 1.2; {host}"),
        Figure("slirp_cpu_vs_host", cost["slirp4netns"] / cost["host"], "x", host),
    ]


async def _measure(listener: socket.socket, directory: Path) -> dict[str, float]:
    sandbox = Sandbox(SandboxSettings(veth=True), directory, UID)
    if problem := await sandbox.probe_veth():
        raise RuntimeError(f"veth does not work: {problem}")
    samples = defaultdict(list)
    for _ in range(ROUNDS):
        for kind, blocks in BLOCKS.items():
            sandbox.has_veth = kind == "veth"
            run = sandbox.run_process if kind == "host" else sandbox.run_helper
            empty, full = [await _transfer(run, listener, count) for count in (0, blocks)]
            samples[kind].append((full - empty) / (2 * blocks * BLOCK_BYTES / (1 << 30)))
    return {kind: statistics.median(values) for kind, values in samples.items()}


async def _transfer(
    run: Callable[..., Awaitable[HelperResult]], listener: socket.socket, blocks: int
) -> float:
    """Return the CPU seconds of one transfer."""
    argv = (sys.executable, "-I", "-S", "-c", CLIENT, str(blocks))
    before = _children_cpu_s()
    client = run(argv, limits=HelperLimits())
    result, server_s = await asyncio.gather(client, asyncio.to_thread(_serve, listener, blocks))
    assert result.code == 0, result.stderr
    return _children_cpu_s() - before + server_s


def _serve(listener: socket.socket, blocks: int) -> float:
    listener.settimeout(60)
    block, before = bytearray(BLOCK_BYTES), time.thread_time()
    with listener.accept()[0] as client:
        for _ in range(blocks):
            client.recv_into(block, 0, socket.MSG_WAITALL)
        for _ in range(blocks):
            client.sendall(block)
    return time.thread_time() - before


def _children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


if __name__ == "__main__":
    output = report("hostile", "CPU cost of a task's network")
    require(*NETWORK_NEEDS)
    for figure in network_figures():
        output.add(figure)
