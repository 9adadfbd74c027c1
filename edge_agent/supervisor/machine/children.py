"""Manage the processes, pipes, logs and cgroups of live runs.

This module applies the run table's effects and returns the results as events. It never decides to
kill or end a run, and it never blocks.
"""

import json
import os
import selectors
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from edge_agent.supervisor.container.launcher import Started
from edge_agent.supervisor.container.sharing import HEARTBEAT
from edge_agent.supervisor.diagnostics import log_exception
from edge_agent.supervisor.domain.events import (
    DiskUsed,
    ExecFailed,
    Executed,
    Exited,
    MemoryUsed,
    Notice,
    PlacementKey,
    Polled,
    Spawned,
    SpawnFailed,
    Swept,
    WorkFailed,
)
from edge_agent.supervisor.domain.events import FinalStats as FinalFacts
from edge_agent.supervisor.logs import LogIndexWriter, LogWriter
from edge_agent.supervisor.machine import members, memory, process, procfs, tmpdir
from edge_agent.supervisor.machine.cgroup import MEMORY, PIDS, Backend, RunCgroup
from edge_agent.supervisor.machine.idle_networks import IdleNetworks, MemberNetwork
from edge_agent.supervisor.machine.members import RunIdentity
from edge_agent.supervisor.machine.project_quota import ProjectQuota
from edge_agent.supervisor.machine.quota import DiskMeasurement, DiskMeter
from edge_agent.supervisor.machine.sharing_helper import SharingHelper
from edge_agent.supervisor.machine.spared import is_library_helper, spared_processes
from edge_agent.supervisor.machine.throttle import TURN_NS, OutputThrottle
from edge_agent.supervisor.report import StartFailure, Usage
from edge_agent.supervisor.spec import WARNINGS_VARIABLE, StartSpec

_READ_BYTES: Final = 1 << 16
_MASKED_READ_BYTES: Final = 1 << 14
"""Masking can cost a thousand times more than copying."""
_DRAIN_READS: Final = 256
"""Maximum reads when a run ends; enough to empty any pipe."""
_MEMORY_INTERVAL_NS: Final = 100_000_000
_MEMORY_REST_FACTOR: Final = 30
"""Sampling memory takes at most about 3% of a core, however many processes there are."""
_HEARTBEAT_INTERVAL_NS: Final = 1_000_000_000
_INTERFACES: Final = (b"tap0", b"eth0")
"""Those that count as egress. The interface between the ranks of a gang has another name."""


