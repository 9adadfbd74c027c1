"""The processes, pipes, logs and groups of live runs: does what the table orders, reports facts.

Must not decide: it never kills, ends or reports a run on its own account. Never blocks.
"""

import json
import os
import selectors
import signal
import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from edge_agent.supervisor.domain.events import (
    ExecFailed,
    Executed,
    Exited,
    Key,
    MemoryUsed,
    Notice,
    Polled,
    Spawned,
    SpawnFailed,
    Swept,
)
from edge_agent.supervisor.domain.events import FinalStats as FinalFacts
from edge_agent.supervisor.logs import LogWriter
from edge_agent.supervisor.machine import members, memory, process, procfs, tmpdir
from edge_agent.supervisor.machine.cgroup import MEMORY, PIDS, Backend, Group
from edge_agent.supervisor.machine.members import RunIdentity
from edge_agent.supervisor.machine.quota import DiskMeter, quick_scan
from edge_agent.supervisor.report import StartFailure, Usage
from edge_agent.supervisor.spec import StartSpec

_READ_BYTES: Final = 1 << 16
_READS_PER_TURN: Final = 16
_DRAIN_READS: Final = 256
"""At the end: more than any pipe holds."""
_MEMORY_INTERVAL_NS: Final = 100_000_000
_MEMORY_REST_FACTOR: Final = 30
"""Sampling memory takes at most about 3% of a core, however many processes there are."""
_DATA_LOADER: Final = "pt_data_worker"
_FILTERS: Final = ("tee", "cat", "grep", "sed", "awk", "gawk", "mawk", "cut", "tr", "ts", "gzip")
"""They exit when their input ends. `tail` is absent because `tail -f` never does."""
_HELPERS: Final = (_DATA_LOADER, *_FILTERS)
"""Names of processes that get no SIGTERM, because their death would abort the program that is
saving its state: PyTorch raises when a DataLoader worker is killed, and `| tee` breaks the pipe."""


class RunProcess:
    """One started run: its process and all that belongs to it."""

    def __init__(self, key: Key, spec: StartSpec, mark: str) -> None:
        self.key = key
        self.mark = mark
        self.spec = spec._replace(env={}, argv=spec.argv[:1])
        self.group: Group | None = None
        self.pid = 0
        self.ticks = 0
        self.reaped = False
        self.started = False
        """Whether the program runs, or is known never to."""
        self.fault_fd: int | None = None
        self.streams: dict[int, LogWriter] = {}
        self.written: tuple[LogWriter, ...] = ()
        self.meter: DiskMeter | None = None

    @property
    def home(self) -> RunIdentity:
        """How its processes are recognised."""
        return RunIdentity(self.mark, None if self.reaped else self.pid, self.pid, self.ticks)


