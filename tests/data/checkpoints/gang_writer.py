"""Two ranks take turns to change their own and their shared directory, one system call at a time.

Arguments: `write SEED`; `read`, which prints what a rank sees; or `model SEED OWN0 OWN1 SHARED`,
which does the same steps on a local disk, and prints what both ranks would see after each.
"""

import itertools
import os
import random
import socket
import sys
import zlib
from contextlib import suppress
from pathlib import Path

NAMES = ("a", "b", "best", "step", "best/a", "step/a", "step/b")
logs = {}


def state(*roots):
    return ",".join(
        f"{index}/{path.relative_to(root)}={path.is_dir() or zlib.crc32(path.read_bytes())}"
        for index, root in enumerate(roots)
        for path in sorted(root.rglob("*"))
    )


def step(seed, number, own, shared):
    rng = random.Random(f"{seed}/{number}")
    root = rng.choice((own, shared, shared))
    path, other = (root / rng.choice(NAMES) for _ in range(2))

    def log():  # It stays open, so only the drain before a snapshot delivers the write.
        if (own, root) in logs:
            os.write(logs[own, root], rng.randbytes(8))
        else:
            logs[own, root] = os.open(
                root / f"log{number % 2}", os.O_WRONLY | os.O_CREAT | os.O_APPEND
            )

    def overwrite():
        with path.open("r+b") as file:
            file.write(rng.randbytes(8))

    actions = [log, log, log, overwrite, overwrite, path.touch, path.mkdir, path.rmdir, path.unlink]
    with suppress(OSError):
        rng.choice([*actions, lambda: path.rename(other)])()


def connect(rank):
    address = (os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"]))
    while rank:
        with suppress(OSError):
            return socket.create_connection(address)
    return socket.create_server(address).accept()[0]


if sys.argv[1] == "model":
    *owns, shared = map(Path, sys.argv[3:])
    for number in itertools.count():
        print(*(state(own, shared) for own in owns), flush=True)
        step(sys.argv[2], number, owns[number % 2], shared)
roots = [Path(os.environ[f"INTERTIE_{name}_DIR"]) for name in ("OUTPUT", "CHECKPOINT")]
print(state(*roots), flush=True)
if sys.argv[1] == "write":
    rank = int(os.environ["INTERTIE_NODE_RANK"])
    peer = connect(rank)
    for number in itertools.count(rank, 2):
        if number and not peer.recv(1):
            break
        step(sys.argv[2], number, *roots)
        print(number, flush=True)
        peer.send(b"t")
