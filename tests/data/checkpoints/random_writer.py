"""Change a disk at random, one system call at a time, and print what each call changes.

The arguments are a seed, and `archives` for a stream of ZIP files beside the random changes.
Without any, only print the state: each entry's type, mode, links, size, time and content.
"""

import itertools
import mmap
import os
import random
import signal
import stat
import sys
import zlib
from contextlib import suppress
from pathlib import Path

ROOTS = [Path(os.environ[f"INTERTIE_{name}_DIR"]) for name in ("WORK", "CHECKPOINT", "OUTPUT")]
OFFSETS = (0, 3, 2 << 20, 9 << 20)
"""Writes are only here and at the end, so that a state needs few reads. The rest are holes."""
NAMES = ("a", "b", "c", "step-1", "step-2", "step-1/a", "step-1/b", "step-2/a", "upload")
printed = set()


def describe(path):
    status = path.lstat()
    if stat.S_ISLNK(status.st_mode):
        return str(path.readlink())
    if stat.S_ISDIR(status.st_mode):
        return status.st_mode, status.st_mtime_ns
    with path.open("rb", buffering=0) as file:
        offsets = (*OFFSETS, max(0, status.st_size - 512))
        content = zlib.crc32(b"".join(os.pread(file.fileno(), 512, at) for at in offsets))
    is_sparse = status.st_blocks * 512 < 1 << 20
    return status.st_mode, status.st_nlink, status.st_size, status.st_mtime_ns, is_sparse, content


def print_state():
    """Print a line with the entries that have come or gone."""
    changes = printed ^ {
        f"{path.relative_to(root.parent)}={describe(path)}".replace(" ", "")
        for root in ROOTS
        for path in root.rglob("*")
    }
    printed.symmetric_difference_update(changes)
    print(*changes, flush=True)


def step(rng, files, maps):
    root = rng.choice(ROOTS)
    path, other = (root / rng.choice(NAMES) for _ in range(2))
    flags = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | rng.choice((0, os.O_APPEND))

    def store():
        mapped = rng.choice(maps)
        if mapped.size():
            mapped[0] = mapped[0]  # The page fault sets the file's time, before any byte changes.
            print_state()
            mapped[0] = rng.randrange(256)

    actions = [
        lambda: files.append(os.open(path, flags, 0o644)),
        lambda: os.close(files.pop(0)),
        *[lambda: os.pwrite(rng.choice(files), rng.randbytes(9), rng.choice(OFFSETS))] * 4,
        lambda: os.ftruncate(rng.choice(files), 0),
        lambda: os.fchmod(rng.choice(files), rng.choice((0o600, 0o755))),
        lambda: maps.append(mmap.mmap(rng.choice(files), 1)),
        lambda: maps.pop(0).close(),
        store,
        lambda: path.rename(other),
        lambda: os.link(path, other, follow_symlinks=False) if not path.is_symlink() else None,
        lambda: path.symlink_to("nowhere"),
        *[path.unlink] * 2,
        path.mkdir,
        path.rmdir,
    ]
    with suppress(OSError, IndexError, ValueError):
        rng.choice(actions)()


def archives(rng):
    """Write one whole save, rest, and then always have an open archive. Yield after each call."""
    root = rng.choice(ROOTS)
    opened = []
    for number in itertools.count():
        opened.append(os.open(root / f"{number}.npz", os.O_WRONLY | os.O_CREAT, 0o644))
        yield
        os.write(opened[-1], b"PK\3\4" + bytes(rng.randrange(99)))
        yield
        if not number or len(opened) > rng.randint(1, 4):
            os.write(opened[0], b"PK\5\6")
            os.close(opened.pop(0))
            yield
        if signal.sigtimedwait([signal.SIGTERM], 0.2 if number else 3):
            sys.exit(143)


print_state()
if sys.argv[1:]:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    state = random.Random(sys.argv[1]), [], []
    for _ in archives(state[0]) if "archives" in sys.argv else itertools.count():
        if "archives" in sys.argv:
            print_state()
        step(*state)
        print_state()
        if signal.sigpending():
            sys.exit(143)