class Children:
    """All started runs that are not released yet."""

    def __init__(
        self,
        selector: selectors.BaseSelector,
        backend: Backend | None,
        clock: Callable[[], int],
        report: Callable[[ExecFailed | Executed], None],
        task_open_files: int,
    ) -> None:
        self._selector = selector
        self._backend = backend
        self._clock = clock
        self._report = report
        self._task_open_files = task_open_files
        self._residents: dict[Key, RunProcess] = {}
        self._by_pid: dict[int, RunProcess] = {}
        self._unremoved: list[Group] = []
        self._memory_due_at: int | None = None

    # -- starting ---------------------------------------------------------------------------------

    def spawn(self, starts: Iterable[tuple[Key, StartSpec, str]]) -> list[Spawned | SpawnFailed]:
        """Fork a process for each run, given with its mark.

        One fork follows the other with as little as possible between them: after each, every page
        that is written to is copied first, which costs more than all else about a start.
        """
        ready = [self._prepare(*start) for start in starts]
        forked = [(resident, _fork(orders)) for resident, orders in ready]
        return [self._adopt(*each) for each in forked]

    def _prepare(
        self, key: Key, spec: StartSpec, mark: str
    ) -> tuple[RunProcess, process.ExecPlan | StartFailure]:
        resident = RunProcess(key, spec, mark)
        stage = "cgroup"
        try:
            if self._backend is not None:
                resident.group = self._backend.create(mark, spec.limits)
            stage = "logs"
            stdout = LogWriter(spec.stdout, spec.log_bytes)
            resident.written = (stdout,)
            resident.written = (stdout, LogWriter(spec.stderr, spec.log_bytes))
            stage = "fork"
            if spec.tmp_link is not None:
                short = tmpdir.create_link(mark, spec.tmp_link, private_tmp=bool(spec.tmp_dir))
                spec = spec._replace(env={"TMPDIR": short, **spec.env})
            return resident, process.ordered(self._plan(resident, spec))
        except OSError as error:
            return resident, process.fault_of(stage, error)
        except ValueError as error:  # a text that the kernel does not take
            return resident, StartFailure(stage, "EINVAL", str(error))

    def _adopt(
        self, resident: RunProcess, child: process.Child | StartFailure
    ) -> Spawned | SpawnFailed:
        if isinstance(child, StartFailure):
            self._discard(resident)
            return SpawnFailed(resident.key, child)
        resident.pid, resident.fault_fd = child.pid, child.fault_fd
        resident.ticks = procfs.start_ticks(child.pid)
        pipes = (child.stdout_fd, child.stderr_fd)
        resident.streams = dict(zip(pipes, resident.written, strict=True))
        spec = resident.spec
        if spec.limits.disk_bytes is not None:
            resident.meter = DiskMeter(spec.disk_dirs or (spec.cwd,), self._clock())
        if MEMORY not in self._controllers and self._memory_due_at is None:
            self._memory_due_at = self._clock() + _MEMORY_INTERVAL_NS
        self._residents[resident.key] = resident
        self._by_pid[child.pid] = resident
        self._watch(child.fault_fd, partial(self._read_fault, resident))
        for fd in pipes:
            self._watch(fd, partial(self._pump, resident, fd, _READS_PER_TURN))
        return Spawned(resident.key, child.pid, resident.ticks)

    def _plan(self, resident: RunProcess, spec: StartSpec) -> process.Plan:
        limits, controllers = spec.limits, self._controllers
        capped = limits.pids if PIDS not in controllers else None
        user = spec.uid if spec.uid is not None else os.geteuid()
        return process.Plan(
            spec=spec,
            mark=resident.mark,
            join=resident.group.join_paths() if resident.group else (),
            processes=None if capped is None or user == 0 else capped + _threads_of(user),
            open_files=self._task_open_files,
        )

    @property
    def _controllers(self) -> frozenset[str]:
        return self._backend.controllers if self._backend else frozenset()

    def _watch(self, fd: int, ready: Callable[[], None]) -> None:
        self._selector.register(fd, selectors.EVENT_READ, ready)

    def _unwatch(self, fd: int) -> None:
        self._selector.unregister(fd)
        os.close(fd)

    def _read_fault(self, resident: RunProcess) -> None:
        if resident.fault_fd is None:
            return
        told = process.read_fault(resident.fault_fd)
        if told is False:
            return
        self._unwatch(resident.fault_fd)
        resident.fault_fd = None
        if isinstance(told, StartFailure):
            self._report(ExecFailed(resident.key, told))
        else:
            self._report(Executed(resident.key))

    # -- watching ---------------------------------------------------------------------------------

    def reap(self) -> list[Exited]:
        """Collect every dead child; orphans of tasks too, which otherwise stay zombies."""
        exits: list[Exited] = []
        while True:
            try:
                pid, status, used = os.wait4(-1, os.WNOHANG)
            except ChildProcessError:
                return exits
            if pid == 0:
                return exits
            resident = self._by_pid.pop(pid, None)
            if resident is None:
                continue
            resident.reaped = True
            self._read_fault(resident)
            code = os.waitstatus_to_exitcode(status)
            exits.append(
                Exited(
                    resident.key,
                    code=code if code >= 0 else None,
                    signal=-code if code < 0 else None,
                    cpu_ns=int((used.ru_utime + used.ru_stime) * 1e9),
                    max_rss_bytes=used.ru_maxrss * 1024,
                )
            )

    def _pump(self, resident: RunProcess, fd: int, reads: int) -> None:
        writer = resident.streams.get(fd)
        if writer is None:
            return
        for _ in range(reads):
            try:
                data = os.read(fd, _READ_BYTES)
            except BlockingIOError:
                return
            if not data:
                del resident.streams[fd]
                self._unwatch(fd)
                writer.close()
                return
            writer.write(data)

    def measure_disks(self, now: int) -> list[tuple[Key, int]]:
        """Take the slices of disk measurement that are due."""
        found = []
        for resident in self._residents.values():
            total = resident.meter.step(now, self._clock) if resident.meter else None
            if total is not None:
                found.append((resident.key, total))
        return found

    def measure_memory(self, now: int) -> list[MemoryUsed]:
        """Sample the runs whose memory limit no cgroup enforces, if that is due."""
        if self._memory_due_at is None or now < self._memory_due_at:
            return []
        cpu_before_ns = time.process_time_ns()
        snapshot = procfs.snapshot()
        samples = []
        for resident in self._residents.values():
            limit = resident.spec.limits.memory_bytes
            if limit is not None:
                found = members.members(resident.home, self._others(resident), snapshot)
                samples.append(MemoryUsed(resident.key, memory.used_bytes(found, limit, now)))
        rest_ns = (time.process_time_ns() - cpu_before_ns) * _MEMORY_REST_FACTOR
        self._memory_due_at = now + max(_MEMORY_INTERVAL_NS, rest_ns) if samples else None
        return samples

    def next_due(self) -> int | None:
        """When a disk or memory measurement is due."""
        due = [each.meter.due_at for each in self._residents.values() if each.meter is not None]
        if self._memory_due_at is not None:
            due.append(self._memory_due_at)
        return min(due, default=None)

    def usage(self, key: Key) -> Usage:
        """What a live run has used so far; all None for one that is not started."""
        resident = self._residents.get(key)
        if resident is None:
            return Usage()
        usage = resident.group.usage() if resident.group else self._usage_by_proc(resident)
        return usage._replace(disk_bytes=resident.meter.used_bytes if resident.meter else None)

    def _usage_by_proc(self, resident: RunProcess) -> Usage:
        found = members.members(resident.home, self._others(resident))
        return Usage(
            cpu_ns=sum(proc.cpu_ticks for proc in found) * 1_000_000_000 // procfs.TICKS_PER_SECOND,
            memory_bytes=sum(proc.rss_pages for proc in found) * procfs.PAGE_BYTES,
            pids=len(found),
        )

    # -- stopping ---------------------------------------------------------------------------------

    def notice(self, order: Notice) -> None:
        """Write the notice file and send the signal that the task asked for."""
        resident = self._residents[order.key]
        spec = resident.spec
        if spec.control_dir is not None:
            body = {
                "by": order.by,
                "reason": order.reason,
                "term_boot_ns": order.term_boot_ns,
                "kill_boot_ns": order.kill_boot_ns,
            }
            _write_notice(spec.control_dir, json.dumps(body), spec.uid, spec.gid)
        if spec.notice_signal is not None and not resident.reaped:
            os.kill(resident.pid, signal.Signals[spec.notice_signal])

    def terminate(self, key: Key) -> None:
        """Send SIGTERM once to each process of the run, whatever its session, except helpers."""
        resident = self._residents[key]
        found = self._processes(resident)
        grouped = {proc.name for proc in found if proc.pgid == resident.pid}
        if grouped and grouped.isdisjoint(_HELPERS):
            procfs.send_group(resident.pid, signal.SIGTERM)  # also reaches a child forked just now
            found = [proc for proc in found if proc.pgid != resident.pid]
        for proc in found:
            if proc.name not in _HELPERS or proc.pid == resident.pid:
                procfs.send(proc, signal.SIGTERM)

    def poll(self, key: Key) -> Polled:
        """Check whether a process is left that may still have something to write."""
        found = self._processes(self._residents[key])
        return Polled(key, busy=any(proc.name != _DATA_LOADER for proc in found))

    def _processes(self, resident: RunProcess) -> list[procfs.Proc]:
        if resident.group is None:
            return members.members(resident.home, self._others(resident))
        pids = set(resident.group.pids())
        if not resident.reaped:
            pids.add(resident.pid)  # it may not have entered its cgroup yet
        return [proc for proc in map(procfs.read_proc, sorted(pids)) if proc is not None]

    def sweep(self, key: Key) -> Swept:
        """Kill everything of a run once and count what was there."""
        resident = self._residents[key]
        seen = set(resident.group.kill()) if resident.group else set()
        if resident.group is None or members.has_orphans(self._homes()):
            found = members.kill_members(resident.home, self._others(resident))
            seen |= {proc.pid for proc in found}
        if not resident.reaped:
            procfs.send_group(resident.pid, signal.SIGKILL)
            os.kill(resident.pid, signal.SIGKILL)
        left = len(seen)
        final = self._final(resident) if left == 0 and resident.reaped else None
        return Swept(key, left, len(seen - {resident.pid}) if resident.reaped else 0, final)

    def _final(self, resident: RunProcess) -> FinalFacts:
        for fd in list(resident.streams):
            self._pump(resident, fd, _DRAIN_READS)
        usage = resident.group.usage() if resident.group else Usage()
        spec, limits = resident.spec, resident.spec.limits
        if limits.disk_bytes and limits.disk_bytes < (limits.memory_bytes or 0):
            # RLIMIT_FSIZE was raised for shared memory, so it has not caught an oversized file.
            usage = usage._replace(disk_bytes=quick_scan(spec.disk_dirs or (spec.cwd,)))
        stdout, stderr = resident.written
        return FinalFacts(usage, stdout.offset, stderr.offset)

    def _homes(self) -> list[RunIdentity]:
        return [resident.home for resident in self._residents.values()]

    def _others(self, resident: RunProcess) -> list[RunIdentity]:
        return [other.home for other in self._residents.values() if other is not resident]

    def release(self, key: Key) -> None:
        """The run has ended: close its pipes and logs, remove its group."""
        resident = self._residents.pop(key, None)
        if resident is not None:
            self._discard(resident)
        if self._backend is not None:
            left = [self._backend.release(group) for group in self._unremoved]
            self._unremoved = [group for group in left if group is not None]

    def _discard(self, resident: RunProcess) -> None:
        for fd in list(resident.streams):
            self._unwatch(fd)
        if resident.fault_fd is not None:
            self._unwatch(resident.fault_fd)
        if resident.spec.tmp_link is not None:
            tmpdir.remove_link(resident.mark)
        for writer in resident.written:
            writer.close()
        if resident.group is not None:
            self._unremoved.append(resident.group)


def _fork(orders: process.ExecPlan | StartFailure) -> process.Child | StartFailure:
    if isinstance(orders, StartFailure):
        return orders
    try:
        return process.fork(orders)
    except OSError as error:
        return process.fault_of("fork", error)


def _threads_of(user: int) -> int:
    """How many threads a user has now: RLIMIT_NPROC counts all of a user's, not the run's."""
    count = 0
    with os.scandir("/proc") as entries:
        for entry in entries:
            try:
                if entry.name.isdigit() and entry.stat().st_uid == user:
                    count += len(os.listdir(f"{entry.path}/task"))
            except OSError:
                continue
    return count


def _write_notice(directory: str, text: str, uid: int | None, gid: int | None) -> None:
    """Replace the file whole. The task owns the directory and may have removed it: no matter."""
    path = os.path.join(directory, process.NOTICE_FILE)
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC | os.O_NOFOLLOW
    try:
        fd = os.open(f"{path}.tmp", flags, 0o600)
        try:
            os.write(fd, text.encode("ascii"))
            if uid is not None:
                os.fchown(fd, uid, -1 if gid is None else gid)
        finally:
            os.close(fd)
        os.rename(f"{path}.tmp", path)
    except OSError:
        return