class RunProcess:
    """The process, pipes, logs and cgroup of one started run."""

    def __init__(self, key: PlacementKey, spec: StartSpec, mark: str) -> None:
        self.key = key
        self.mark = mark
        self.spec = spec._replace(
            env={}, masked=(), argv=spec.argv[:1], container=None, sharing=None
        )
        self.sharing: SharingHelper | None = None
        if spec.sharing is not None:
            self.sharing = SharingHelper(outlives_command=spec.sharing.outlives_command)
        self.stop_signal = spec.container.stop_signal if spec.container else signal.SIGTERM
        self.group: RunCgroup | None = None
        self.pid = 0
        self.ticks = 0
        self.reaped = False
        self.helpers: tuple[int, ...] = ()
        """The live init process and network helper of the run's sandbox."""
        self.init: int | None = None
        """The init process of its sandbox, once the launcher has succeeded."""
        self._confines_processes = bool(spec.container and spec.container.confines_processes)
        self._has_mount_servers = bool(spec.container and spec.container.servers)
        self.is_killed = False
        """Whether its whole cgroup has been sent SIGKILL."""
        self.lifeline: int | None = None
        self.network: MemberNetwork | None = None
        """Its network, if a later member of its array may get that."""
        self.kept_network: MemberNetwork | None = None
        """The same, from the moment when it has left the run until the run is dead."""
        self.error_fd: int | None = None
        self.streams: dict[int, LogWriter] = {}
        self.logs: tuple[LogWriter, ...] = ()
        self.log_index: LogIndexWriter | None = None
        self.meter: DiskMeter | None = None
        self.egress_bytes: int | None = None
        self._is_connected = bool(spec.container and spec.container.network)
        self._sent: dict[bytes, int] = {}
        self.read_bytes = _MASKED_READ_BYTES if spec.masked else _READ_BYTES
        self.internal_error = ""
        self.is_sampled = False
        """Whether its memory is sampled, because no cgroup has counted all of it."""
        self.oom_victims: set[int] = set()
        """The PIDs that were killed after such a sample."""

    def set_started(self, started: Started) -> None:
        """Replace the launcher with the container's command as the main process."""
        self.pid = started.pid
        self.reaped = False
        self.init = started.helpers[0]
        self.helpers = (*started.helpers, *self.helpers)
        if self.network is not None and self.network.helper is None:
            self.network.helper = started.helpers[1]
        if self.sharing is not None:
            self.sharing.on_started(started.helpers[-1])

    def on_sharing_exit(self, sharing: SharingHelper, status: int) -> Exited | None:
        """End the sandbox with its shared directories. Returns as `SharingHelper.on_exit`."""
        self.helpers = tuple(each for each in self.helpers if each != sharing.pid)
        self.read_egress()
        self.close_lifeline()
        return sharing.on_exit(status)

    def on_helper_exit(self, pid: int) -> None:
        """End the sandbox if it loses a mount, which `glob` would take for an empty directory."""
        self.helpers = tuple(each for each in self.helpers if each != pid)
        is_running = self.lifeline is not None and not (self.reaped or self.is_killed)
        if self._has_mount_servers and is_running and pid != self.init:
            self.close_lifeline()
            self.logs[1].write(b"intertie: the server of an input with `mode: mount` has died\n")

    def read_egress(self) -> int | None:
        """Return the bytes that the sandbox has sent, or None without a network of its own."""
        if self.init is not None and self.init in self.helpers and self._is_connected:
            # An interface disappears with its counter when a helper dies, so keep the last values.
            sent = procfs.sent_bytes(self.init)
            self._sent |= {name: sent[name] for name in _INTERFACES if name in sent}
            self.egress_bytes = sum(self._sent.values()) or None
        return self.egress_bytes

    @property
    def is_confined(self) -> bool:
        """Whether its processes are in a PID namespace. A failed launcher can leave others."""
        return self._confines_processes and self.init is not None

    @property
    def identity(self) -> RunIdentity:
        """The values that identify the run's processes."""
        pid = None if self.reaped else self.pid
        return RunIdentity(self.mark, pid, self.pid, self.ticks, self.helpers)

    def close_lifeline(self) -> None:
        """Make the container's init process and network helper exit."""
        if self.lifeline is not None:
            os.close(self.lifeline)
            self.lifeline = None
        if self.network is not None:
            self.network.close()
            self.network = None


