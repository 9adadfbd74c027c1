"""In a gang's shared directory, a program gets the result of one machine, or an error."""

import errno
import fcntl
import mmap
import os
import signal
import struct
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.shared_mounts import SharedMounts, shared_mounts
from tests.support.waiting import eventually_sync
from tools.environment import ROOT

pytestmark = pytest.mark.skipif(
    os.geteuid() != 0 or not Path("/dev/fuse").exists(), reason="needs root and /dev/fuse"
)
PROGRAMS = ROOT / "tests/data/checkpoints/shared_disk/programs.py"
PROCESSES = (0, 1, 1, 2)
"""The rank of each process."""
ROUNDS = 30
LIBRARIES = ("file_lock", "soft_file_lock", "sqlite")
WAIT_FOR_LOCK = "import fcntl; f = open('a', 'a'); print(flush=True); fcntl.{}(f, fcntl.LOCK_EX)"


@pytest.fixture
def mounts(tmp_path: Path) -> Iterator[SharedMounts]:
    with shared_mounts(tmp_path) as started:
        yield started


def start(mounts: SharedMounts, rank: int, *arguments: str) -> subprocess.Popen[bytes]:
    command = [*mounts.enter, "env", "-C", f"{mounts.root}/{rank}", sys.executable, *arguments]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)


def run_everywhere(mounts: SharedMounts, name: str) -> None:
    with ExitStack() as stack:
        started = [start(mounts, rank, str(PROGRAMS), name, str(ROUNDS)) for rank in PROCESSES]
        for each in started:
            stack.enter_context(each)
            stack.callback(each.kill)
        assert [each.wait(50) for each in started] == [0] * len(PROCESSES)


