"""The gang of `bench.checkpoint_shared`. Rank 1 prints the median seconds of each part, as JSON."""

import fcntl
import json
import os
import shutil
import socket
import statistics
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

MIB = 1 << 20
ROUNDS = 3
REPEATS = 2000
ADDRESS = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
BLOCK = bytearray(os.urandom(MIB))


def write_shards(fill: Callable[[], object] = int) -> None:
    """Write 1 GiB in four files."""
    for shard in range(4):
        with Path(f"data/shard-{shard}").open("wb") as file:
            for _ in range(256):
                fill()
                file.write(BLOCK)


def copy() -> None:
    """Send the same bytes to rank 0, which writes them to files."""
    with socket.create_connection(ADDRESS) as peer:
        peer.sendall(b"c")
        for _ in range(1024):
            peer.sendall(BLOCK)
        assert peer.recv(1)


def round_trips() -> None:
    """Exchange single bytes with rank 0."""
    with socket.create_connection(ADDRESS) as peer:
        for _ in range(REPEATS):
            peer.sendall(b"r")
            assert peer.recv(1)


def locks() -> None:
    """Lock and unlock a file that nobody else wants."""
    with Path("data/lock").open("wb") as file:
        for _ in range(REPEATS):
            fcntl.flock(file, fcntl.LOCK_EX)
            fcntl.flock(file, fcntl.LOCK_UN)


def small_writes() -> None:
    """Write 10,000 times 4 KiB without a buffer, and then 100 times 1 MiB."""
    with Path("data/file").open("wb", buffering=0) as file:
        file.writelines([BLOCK[:4096]] * 10_000 + [BLOCK] * 100)


def small_files() -> None:
    """Create 10,000 files of 1 KiB."""
    for number in range(10_000):
        Path(f"data/{number}").write_bytes(BLOCK[:1024])


def torch_parts() -> dict[str, Callable[[], object]]:
    """Return two ways to save 256 tensors of 1 MiB."""
    import torch
    from torch.distributed import checkpoint

    state = {f"layer{n}": torch.rand(MIB // 4) for n in range(256)}
    return {
        "torch_save": partial(torch.save, state, "data/model.pt"),
        "sharded_save": partial(checkpoint.save, state, checkpoint_id="data/save", no_dist=True),
    }


def serve() -> None:
    """Answer rank 1 until it has finished. Only rank 0 deletes, which is much faster."""
    with socket.create_server(ADDRESS) as server:
        Path("data").mkdir()
        while True:
            with server.accept()[0] as peer:
                while kind := peer.recv(1):
                    if kind == b"q":
                        return
                    if kind == b"c":
                        write_shards(partial(peer.recv_into, BLOCK, 0, socket.MSG_WAITALL))
                    elif kind == b"d":
                        shutil.rmtree("data")
                        Path("data").mkdir()
                    peer.sendall(b"k")


def send(kind: bytes) -> None:
    """Give rank 0 a command, and wait for it."""
    with socket.create_connection(ADDRESS) as peer:
        peer.sendall(kind)
        peer.recv(1)


def measure(names: list[str]) -> None:
    """Time the parts in turn."""
    parts: dict[str, Callable[[], object]] = {
        each.__name__: each
        for each in (write_shards, copy, round_trips, locks, small_writes, small_files)
    }
    if not set(names) <= set(parts):
        parts |= torch_parts()
    while not Path("data").exists():
        time.sleep(0.1)
    seconds: dict[str, list[float]] = {name: [] for name in names}
    for name in names * ROUNDS:
        started_s = time.perf_counter()
        parts[name]()
        seconds[name].append(time.perf_counter() - started_s)
        send(b"d")
    send(b"q")
    print(json.dumps({name: statistics.median(each) for name, each in seconds.items()}))


if __name__ == "__main__":
    os.chdir(os.environ["INTERTIE_CHECKPOINT_DIR"])
    if os.environ["INTERTIE_NODE_RANK"] == "0":
        serve()
    else:
        measure(sys.argv[1:])
