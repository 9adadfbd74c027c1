"""Build the record of how a run ended, from its exit status, stop cause and kernel counters.

The supervisor records evidence and the first cause. The region classifies the failure.
"""

from typing import Final

from edge_agent.supervisor.domain.events import FinalStats as FinalFacts
from edge_agent.supervisor.domain.record import SupervisedRun
from edge_agent.supervisor.report import BY_DISK, BY_LOST, BY_MEMORY, BY_SELF, ENDED, Ended, Usage

SIGKILL: Final = 9
SIGXFSZ: Final = 25
_NEAR_LIMIT: Final = 0.8
"""A run that has all of a node's memory reaches the node's limit just before its own."""


def build_outcome(run: SupervisedRun, final: FinalFacts, now: int) -> Ended:
    """Return the outcome of a run whose processes are all dead."""
    exit_ = run.exit
    assert exit_ is not None
    assert run.by is not None
    failed_start = run.start_failure is not None
    by, reason = run.by, run.reason
    usage, disk = final.usage, run.admission.limits.disk_bytes
    violation = disk_violation(disk, usage.disk_bytes or 0, final.disk_error)
    if by == BY_SELF and disk and (violation or exit_.signal == SIGXFSZ):
        by = BY_DISK
        reason = violation or f"a file is larger than the {disk} bytes allowed by resources.disk"
    return Ended(
        by=by,
        reason=reason,
        boot_ns=now,
        code=None if failed_start else exit_.code,
        signal=None if failed_start else exit_.signal,
        start_failure=run.start_failure,
        oom=_out_of_memory(run, final),
        oom_kills=usage.oom_kills or 0,
        unkillable=run.unkillable,
        leftovers=run.leftovers,
        cpu_ns=exit_.cpu_ns if usage.cpu_ns is None else usage.cpu_ns,
        max_rss_bytes=_peak(usage.memory_peak_bytes, exit_.max_rss_bytes),
        stdout_bytes=final.stdout_bytes,
        stderr_bytes=final.stderr_bytes,
        disk_bytes=usage.disk_bytes,
        egress_bytes=usage.egress_bytes,
        internal_error=final.internal_error,
        reached_pids=run.admission.limits.pids if usage.refused_forks else None,
    )


def disk_violation(max_bytes: int | None, used_bytes: int, error: str) -> str:
    """Return why a measurement of its disk usage fails a run, or "" if it does not."""
    if max_bytes is None:
        return ""
    if used_bytes > max_bytes:
        return (
            f"it uses more than the {max_bytes} bytes allowed by resources.disk "
            "(one file is allowed for each 4 KiB)"
        )
    return f"its use of resources.disk cannot be measured: {error}" if error else ""


def mark_lost(run: SupervisedRun, usage: Usage, now: int, *, unkillable: bool) -> SupervisedRun:
    """End a run that an earlier supervisor left unfinished."""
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


def _peak(group: int | None, first_process: int) -> int:
    """Prefer the cgroup's peak, which covers all processes.

    The fallback is the peak of the largest process. It includes the time before exec, so it is
    never less than the supervisor's own size.
    """
    return first_process if group is None else group


def _out_of_memory(run: SupervisedRun, final: FinalFacts) -> str | None:
    assert run.exit is not None
    was_killed = run.exit.signal == SIGKILL or run.exit.code == 128 + SIGKILL
    if run.admission.limits.survives_oom and not (run.by == BY_SELF and was_killed):
        return None  # A process that died earlier does not explain the end.
    if final.usage.oom_kills:
        limit, peak = run.admission.limits.memory_bytes, final.usage.memory_peak_bytes
        is_near_limit = limit is not None and (peak or 0) >= _NEAR_LIMIT * limit
        return "node" if final.usage.own_ooms == 0 and not is_near_limit else "kernel"
    return "measured" if run.by == BY_MEMORY else None
