"""The wait of a new job, if it follows from timeouts and stated durations alone.

The federation compares it with the time to move the job's checkpoint. The predictions of
`start_estimates` are too uncertain for that.
"""

import heapq
from itertools import islice

from regional.domain.jobs.job import Job, RunningJob
from regional.domain.jobs.node_reservations import closed_nodes
from regional.domain.placement.placer import RankPlacement
from regional.domain.placement.resources import Claim
from regional.domain.scheduler.cursor import QueueCursor
from regional.domain.scheduler.interface import ClusterState

_MAX_JOBS = 256
"""How many running and how many queued jobs are examined."""


def known_wait_ms(state: ClusterState, new: Job) -> int:
    """Return when a job would start after the queued ones of its priority, or 0 if unknown.

    The result is in milliseconds from now. The jobs are placed one after another, each as soon as
    enough jobs with a known end have left.
    """
    if len(state.queue) > _MAX_JOBS:
        return 0
    queued = (job for _, job in QueueCursor(state) if job.priority <= new.priority)
    ahead = [job for job in queued if state.capacity.fits(job.resources)]
    running = (state.running.by_key[key] for _, key in islice(state.running.by_end(), _MAX_JOBS))
    ends = sorted(
        (end_ms, run.job.key, run) for run in running if (end_ms := _end_ms(run, state.now_ms))
    )
    nodes = state.nodes
    at_ms = state.now_ms
    with nodes.what_if():
        for job in (*ahead, new):
            while not (ranks := _find(state, job, at_ms)):
                if not ends:
                    return 0
                at_ms, _, ended = heapq.heappop(ends)
                for node_id, claim in ended.ranks:
                    if node_id in nodes.nodes:
                        nodes.put(node_id, nodes.nodes[node_id].minus(claim))
            nodes.allocate(job.resources, job.project, ranks)
            claims = tuple(
                (rank.node, Claim(job.resources, job.project, rank.devices, rank.share))
                for rank in ranks
            )
            run = RunningJob(job=job, ranks=claims, started_ms=at_ms, saved_ms=at_ms)
            if end_ms := _end_ms(run, at_ms):
                heapq.heappush(ends, (end_ms, job.key, run))
    return max(1, at_ms - state.now_ms)


def _find(state: ClusterState, job: Job, at_ms: int) -> tuple[RankPlacement, ...]:
    closed = closed_nodes(state.node_reservations, job, at_ms, state.nodes.nodes)
    return state.nodes.find(job.resources, job.project, excluded=closed)


def _end_ms(run: RunningJob, now_ms: int) -> int:
    """Return the earlier of a job's enforced and stated end, or 0 if it has neither."""
    ends = [max(now_ms, run.end_by_ms)] if run.end_by_ms else []
    # Few programs end exactly on time, so a stated duration counts until it has passed twice.
    if now_ms < run.started_ms + 2 * run.job.estimate_ms and not run.is_stuck:
        ends.append(max(now_ms, run.started_ms + run.job.estimate_ms))
    return min(ends, default=0)
