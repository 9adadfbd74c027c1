"""Run a staging helper under limits of memory, CPU and processes, and leave nothing behind.

    agent -> monitor -> launcher -> the helper's command, in a container or on the host

The monitor stays outside the helper's cgroup, so it outlives an OOM kill and can report it. It is a
subreaper. When the command ends, or on SIGTERM, it kills all descendants and removes the cgroup.
It gets SIGTERM when the agent dies.
"""

import contextlib
import os
import resource
import signal
import sys
import time
from collections.abc import Callable, Iterator
from itertools import islice, repeat
from typing import Final, NoReturn

from edge_agent.supervisor.container.idle_helper import HelperControl, IdleHelper
from edge_agent.supervisor.machine import containment, linux, members, memory, procfs, quota
from edge_agent.supervisor.machine.cgroup import PIDS, CgroupFs, RunCgroup
from edge_agent.supervisor.machine.recovery import ANY_RUN, kill_orphans, kill_remaining
from edge_agent.supervisor.report import Usage
from edge_agent.supervisor.spec import Limits

OUT_OF_DISK: Final = 122
"""Exit status: the deleted files that the helper keeps open exceed its disk limit."""
INTERRUPTED: Final = 123
"""Exit status: the node killed the helper, although it was within its limits."""
OUT_OF_MEMORY: Final = 124
NOT_STARTED: Final = 125
_SIGNALS: Final = (signal.SIGCHLD, signal.SIGTERM)
_KILL_MS: Final = 10_000
_INTERVAL_S: Final = 0.1
_REST_FACTOR: Final = 30
"""The pause after a memory sample is this multiple of its CPU time: about 3% of a core."""
_MIN_CACHE_BYTES: Final = 32 << 20
"""With less memory left for the page cache, a helper thrashes: it reads its own programs from disk
again and again. The kernel can still free pages, so its OOM killer may never act.
"""
_MAX_THRASHING_S: Final = 3.0

Join = Callable[[int], None]
"""Puts a process under the limits. The launcher must join last, as PID 0."""


def run_limited(
    start: Callable[[Join], int],
    limits: Limits,
    *,
    agent: int,
    cgroup: str,
    name: str,
    has_container: bool,
    control_fd: int | None,
) -> int:
    """Run a helper to its end. Call this in a process that has no other children.

    Args:
        start: Starts the command and returns its PID. It is called in the launcher.
        limits: The limits of all processes together. Without cgroups, memory is sampled, processes
            have an rlimit, and CPU is not limited. The disk limit applies only to deleted files,
            because the agent measures the others.
        agent: The PID of the parent.
        cgroup: The supervisor's `cgroup` argument.
        name: The name of the helper's cgroup.
        has_container: Whether the command has a user namespace of its own.
        control_fd: The `HelperControl`, if the helper works for a preparation.

    Returns:
        The command's exit code, 128 plus its signal, or a status of this module. The command cannot
        produce one of those, so it cannot blame the node.

    Raises:
        OSError: The cgroup or the launcher could not be created.
    """
    signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
    linux.die_with_parent(signal.SIGTERM)
    if os.getppid() != agent:
        return INTERRUPTED
    linux.become_subreaper()
    backend = containment.helper_backend(CgroupFs(), cgroup)
    group = None
    idle = None
    try:
        group = backend.create(name, limits) if backend else None
        processes = None if backend and PIDS in backend.controllers else limits.pids
        join = _joiner(group, processes, is_counted_alone=has_container and linux.KERNEL >= (5, 14))
        if control_fd is not None:
            idle = IdleHelper(HelperControl(control_fd), group, limits.cpu_millis or 0)
        if (launcher := os.fork()) == 0:
            _launch(start, join, idle)
        return _watch(launcher, group, limits, idle)
    finally:
        if idle:
            idle.set_weight(is_idle=False)  # A process needs CPU time to die.
            idle.report()
        kill_remaining([group] if group else [], kill_orphans, linux.boot_ns, _KILL_MS)
        containment.remove_helper_groups(CgroupFs(), cgroup, name)


def _joiner(group: RunCgroup | None, processes: int | None, *, is_counted_alone: bool) -> Join:
    # The launcher's namespaces hide some cgroup hierarchies, so open their files first.
    files = [os.open(path, os.O_WRONLY) for path in (group.join_paths() if group else ())]
    user = os.geteuid()

    def join(pid: int) -> None:
        for fd in files:
            os.write(fd, b"%d" % pid)
        if pid == 0 and processes is not None:
            # Helpers share a user ID, but Linux 5.14 counts each user namespace separately. A limit
            # that was set before the namespace existed would also apply to their sum.
            others = 0 if is_counted_alone else procfs.threads_of(user)
            lower_limit(resource.RLIMIT_NPROC, processes + others)

    return join