class Children:
    """All runs that were started and have not been released."""

    def __init__(
        self,
        selector: selectors.BaseSelector,
        backend: Backend | None,
        clock: Callable[[], int],
        report: Callable[[ExecFailed | Executed | WorkFailed], None],
        task_open_files: int,
    ) -> None:
        self._selector = selector
        self._backend = backend
        self._clock = clock
        self._report = report
        self._task_open_files = task_open_files
        self._runs: dict[PlacementKey, RunProcess] = {}
        self._by_pid: dict[int, RunProcess] = {}
        self._unremoved: list[RunCgroup] = []
        self._memory_due_at: int | None = None
        self._heartbeat_due_at: int | None = None
        self._throttle = OutputThrottle()
        self.idle_networks = IdleNetworks(backend)

    @contextmanager
    def contained(self, key: PlacementKey) -> Iterator[None]:
        """Suppress any exception of the block, and fail the run. Never use it around a kill."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - the supervisor's exit would kill all tasks
            child_run = self._runs.get(key)
            if child_run is None or not child_run.internal_error:
                log_exception("internal_error", run=key.run)
            if child_run is not None:
                name = type(error).__name__
                child_run.internal_error = f"internal error of the node's supervisor: {name}"
                child_run.is_sampled = False
                self._report(WorkFailed(key))

    # -- starting ----------------------------------------------------------------------------------

    def spawn(
        self, starts: Iterable[tuple[PlacementKey, StartSpec, str]]
    ) -> list[Spawned | SpawnFailed]:
        """Fork a process for each (key, spec, mark).

        All preparation is done before the first fork. After a fork, each page that the supervisor
        writes must be copied, which would dominate the cost of a start.
        """
        ready = [self._prepare(*start) for start in starts]
        forked = [(child_run, _fork(exec_plan)) for child_run, exec_plan in ready]
        return [self._adopt(*each) for each in forked]

    def _prepare(
        self, key: PlacementKey, spec: StartSpec, mark: str
    ) -> tuple[RunProcess, process.ExecPlan | StartFailure]:
        child_run = RunProcess(key, spec, mark)
        stage = "cgroup"
        try:
            if self._backend is not None:
                child_run.group = self._backend.create(mark, spec.limits)
            stage = "logs"
            stdout = LogWriter(spec.stdout, spec.log_bytes, spec.masked)
            child_run.logs = (stdout,)
            stderr = LogWriter(spec.stderr, spec.log_bytes, spec.masked, resume=True)
            child_run.logs = (stdout, stderr)
            child_run.log_index = LogIndexWriter(spec.stdout, spec.log_bytes, _utc_ms)
            for number, writer in enumerate(child_run.logs):
                writer.on_write = partial(child_run.log_index.record, number)
            if stderr.offset:  # The output of the run's build comes before all other.
                child_run.log_index.record(1, stderr.offset)
            if warnings := spec.env.get(WARNINGS_VARIABLE):
                child_run.logs[1].write(warnings.encode(errors="replace"))
            stage = "disk"
            child_run.meter = self._limit_disk(child_run, spec)
            stage = "fork"
            if spec.tmp_link is not None:
                short = tmpdir.create_link(mark, spec.tmp_link)
                spec = spec._replace(env={"TMPDIR": short, **spec.env})
            child_run.network = self.idle_networks.take(spec)
            return child_run, process.build_exec_plan(self._plan(child_run, spec))
        except OSError as error:
            return child_run, process.to_start_failure(stage, error)
        except ValueError as error:  # a string that the kernel does not accept
            return child_run, StartFailure(stage, "EINVAL", str(error))
        except Exception as error:  # noqa: BLE001 - as in `contained`
            log_exception("internal_error", run=key.run)
            return child_run, StartFailure("internal", "EIO", type(error).__name__)

    def _limit_disk(self, child_run: RunProcess, spec: StartSpec) -> DiskMeter | None:
        """Set the limit of the run's project, if the agent has given it one. Raises OSError."""
        max_bytes, container = spec.limits.disk_bytes, spec.container
        if max_bytes is None:
            return None
        quota = ProjectQuota.of(spec.control_dir) if container and spec.control_dir else None
        if quota is not None and container is not None:
            if container.image or container.layers:  # Their overlays write to this directory.
                os.makedirs(container.state_dir, 0o700, exist_ok=True)
                quota.add(container.state_dir)
            quota.set_limit(max_bytes)
        return DiskMeter(
            spec.disk_dirs or (spec.cwd,),
            max_bytes,
            self._clock(),
            skip=os.path.dirname(spec.stdout),
            pids=partial(self._pids, child_run),
            quota=quota,
        )

    def _adopt(
        self, child_run: RunProcess, child: process.Child | StartFailure
    ) -> Spawned | SpawnFailed:
        if isinstance(child, StartFailure):
            self._discard(child_run)
            return SpawnFailed(child_run.key, child)
        child_run.pid, child_run.error_fd = child.pid, child.error_fd
        child_run.lifeline = child.lifeline
        if (network := child_run.network) is not None:
            network.on_forked()
            if network.helper is not None:
                child_run.helpers = (network.helper,)
                self._by_pid[network.helper] = child_run
        child_run.ticks = procfs.start_ticks(child.pid)
        pipes = (child.stdout_fd, child.stderr_fd)
        child_run.streams = dict(zip(pipes, child_run.logs, strict=True))
        self._sample_if_unlimited(child_run)
        self._runs[child_run.key] = child_run
        if child_run.sharing is not None:
            self._heartbeat_due_at = self._clock()
        self._by_pid[child.pid] = child_run
        if child.lifeline is None:  # A launcher's result is read when it exits.
            self._watch(child.error_fd, partial(self._read_exec_result, child_run))
        self._watch_output(child_run)
        return Spawned(child_run.key, child.pid, child_run.ticks)

    def _plan(self, child_run: RunProcess, spec: StartSpec) -> process.LaunchPlan:
        limits, controllers = spec.limits, self._controllers
        capped = limits.pids if PIDS not in controllers else None
        user = spec.uid if spec.uid is not None else os.geteuid()
        return process.LaunchPlan(
            spec=spec,
            mark=child_run.mark,
            join=child_run.group.join_paths() if child_run.group else (),
            processes=None if capped is None or user == 0 else capped + procfs.threads_of(user),
            open_files=self._task_open_files,
            freezer=child_run.group.split_freezer() if child_run.group and spec.sharing else (),
            network=child_run.network.handles if child_run.network else None,
            network_helper=child_run.network.helper if child_run.network else None,
        )

    @property
    def _controllers(self) -> frozenset[str]:
        return self._backend.controllers if self._backend else frozenset()

    def _sample_if_unlimited(self, child_run: RunProcess) -> None:
        if MEMORY not in self._controllers:
            child_run.is_sampled = True
            self._memory_due_at = self._memory_due_at or self._clock() + _MEMORY_INTERVAL_NS

    def suspend(self) -> None:
        """Let the agent restart. Runs that lose their memory controller are sampled from now on.

        A new controller would not count the memory that they already have.
        """
        if self._backend is not None:
            self._backend.suspend()
        for child_run in self._runs.values():
            self._sample_if_unlimited(child_run)

    def resume(self) -> None:
        """Restore the cgroups, because an agent has connected."""
        if self._backend is not None:
            self._backend.resume()

    def _watch(self, fd: int, ready: Callable[[], None]) -> None:
        self._selector.register(fd, selectors.EVENT_READ, ready)

    def _unwatch(self, fd: int) -> None:
        if fd in self._selector.get_map():
            self._selector.unregister(fd)
        os.close(fd)

    def _read_exec_result(self, child_run: RunProcess) -> None:
        if child_run.error_fd is None:
            return
        result = process.read_exec_result(child_run.error_fd)
        if result is False:
            return
        self._unwatch(child_run.error_fd)
        child_run.error_fd = None
        if isinstance(result, Started):
            child_run.set_started(result)
            self._by_pid |= dict.fromkeys((result.pid, *child_run.helpers), child_run)
            ticks = procfs.start_ticks(result.pid)
            created_at = ticks * 1_000_000_000 // procfs.TICKS_PER_SECOND
            self._report(Executed(child_run.key, (result.pid, ticks), created_at))
            return
        child_run.close_lifeline()
        if isinstance(result, StartFailure):
            self._report(ExecFailed(child_run.key, result))
        else:
            self._report(Executed(child_run.key))

    # -- monitoring --------------------------------------------------------------------------------

    def reap(self) -> list[Exited]:
        """Reap all dead children, including adopted orphans. Return the exits of main processes."""
        exits: list[Exited] = []
        while True:
            try:
                pid, status, used = os.wait4(-1, os.WNOHANG)
            except ChildProcessError:
                return exits
            if pid == 0:
                return exits
            child_run = self._by_pid.pop(pid, None)
            if child_run is None:
                self.idle_networks.on_exit(pid)
                continue
            if child_run.sharing is not None and pid == child_run.sharing.pid:
                exits += filter(None, [child_run.on_sharing_exit(child_run.sharing, status)])
                continue
            if pid != child_run.pid:
                with self.contained(child_run.key):
                    child_run.on_helper_exit(pid)
                continue
            child_run.reaped = True
            self._read_exec_result(child_run)
            if not child_run.reaped:
                continue
            code = os.waitstatus_to_exitcode(status)
            exited = Exited(
                child_run.key,
                code=code if code >= 0 else None,
                signal=-code if code < 0 else None,
                cpu_ns=int((used.ru_utime + used.ru_stime) * 1e9),
                max_rss_bytes=used.ru_maxrss * 1024,
            )
            exits += filter(None, [self._on_command_exit(child_run, exited)])

    def _on_command_exit(self, child_run: RunProcess, exited: Exited) -> Exited | None:
        if child_run.sharing is None:
            return exited
        reported = child_run.sharing.on_command_exit(exited)
        if reported is None:
            with self.contained(child_run.key):
                for proc in self._task_processes(child_run):
                    procfs.send(proc, signal.SIGKILL)
            child_run.sharing.on_idle()
        return reported

    def send_heartbeats(self, now: int) -> None:
        """Show the helpers of shared directories that no stalled mount blocks this process."""
        if self._heartbeat_due_at is None or now < self._heartbeat_due_at:
            return
        helpers = [each.sharing for each in self._runs.values() if each.sharing is not None]
        for helper in helpers:
            helper.send(HEARTBEAT)
        self._heartbeat_due_at = now + _HEARTBEAT_INTERVAL_NS if helpers else None

    def resume_output(self, now: int) -> None:
        """Start an iteration of the event loop, and read again from runs whose pause has ended."""
        for key in self._throttle.start_iteration(now):
            self._watch_output(self._runs[key])

    def _watch_output(self, child_run: RunProcess) -> None:
        for fd in child_run.streams:
            self._watch(fd, partial(self._on_output, child_run, fd))

    def _on_output(self, child_run: RunProcess, fd: int) -> None:
        if fd not in child_run.streams or not self._throttle.may_copy(child_run.key):
            return
        started = self._clock()
        with self.contained(child_run.key):
            self._copy_output(child_run, fd, started + TURN_NS)
        if self._throttle.charge(child_run.key, started, self._clock()):
            for each in child_run.streams:
                self._selector.unregister(each)

    def _copy_output(self, child_run: RunProcess, fd: int, until: int) -> bool:
        """Copy from a pipe to its log until a time. Return whether the pipe is now empty."""
        writer = child_run.streams[fd]
        while True:
            try:
                data = os.read(fd, child_run.read_bytes)
            except BlockingIOError:
                return True
            if not data:
                del child_run.streams[fd]
                self._unwatch(fd)
                writer.write(b"", final=True)
                writer.close()
                return True
            writer.write(data)
            if self._clock() >= until:
                return False

    def measure_disks(self, now: int) -> list[DiskUsed]:
        """Advance the disk measurements that are due, and return those that have finished."""
        finished = []
        for child_run in self._runs.values():
            if child_run.meter is not None and not child_run.internal_error:
                with self.contained(child_run.key):
                    if (disk := child_run.meter.step(now, self._clock)) is not None:
                        finished.append(DiskUsed(child_run.key, disk.used_bytes, disk.error))
        return finished

    def measure_memory(self, now: int) -> list[MemoryUsed]:
        """Sample the runs whose memory limit no cgroup enforces, if that is due."""
        if self._memory_due_at is None or now < self._memory_due_at:
            return []
        cpu_before_ns = time.process_time_ns()
        samples = []
        for child_run in self._runs.values():
            limit = child_run.spec.limits.memory_bytes
            if limit is not None and child_run.is_sampled:
                with self.contained(child_run.key):
                    procs = members.members(child_run.identity, self._others(child_run))
                    sizes = memory.sample(procs, limit, now)
                    used = sum(sizes.values())
                    if used > limit and child_run.spec.limits.survives_oom:
                        # Not by `rss_pages`, which is older and includes mapped files.
                        largest = max(sizes, key=sizes.__getitem__)
                        procfs.send(largest, signal.SIGKILL)
                        child_run.oom_victims.add(largest.pid)
                        used = limit
                    samples.append(MemoryUsed(child_run.key, used))
        rest_ns = (time.process_time_ns() - cpu_before_ns) * _MEMORY_REST_FACTOR
        self._memory_due_at = now + max(_MEMORY_INTERVAL_NS, rest_ns) if samples else None
        return samples

    def next_due(self) -> int | None:
        """Return when a measurement is due or a paused run resumes."""
        intact = (each for each in self._runs.values() if not each.internal_error)
        due = [each.meter.due_at for each in intact if each.meter is not None]
        due += filter(
            None, (self._memory_due_at, self._heartbeat_due_at, self._throttle.next_due())
        )
        return min(due, default=None)

    def usage(self, key: PlacementKey) -> Usage:
        """Return a run's usage so far. All fields are None if the run has no process."""
        child_run = self._runs.get(key)
        if child_run is None:
            return Usage()
        usage = child_run.group.usage() if child_run.group else self._usage_by_proc(child_run)
        if child_run.oom_victims:
            usage = usage._replace(oom_kills=(usage.oom_kills or 0) + len(child_run.oom_victims))
        disk_bytes = child_run.meter.used_bytes if child_run.meter else None
        return usage._replace(disk_bytes=disk_bytes, egress_bytes=child_run.read_egress())

    def cgroup(self, key: PlacementKey) -> RunCgroup | None:
        """Return the cgroup of a started run, if it has one."""
        return self._runs[key].group

    def pids(self, key: PlacementKey) -> list[int]:
        """Return the PIDs of a run's live processes, except those that share directories."""
        child_run = self._runs.get(key)
        if child_run is None:
            return []
        procs = members.members(child_run.identity, self._others(child_run))
        sharing = child_run.sharing.pids() if child_run.sharing else ()
        return [proc.pid for proc in procs if proc.pid not in sharing]

    def _usage_by_proc(self, child_run: RunProcess) -> Usage:
        procs = members.members(child_run.identity, self._others(child_run))
        return Usage(
            cpu_ns=sum(proc.cpu_ticks for proc in procs) * 1_000_000_000 // procfs.TICKS_PER_SECOND,
            memory_bytes=sum(proc.rss_pages for proc in procs) * procfs.PAGE_BYTES,
            pids=len(procs),
        )

    # -- stopping ----------------------------------------------------------------------------------

    def notice(self, effect: Notice) -> None:
        """Write the notice file, and send the notice signal if the task requested one."""
        child_run = self._runs[effect.key]
        spec = child_run.spec
        if child_run.sharing is not None:
            child_run.sharing.on_stop()
        if spec.control_dir is not None:
            body = {
                "by": effect.by,
                "reason": effect.reason,
                "term_boot_ns": effect.term_boot_ns,
                "kill_boot_ns": effect.kill_boot_ns,
            }
            _write_notice(spec.control_dir, json.dumps(body), spec.uid, spec.gid)
        if spec.notice_signal is not None and not child_run.reaped:
            os.kill(child_run.pid, signal.Signals[spec.notice_signal])

    def terminate(self, key: PlacementKey) -> None:
        """Send the stop signal once to each process of the run, except `spared_processes`."""
        child_run = self._runs[key]
        number = child_run.stop_signal
        procs = self._task_processes(child_run)
        spared = spared_processes(procs, child_run.pid)
        grouped = {proc for proc in procs if proc.pgid == child_run.pid}
        if grouped and grouped.isdisjoint(spared):
            procfs.send_group(child_run.pid, number)  # also reaches a child forked just now
            procs = [proc for proc in procs if proc.pgid != child_run.pid]
        for proc in procs:
            if proc not in spared:
                procfs.send(proc, number)

    def poll(self, key: PlacementKey) -> Polled:
        """Check whether a process remains that may still be writing."""
        child_run = self._runs[key]
        is_busy = not all(map(is_library_helper, self._task_processes(child_run)))
        if not is_busy and child_run.sharing is not None:
            child_run.sharing.on_idle()
            is_busy = child_run.sharing.pid is not None
        return Polled(key, busy=is_busy)

    def _task_processes(self, child_run: RunProcess) -> list[procfs.Proc]:
        """Like `_processes`, without the programs that share directories."""
        procs = self._processes(child_run)
        sharing = child_run.sharing.pids() if child_run.sharing else ()
        return [proc for proc in procs if proc.pid not in sharing]

    def _processes(self, child_run: RunProcess) -> list[procfs.Proc]:
        """Return the task's own processes, without those that implement its sandbox."""
        if child_run.group is None:
            procs = members.members(child_run.identity, self._others(child_run))
            return [proc for proc in procs if proc.pid not in child_run.helpers]
        pids = set(child_run.group.pids()) - set(child_run.helpers)
        if not child_run.reaped:
            pids.add(child_run.pid)  # it may not have entered its cgroup yet
        return [proc for proc in map(procfs.read_proc, sorted(pids)) if proc is not None]

    def _pids(self, child_run: RunProcess) -> list[int]:
        """Return the processes whose open files count. A launcher has those of the supervisor."""
        is_launching = child_run.lifeline is not None and child_run.init is None
        launcher = child_run.pid if is_launching else None
        return [proc.pid for proc in self._processes(child_run) if proc.pid != launcher]

    def sweep(self, key: PlacementKey, *, may_wait: bool = False, may_drain: bool = False) -> Swept:
        """Send SIGKILL once to all processes of a run, and count them.

        If it `may_wait`, the final counters are missing until the last disk scan has finished.
        If it `may_drain`, they are missing until several calls have emptied the pipes.
        """
        child_run = self._runs[key]
        child_run.read_egress()
        with self.contained(key):
            self._keep_network(child_run)
        child_run.is_killed = True
        seen = set(child_run.group.kill()) if child_run.group else set()
        if child_run.sharing is not None:  # Abort its mounts before any read of /proc.
            for pid in child_run.helpers:
                os.kill(pid, signal.SIGKILL)
        if child_run.group is None or (
            not child_run.is_confined and members.has_orphans(self._identities())
        ):
            procs = members.kill_members(child_run.identity, self._others(child_run))
            seen |= {proc.pid for proc in procs}
        for pid in child_run.helpers:
            os.kill(pid, signal.SIGKILL)
        if not child_run.reaped:
            procfs.send_group(child_run.pid, signal.SIGKILL)
            os.kill(child_run.pid, signal.SIGKILL)
        # The init process exits only after all other processes of its PID namespace.
        left = len(seen | set(child_run.helpers))
        seen -= {child_run.pid, *child_run.helpers}
        final: FinalFacts | None = None
        if left == 0 and child_run.reaped:
            if child_run.kept_network is not None:
                child_run.kept_network.is_free = True
                child_run.kept_network = None
            final = FinalFacts(Usage(), 0, 0)
            with self.contained(key):
                is_drained = self._drain(child_run, may_drain)
                final = self._final(child_run, may_wait) if is_drained else None
            if final is not None:
                final = final._replace(internal_error=child_run.internal_error)
        return Swept(key, left, len(seen) if child_run.reaped else 0, final)

    def _keep_network(self, child_run: RunProcess) -> None:
        """Spare the network of a member whose command has exited without sending anything."""
        network, init = child_run.network, child_run.init
        if network is None or init is None or network.helper is None:
            return
        if child_run.is_killed or not child_run.reaped or child_run.egress_bytes:
            return
        is_intact = init in child_run.helpers and network.helper in child_run.helpers
        if is_intact and self.idle_networks.keep(network, init, self._clock()):
            child_run.network = None
            child_run.kept_network = network
            child_run.helpers = tuple(pid for pid in child_run.helpers if pid != network.helper)
            del self._by_pid[network.helper]

    def _drain(self, child_run: RunProcess, in_turns: bool) -> bool:
        """Copy the remaining output of an ended run. Return False if time ran out first."""
        until = self._clock() + TURN_NS
        for fd in list(child_run.streams):
            for _ in range(_DRAIN_READS):
                if in_turns and self._clock() >= until:
                    return False
                if self._copy_output(child_run, fd, until=0):
                    break
        return True

    def _final(self, child_run: RunProcess, may_wait: bool) -> FinalFacts | None:
        disk = child_run.meter.finish(may_wait=may_wait) if child_run.meter else DiskMeasurement(0)
        if disk is None:
            return None
        usage = child_run.group.usage() if child_run.group else Usage()
        disk_bytes = disk.used_bytes if child_run.meter else None
        usage = usage._replace(disk_bytes=disk_bytes, egress_bytes=child_run.egress_bytes)
        stdout, stderr = child_run.logs
        for writer in child_run.logs:
            writer.write(b"", final=True)
        return FinalFacts(usage, stdout.offset, stderr.offset, disk.error)

    def _identities(self) -> list[RunIdentity]:
        return [self.idle_networks.identity, *(each.identity for each in self._runs.values())]

    def _others(self, child_run: RunProcess) -> list[RunIdentity]:
        return [each for each in self._identities() if each.mark != child_run.mark]

    def release(self, key: PlacementKey) -> None:
        """Close the pipes and logs of an ended run, and release its cgroup."""
        self._throttle.release(key)
        child_run = self._runs.pop(key, None)
        if child_run is not None:
            self._discard(child_run)
        if self._backend is not None:
            self._unremoved = [each for each in self._unremoved if not self._backend.release(each)]

    def _discard(self, child_run: RunProcess) -> None:
        for fd in list(child_run.streams):
            self._unwatch(fd)
        if child_run.error_fd is not None:
            self._unwatch(child_run.error_fd)
        child_run.close_lifeline()
        if child_run.meter is not None:
            child_run.meter.close()
            child_run.meter = None  # It refers to the run, and a cycle would keep both in memory.
        if child_run.spec.tmp_link is not None:
            tmpdir.remove_link(child_run.mark)
        for writer in child_run.logs:
            writer.close()
        if child_run.log_index is not None:
            child_run.log_index.close()
        if child_run.group is not None:
            self._unremoved.append(child_run.group)


def _utc_ms() -> int:
    return time.clock_gettime_ns(time.CLOCK_REALTIME) // 1_000_000


def _fork(exec_plan: process.ExecPlan | StartFailure) -> process.Child | StartFailure:
    if isinstance(exec_plan, StartFailure):
        return exec_plan
    try:
        return process.fork(exec_plan)
    except OSError as error:
        return process.to_start_failure("fork", error)


def _write_notice(directory: str, text: str, uid: int | None, gid: int | None) -> None:
    """Replace the notice file atomically. Ignore errors, since the task owns the directory."""
    path = os.path.join(directory, process.NOTICE_FILE)
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC | os.O_NOFOLLOW
    try:
        fd = os.open(f"{path}.tmp", flags, 0o600)
        try:
            os.write(fd, text.encode("ascii"))
            os.fchmod(fd, 0o644)  # An image may have changed its user.
            if uid is not None:
                os.fchown(fd, uid, -1 if gid is None else gid)
        finally:
            os.close(fd)
        os.rename(f"{path}.tmp", path)
    except OSError:
        return
