"""Kill the tasks of a supervisor that died, and report their runs as lost.

The parent-death signal reaches only a task's main process. Each supervisor therefore has a parent
process, the *watchdog*, which is a subreaper and waits for the supervisor to exit. It adopts and
kills all orphans, whatever their session, user or environment, until it has no children. It holds
the supervisor's locks until then, so the next supervisor cannot start earlier. If the watchdog is
killed, the supervisor shuts down, because a later crash could leave tasks running.

Both may die together. The next supervisor therefore kills everything in its cgroups, and every
process with a mark from the journal, before it reports a run as LOST. Runs from an earlier boot are
already dead.
"""

import os
import select
import signal
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from edge_agent.supervisor.domain.outcome import mark_lost
from edge_agent.supervisor.domain.record import SLOW_EXIT_MS, SupervisedRun
from edge_agent.supervisor.machine import linux, members, tmpdir
from edge_agent.supervisor.machine.cgroup import Backend, RunCgroup
from edge_agent.supervisor.machine.members import RunIdentity
from edge_agent.supervisor.report import ENDED, Usage

PAUSE_S: Final = 0.005
_WAITED_SIGNALS: Final = (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT)
ANY_RUN: Final = RunIdentity(mark="", pid=None, session=0, ticks=0)
"""An identity that matches every orphan when there are no other runs."""


def fork_supervisor(backend: Backend | None, t_kill_ms: int) -> int | None:
    """Fork the supervisor and turn this process into its watchdog.

    Returns:
        None in the supervisor. In the watchdog, the supervisor's exit status after the cleanup.
    """
    for number in _WAITED_SIGNALS:
        signal.signal(number, signal.SIG_DFL)  # An ignored signal cannot be waited for.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    linux.become_subreaper()
    watchdog = os.getpid()
    supervisor = os.fork()
    if supervisor == 0:
        os.setsid()  # A signal to one process group must not reach both processes.
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
        linux.become_subreaper()  # not inherited across fork
        linux.die_with_parent(signal.SIGINT)
        return None if os.getppid() == watchdog else 128 + signal.SIGTERM
    code = os.waitstatus_to_exitcode(_wait_for_exit(supervisor))
    groups = backend.existing() if backend else {}
    kill_remaining(groups.values(), kill_orphans, linux.boot_ns, t_kill_ms)
    return code if code >= 0 else 128 - code


def _wait_for_exit(supervisor: int) -> int:
    """Forward termination signals to the supervisor until it exits. Return its wait status."""
    while True:
        number = signal.sigwait(_WAITED_SIGNALS)
        if number != signal.SIGCHLD:
            os.kill(supervisor, number)
            continue
        ended, status = os.waitpid(supervisor, os.WNOHANG)
        if ended:
            return status


def kill_orphans() -> int:
    """Kill all descendants once. Return 1 if a child remains, or else 0."""
    members.kill_members(ANY_RUN, [])
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        return 0
    return 1


def kill_remaining(
    groups: Iterable[RunCgroup],
    kill_others: Callable[[], int],
    clock: Callable[[], int],
    timeout_ms: int,
) -> int:
    """Kill repeatedly until the timeout. Return the number of surviving processes."""
    give_up = clock() + timeout_ms * 1_000_000
    while True:
        left = sum(len(group.kill()) for group in groups) + kill_others()
        if left == 0 or clock() > give_up:
            return left
        select.select((), (), (), PAUSE_S)


def recover(
    runs: list[SupervisedRun],
    backend: Backend | None,
    *,
    clock: Callable[[], int],
    t_kill_ms: int,
) -> tuple[list[SupervisedRun], list[SupervisedRun]]:
    """Kill what a previous supervisor left running, and end its live runs as LOST.

    Returns:
        All runs, and the runs that were ended by this call.
    """
    marks = {run.mark for run in runs if run.state != ENDED}
    groups: Mapping[str, RunCgroup] = backend.existing() if backend else {}
    left = kill_remaining(
        groups.values(),
        lambda: len(members.kill_marked(marks)) if marks else 0,
        clock,
        # Nothing watches the processes of a lost run, so only a reboot would free its resources.
        max(t_kill_ms, SLOW_EXIT_MS) if marks else t_kill_ms,
    )
    lost = []
    for run in runs:
        if run.state != ENDED:
            tmpdir.remove_link(run.mark)
            group = groups.get(run.mark)
            usage = group.usage() if group else Usage()
            lost.append(mark_lost(run, usage, clock(), unkillable=left > 0))
    for group in groups.values():
        group.remove()
    ended = {run.mark: run for run in lost}
    return [ended.get(run.mark, run) for run in runs], lost