def lower_limit(which: int, limit: int) -> None:
    """Set an rlimit of this process, unless its hard limit is lower."""
    hard = resource.getrlimit(which)[1]
    bound = limit if hard == resource.RLIM_INFINITY else min(limit, hard)
    resource.setrlimit(which, (bound, bound))


def _launch(start: Callable[[Join], int], join: Join, idle: IdleHelper | None) -> NoReturn:
    code = NOT_STARTED
    try:
        linux.die_with_parent(signal.SIGKILL)
        linux.unblock_signals()
        os.setsid()  # A signal to the command's process group must not reach the monitor.
        if idle:
            idle.enter()
        code = _exit_code(os.waitpid(start(join), 0)[1])
        if code in (OUT_OF_DISK, INTERRUPTED, OUT_OF_MEMORY, NOT_STARTED):
            code = 1
    except Exception as error:  # noqa: BLE001 - a child must never return into the monitor's code
        is_plain = isinstance(error, OSError) and not error.filename
        text = getattr(error, "strerror", error) if is_plain else error
        os.write(2, f"{text}\n".encode(errors="replace"))
        # As in a shell. The node is not blamed, because a build can remove its next command.
        if getattr(error, "stage", "") == "exec":
            code = 127
    finally:
        os._exit(code)


def _watch(launcher: int, group: RunCgroup | None, limits: Limits, idle: IdleHelper | None) -> int:
    memory_bytes = limits.memory_bytes or sys.maxsize
    # Page tables count against the limit too, and they grow with it.
    thrashing_bytes = memory_bytes - max(_MIN_CACHE_BYTES, memory_bytes // 100)
    had_cache_at = time.monotonic()
    deleted_bytes = _sample_deleted_files()
    sample_at = 0.0
    while True:
        received = signal.sigtimedwait(_SIGNALS, _INTERVAL_S)
        code = _reap(launcher)
        if (received and received.si_signo == signal.SIGTERM) or _is_stopping():
            return INTERRUPTED
        usage = group.usage() if group else Usage()
        if usage.oom_kills:
            is_near_limit = (usage.memory_peak_bytes or 0) >= 0.8 * memory_bytes
            return OUT_OF_MEMORY if usage.own_ooms or is_near_limit else INTERRUPTED
        if code is not None:
            return code
        if idle and not idle.poll():
            return INTERRUPTED
        if limits.disk_bytes and next(deleted_bytes) > limits.disk_bytes:
            return OUT_OF_DISK
        if group is None or group.anonymous_bytes() <= thrashing_bytes:
            had_cache_at = time.monotonic()
        elif time.monotonic() - had_cache_at > _MAX_THRASHING_S:
            return OUT_OF_MEMORY
        if usage.memory_bytes is None and time.monotonic() >= sample_at:
            before_s = time.process_time()
            processes = members.members(ANY_RUN, [])
            sizes = memory.sample(processes, memory_bytes, linux.boot_ns())
            if sum(sizes.values()) > memory_bytes:
                return OUT_OF_MEMORY
            sample_at = time.monotonic() + (time.process_time() - before_s) * _REST_FACTOR


def _sample_deleted_files() -> Iterator[int]:
    """Yield the bytes of deleted files found so far. Each step is short, so SIGTERM acts soon."""
    while True:
        yield from repeat(0, round(1 / _INTERVAL_S))  # Pause for about a second.
        totals = quota.scan((), pids=[each.pid for each in members.members(ANY_RUN, [])])
        while part := list(islice(totals, quota.ENTRIES_PER_SLICE)):
            yield part[-1]


def _is_stopping() -> bool:
    return signal.SIGTERM in signal.sigpending()


def _reap(launcher: int) -> int | None:
    """Reap dead children, including orphans. Return the launcher's exit code if it has ended."""
    with contextlib.suppress(ChildProcessError):
        while (child := os.waitpid(-1, os.WNOHANG))[0]:
            if child[0] == launcher:
                return _exit_code(child[1])
    return None


def _exit_code(status: int) -> int:
    code = os.waitstatus_to_exitcode(status)
    return code if code >= 0 else 128 - code
