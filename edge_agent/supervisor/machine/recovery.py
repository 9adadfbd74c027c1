"""What happens when a supervisor dies: all that it had started is killed, then reported as lost.

The parent-death signal reaches only the first process of a task; what that had forked lives on. So
above each supervisor stands its *guard*, a process that only waits for the supervisor's end. The
kernel makes every orphan of a dead supervisor the guard's child, whatever session, user or
environment it has, so the guard knows that nothing is left when it has no child. It dies with
nobody but the host, and keeps the supervisor's locks until it is done: no other supervisor begins
before. A supervisor whose guard is killed stops as if it had been told to: it could not die safely
any more.

The next supervisor looks again, for the case that the guard died with it: groups of our own name
and processes with a mark from the journal are killed until none is left; only then is the run LOST.
Records of another boot need no killing: nothing survives a boot.
"""

import os
import select
import signal
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from edge_agent.supervisor.domain.record import Run
from edge_agent.supervisor.machine import linux, members, tmpdir
from edge_agent.supervisor.machine.cgroup import Backend, Group
from edge_agent.supervisor.machine.members import RunIdentity
from edge_agent.supervisor.report import BY_LOST, ENDED, Ended, Usage

PAUSE_S: Final = 0.005
_HEARD: Final = (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT)
_ANY_RUN: Final = RunIdentity(mark="", pid=None, session=0, ticks=0)
"""With no run beside it, every orphan is taken for one of its processes."""


def part_from_guard(backend: Backend | None, t_kill_ms: int) -> int | None:
    """Fork the supervisor off: None for it, and for the guard, when all is over, the exit status."""
    for number in _HEARD:
        signal.signal(number, signal.SIG_DFL)  # what is ignored cannot be waited for
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    linux.become_subreaper()
    guard = os.getpid()
    supervisor = os.fork()
    if supervisor == 0:
        os.setsid()  # no signal to a group reaches both
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
        linux.become_subreaper()  # is not inherited
        linux.die_with_parent(signal.SIGTERM)
        return None if os.getppid() == guard else 128 + signal.SIGTERM
    code = os.waitstatus_to_exitcode(_end_of(supervisor))
    groups = backend.existing() if backend else {}
    _kill_left(groups.values(), _kill_orphans, linux.boot_ns, t_kill_ms)
    return code if code >= 0 else 128 - code


def _end_of(supervisor: int) -> int:
    """Wait for the supervisor's end, its status. Who tells the guard to stop means the supervisor."""
    while True:
        number = signal.sigwait(_HEARD)
        if number != signal.SIGCHLD:
            os.kill(supervisor, number)
            continue
        ended, status = os.waitpid(supervisor, os.WNOHANG)
        if ended:
            return status


def _kill_orphans() -> int:
    """Kill our descendants once; returns how many children are not dead yet."""
    members.kill_members(_ANY_RUN, [])
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        return 0
    return 1


def _kill_left(
    groups: Iterable[Group],
    kill_others: Callable[[], int],
    clock: Callable[[], int],
    t_kill_ms: int,
) -> int:
    """Kill until nothing is left, or T_kill is over; returns how many processes are left."""
    give_up = clock() + t_kill_ms * 1_000_000
    while True:
        left = sum(len(group.kill()) for group in groups) + kill_others()
        if left == 0 or clock() > give_up:
            return left
        select.select((), (), (), PAUSE_S)


def recover(
    runs: list[Run],
    backend: Backend | None,
    *,
    clock: Callable[[], int],
    t_kill_ms: int,
) -> tuple[list[Run], list[Run]]:
    """Returns all runs with the live ones ended as LOST, and those that were changed."""
    marks = {run.mark for run in runs if run.state != ENDED}
    groups: Mapping[str, Group] = backend.existing() if backend else {}
    left = _kill_left(
        groups.values(),
        lambda: len(members.kill_marked(marks)) if marks else 0,
        clock,
        t_kill_ms,
    )
    lost = []
    for run in runs:
        if run.state != ENDED:
            tmpdir.remove_link(run.mark)
            group = groups.get(run.mark)
            usage = group.usage() if group else Usage()
            lost.append(_lost(run, usage, clock(), unkillable=left > 0))
    for group in groups.values():
        group.remove()
    ended = {run.mark: run for run in lost}
    return [ended.get(run.mark, run) for run in runs], lost


def _lost(run: Run, usage: Usage, now: int, *, unkillable: bool) -> Run:
    ended = Ended(
        by=BY_LOST,
        boot_ns=now,
        reason="the supervisor died",
        oom="kernel" if usage.oom_kills else None,
        oom_kills=usage.oom_kills or 0,
        unkillable=unkillable,
        cpu_ns=usage.cpu_ns,
        max_rss_bytes=usage.memory_peak_bytes,
    )
    return run._replace(state=ENDED, by=BY_LOST, unkillable=unkillable, ended=ended)
