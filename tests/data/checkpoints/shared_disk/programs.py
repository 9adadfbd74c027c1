"""Programs that several processes run at once in one directory: `programs.py NAME ROUNDS`."""

import contextlib
import fcntl
import os
import sqlite3
import struct
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

COUNT = Path("count")


def add_one() -> None:
    COUNT.write_text(str(int(COUNT.read_text()) + 1))


def count_in_place(lock: Any, unlock: Any, rounds: int) -> None:
    """The reader stays open, and the file keeps its size, so only a coherent cache is right."""
    with COUNT.open("r+b", buffering=0) as writer, COUNT.open("rb", buffering=0) as reader:
        for _ in range(rounds):
            lock(writer)
            count = int(os.pread(reader.fileno(), 8, 0))
            os.pwrite(writer.fileno(), b"%08d" % (count + 1), 0)
            unlock(writer)


def flock(rounds: int) -> None:
    count_in_place(
        lambda file: fcntl.flock(file, fcntl.LOCK_EX),
        lambda file: fcntl.flock(file, fcntl.LOCK_UN),
        rounds,
    )


def lockf(rounds: int) -> None:
    count_in_place(
        lambda file: fcntl.lockf(file, fcntl.LOCK_EX),
        lambda file: fcntl.lockf(file, fcntl.LOCK_UN),
        rounds,
    )


def description_lock(rounds: int) -> None:
    for _ in range(rounds):
        with Path("lock").open("ab") as file:
            fcntl.fcntl(file, fcntl.F_OFD_SETLKW, struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0))
            add_one()


def deleted_lock_file(rounds: int) -> None:
    """The holder deletes the lock file, so a waiter must notice that it has locked an old one."""
    while rounds:
        with contextlib.suppress(FileNotFoundError), Path("lock").open("ab") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            if os.fstat(file.fileno()).st_nlink:
                add_one()
                Path("lock").unlink()
                rounds -= 1


def replaced_file(rounds: int) -> None:
    """The locked file has the data, and its holder replaces it."""
    while rounds:
        with COUNT.open() as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            if os.fstat(file.fileno()).st_ino == COUNT.stat().st_ino:
                Path("new").write_text(str(int(file.read()) + 1))
                Path("new").replace(COUNT)
                rounds -= 1


@contextlib.contextmanager
def created(create: Any) -> Iterator[None]:
    while True:
        try:
            create(Path("lock"))
            break
        except FileExistsError:
            os.sched_yield()
    yield
    Path("lock").unlink()


def exclusive_create(rounds: int) -> None:
    for _ in range(rounds):
        with created(lambda path: path.open("x").close()):
            add_one()


def symlink(rounds: int) -> None:
    for _ in range(rounds):
        with created(lambda path: path.symlink_to("count")):
            add_one()


def file_lock(rounds: int, kind: str = "FileLock") -> None:
    import filelock

    for _ in range(rounds):
        with getattr(filelock, kind)("lock").acquire(poll_interval=0.002):
            add_one()


def soft_file_lock(rounds: int) -> None:
    file_lock(rounds, "SoftFileLock")


def sqlite(rounds: int) -> None:
    with contextlib.closing(sqlite3.connect("db", timeout=100, isolation_level=None)) as database:
        database.execute("CREATE TABLE IF NOT EXISTS counts (n INTEGER PRIMARY KEY)")
        for _ in range(rounds):
            database.execute("BEGIN IMMEDIATE")
            ((count,),) = database.execute("SELECT count(*) FROM counts")
            database.execute("INSERT INTO counts VALUES (?)", (count,))
            COUNT.write_text(str(count + 1))
            database.execute("COMMIT")
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


def append_lines(rounds: int) -> None:
    """Each line is one digit, repeated. The lengths lie on both sides of each piece's limit."""
    with Path("lines").open("ab", buffering=0) as file:
        for number in range(rounds):
            length = (10, 3000, 5000, 70_000, 900_000)[number % 5]
            file.write(b"%d" % (os.getpid() % 10) * length + b"\n")


if __name__ == "__main__":
    globals()[sys.argv[1]](int(sys.argv[2]))
