"""Which jobs a pilot may take: those that can make progress before it ends, and of its project."""

from regional.domain.jobs.job import Job
from serverlib.model.pilots import PilotRecord


def pilot_time_ms(job: Job) -> int:
    """Return how long a job must run to finish or to reach a checkpoint, or 0 if unknown."""
    if job.is_timeout_default and not (job.estimate_ms or job.checkpoint_ms):
        return 0
    return min(filter(None, (job.timeout_ms, job.estimate_ms, job.checkpoint_ms)), default=0)


def has_time_for(pilot: PilotRecord, job: Job, now_ms: int) -> bool:
    """Return whether a job that starts now can finish or reach a checkpoint on a pilot."""
    if pilot.leaving:
        return False
    # The end of a run also takes a snapshot, so no interval is too long for a young pilot.
    if job.checkpoint_ms and now_ms < pilot.midpoint_ms:
        return True
    return not pilot.end_ms or now_ms + pilot_time_ms(job) < pilot.end_ms


def admits(pilot: PilotRecord, job: Job, now_ms: int) -> bool:
    """Return whether a job may start on a pilot now, if the pilot has the resources."""
    return pilot.project in ("", job.project) and has_time_for(pilot, job, now_ms)