def is_locked(path: Path, lock: str = "flock") -> bool:
    with path.open("ab") as file:
        try:
            getattr(fcntl, lock)(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        getattr(fcntl, lock)(file, fcntl.LOCK_UN)
    return False


@pytest.mark.parametrize(
    "name",
    [
        *("flock", "lockf", "description_lock", "deleted_lock_file", "replaced_file"),
        *("exclusive_create", "symlink", *LIBRARIES),
    ],
)
def test_processes_on_three_nodes_count_under_a_lock(mounts: SharedMounts, name: str) -> None:
    count = mounts.ranks[0] / "count"
    count.write_text("00000000")
    run_everywhere(mounts, name)
    assert int(count.read_text()) == ROUNDS * len(PROCESSES)


def test_appended_lines_stay_whole(mounts: SharedMounts) -> None:
    run_everywhere(mounts, "append_lines")
    lines = (mounts.ranks[2] / "lines").read_bytes().splitlines()
    assert len(lines) == ROUNDS * len(PROCESSES)
    assert {len(line) for line in lines} == {10, 3000, 5000, 70_000, 900_000}
    assert all(line == line[:1] * len(line) for line in lines)


def test_an_append_that_another_has_cut_fails(mounts: SharedMounts) -> None:
    fd = os.open(mounts.ranks[1] / "a", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    assert os.write(fd, bytes(5 << 20)) == 5 << 20
    os.write(fd, b"\n")
    os.write(fd, mmap.mmap(-1, 1 << 20))  # The kernel sends the start of a longer write like this.
    with (mounts.ranks[0] / "a").open("ab") as other:
        other.write(b"other\n")
    for use in (lambda: os.write(fd, b"rest\n"), lambda: os.close(fd)):
        with pytest.raises(OSError, match="Input/output error"):
            use()


@pytest.mark.parametrize("lock", ["flock", "lockf"])
def test_a_signal_interrupts_a_wait(mounts: SharedMounts, lock: str) -> None:
    with (mounts.ranks[2] / "a").open("ab") as held:
        getattr(fcntl, lock)(held, fcntl.LOCK_EX)
        with start(mounts, 1, "-c", WAIT_FOR_LOCK.format(lock)) as waiter:
            assert waiter.stdout is not None
            waiter.stdout.readline()
            wait_channel = Path(f"/proc/{waiter.pid}/wchan")
            eventually_sync(lambda: "request_wait" in wait_channel.read_text(), what="its wait")
            waiter.send_signal(signal.SIGINT)
            assert waiter.wait(20) == -signal.SIGINT
    eventually_sync(lambda: not is_locked(mounts.ranks[0] / "a", lock), what="the lock's end")


@pytest.mark.parametrize("lock", ["flock", "lockf"])
@pytest.mark.parametrize("victim", ["process", "node"])
def test_a_lock_ends_with_its_holder(mounts: SharedMounts, lock: str, victim: str) -> None:
    hold = WAIT_FOR_LOCK.format(lock) + "; print(flush=True); input()"
    with start(mounts, 1, "-c", hold) as holder:
        assert holder.stdout is not None
        assert holder.stdout.read(2) == b"\n\n"
        assert all(is_locked(rank / "a", lock) for rank in mounts.ranks)
        os.kill(holder.pid if victim == "process" else mounts.helpers[1], signal.SIGKILL)
        eventually_sync(lambda: not is_locked(mounts.ranks[2] / "a", lock), what="the lock's end")
        holder.kill()


def test_shared_locks_and_other_ranges_do_not_conflict(mounts: SharedMounts) -> None:
    with (mounts.ranks[1] / "a").open("a+b") as first, (mounts.ranks[2] / "a").open("a+b") as other:
        for file in (first, other):
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        fcntl.lockf(first, fcntl.LOCK_EX | fcntl.LOCK_NB, 10, 5)
        fcntl.lockf(other, fcntl.LOCK_EX | fcntl.LOCK_NB, 5, 0)
        asked = struct.pack("hhqqi4x", fcntl.F_RDLCK, 0, 0, 0, 0)
        found = struct.unpack("hhqqi4x", fcntl.fcntl(other, fcntl.F_GETLK, asked))
        assert found[:4] == (fcntl.F_WRLCK, 0, 5, 10)
        (mounts.ranks[1] / "a").read_bytes()  # Closing any descriptor ends a process's ranges.
        fcntl.lockf(other, fcntl.LOCK_EX | fcntl.LOCK_NB)


@pytest.mark.parametrize(
    "name", ["lockf", *(pytest.param(each, marks=pytest.mark.heavy) for each in LIBRARIES)]
)
def test_a_stalled_link_loses_no_update(mounts: SharedMounts, name: str) -> None:
    count = mounts.ranks[0] / "count"
    count.write_text("00000000")
    with ThreadPoolExecutor(1) as thread:
        counting = thread.submit(run_everywhere, mounts, name)
        eventually_sync(lambda: int(count.read_text() or 0), what="the start")
        os.kill(mounts.helpers[0], signal.SIGSTOP)
        with pytest.raises(TimeoutError):
            counting.result(2)
        os.kill(mounts.helpers[0], signal.SIGCONT)
        counting.result()
    assert int(count.read_text()) == ROUNDS * len(PROCESSES)


def test_small_writes_do_not_pile_up_at_rank_0(mounts: SharedMounts) -> None:
    lines = [b"%d\n" % number for number in range(1_000)]
    with (mounts.ranks[1] / "a").open("wb", buffering=0) as file, ThreadPoolExecutor(1) as thread:
        file.write(b"start\n")
        os.kill(mounts.helpers[0], signal.SIGSTOP)
        writing = thread.submit(file.writelines, lines)
        has_waited = not wait([writing], timeout=2).done
        os.kill(mounts.helpers[0], signal.SIGCONT)
        writing.result()
    assert has_waited
    assert (mounts.ranks[0] / "a").read_bytes() == b"".join([b"start\n", *lines])


def test_only_a_file_that_is_open_read_only_can_be_mapped(mounts: SharedMounts) -> None:
    own, mounted = (rank / "a" for rank in mounts.ranks[:2])
    own.write_bytes(b"old")
    with mounted.open("r+b") as writable, pytest.raises(OSError, match=os.strerror(errno.ENODEV)):
        mmap.mmap(writable.fileno(), 0)
    with mounted.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped:
        assert mapped[:] == b"old"
        with own.open("r+b") as writer:
            writer.write(b"new")
        with mounted.with_name("lock").open("ab") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            assert mapped[:] == b"new"


@pytest.mark.parametrize("writer", [0, 1, 2])
def test_a_replaced_file_stays_as_it_was_for_its_readers(mounts: SharedMounts, writer: int) -> None:
    path, new = mounts.ranks[1] / "a", mounts.ranks[writer] / "new"
    path.write_bytes(b"1" * 50_000)
    with path.open("rb") as old, mmap.mmap(old.fileno(), 0, prot=mmap.PROT_READ) as mapped:
        new.write_bytes(b"2" * 9000)
        new.replace(new.with_name("a"))
        assert (path.stat().st_size, path.read_bytes()) == (9000, b"2" * 9000)
        assert mapped[:] == old.read() == b"1" * 50_000
        assert os.fstat(old.fileno()).st_nlink == 0
        assert [each.name for each in mounts.ranks[0].iterdir()] == ["a"]


def test_a_deleted_file_stays_usable(mounts: SharedMounts) -> None:
    with tempfile.TemporaryFile(dir=mounts.ranks[1], buffering=0) as file:
        assert not list(mounts.ranks[0].iterdir())
        file.write(b"data")
        os.fchmod(file.fileno(), 0o400)
        status = os.fstat(file.fileno())
        assert (status.st_size, status.st_mode & 0o777) == (4, 0o400)
        assert os.pread(file.fileno(), 9, 0) == b"data"


def test_large_transfers_and_directories_are_complete(mounts: SharedMounts) -> None:
    data = os.urandom((3 << 20) + 17)
    (mounts.ranks[1] / "a").write_bytes(data)
    for mode in ("rb", "r+b"):
        with (mounts.ranks[2] / "a").open(mode) as file:
            assert file.read() == data
    names = {f"{number:0100}" for number in range(2000)}
    for name in names:
        (mounts.ranks[0] / name).touch()
    assert {each.name for each in mounts.ranks[1].iterdir()} == {"a", *names}


def test_a_holder_sees_what_rank_0_has_written_through_a_mapping(mounts: SharedMounts) -> None:
    own, mounted = (rank / "a" for rank in mounts.ranks[:2])
    own.write_bytes(b"0")
    with (
        own.open("r+b") as writer,
        mmap.mmap(writer.fileno(), 0) as mapped,
        mounted.open("rb") as reader,
    ):
        for value in (b"1", b"2", b"3"):
            mapped[:] = value
            os.utime(own, (1, 1))
            fcntl.flock(reader, fcntl.LOCK_SH)
            assert os.pread(reader.fileno(), 1, 0) == value


def test_locked_appends_lose_nothing_however_their_files_were_opened(mounts: SharedMounts) -> None:
    first, second = (rank / "a" for rank in mounts.ranks[1:])
    with first.open("ab", buffering=0) as opened, second.open("r+b", buffering=0) as changed:
        fcntl.fcntl(changed, fcntl.F_SETFL, os.O_APPEND)
        for file in (opened, changed) * 3:
            fcntl.flock(file, fcntl.LOCK_EX)
            file.write(mmap.mmap(-1, 1 << 20))
            fcntl.flock(file, fcntl.LOCK_UN)
    assert first.stat().st_size == 6 << 20


def test_times_are_set_exactly(mounts: SharedMounts) -> None:
    source, target = mounts.ranks[1] / "source", mounts.ranks[1] / "target"
    for path in (source, target):
        path.write_text("a")
    subprocess.run(["touch", source], check=True)
    assert source.stat().st_mtime_ns >= target.stat().st_mtime_ns
    os.utime(source, ns=(1, 1_500_000_001))
    subprocess.run(["touch", "-a", source], check=True)
    assert (mounts.ranks[0] / "source").stat().st_mtime_ns == 1_500_000_001


def test_rank_0_can_execute_a_file_that_another_rank_has_locked(mounts: SharedMounts) -> None:
    script = mounts.ranks[0] / "script"
    script.write_text("#!/bin/sh\n")
    script.chmod(0o755)
    with (mounts.ranks[1] / "script").open() as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        subprocess.run([script], check=True)


@pytest.mark.parametrize("others", [1, 4096, 5000])
def test_a_holder_gets_the_offset_of_its_append(mounts: SharedMounts, others: int) -> None:
    with (mounts.ranks[1] / "log").open("ab", buffering=0) as log:
        (mounts.ranks[2] / "log").write_bytes(b"x" * others)
        fcntl.flock(log, fcntl.LOCK_EX)
        log.write(b"line")
        assert log.tell() == others + 4
        assert (mounts.ranks[1] / "log").read_bytes() == b"x" * others + b"line"


def test_a_write_that_rank_0_refuses_fails_the_sync(mounts: SharedMounts) -> None:
    fd = os.open(mounts.ranks[1] / "a", os.O_CREAT | os.O_WRONLY)
    os.pwrite(fd, b"x", 1 << 62)
    for end in (os.fsync, os.close):
        with pytest.raises(OSError, match=os.strerror(errno.EIO)):
            end(fd)
