"""Spread a service's replicas over nodes, and reserve resources for them during an update."""

from collections.abc import Iterable, Iterator, Mapping

from intertie.model.validate.defaults import MAX_DRAIN_MS
from intertie.rules.scheduling.order import service_rate
from regional.domain.jobs.job import Job, RunningJob
from regional.domain.scheduler.interface import ClusterState, Reservation

_SPREAD_NODES = 3
"""Replicas never end, so spreading them further would keep many nodes from large tasks."""


def crowded_nodes(replicas: Mapping[str, int]) -> Iterator[set[str]]:
    """Yield the nodes that a new replica should avoid. Each later set is a smaller fallback.

    Args:
        replicas: The number of replicas of the same revision, by node ID.
    """
    counts = sorted(set(replicas.values()))
    if len(replicas) >= _SPREAD_NODES:
        counts = counts[1:]
    for limit in counts:
        yield {node for node, count in replicas.items() if count >= limit}


def update_reservations(state: ClusterState, held: Iterable[Reservation]) -> Iterator[Reservation]:
    """Reserve what stopping replicas free for the queued replicas of the same service.

    An update must not be a way to pass the queue. It gets no more than the old replicas could have
    kept, and nothing for which one of the reservations in `held` is already waiting.
    """
    preempting = {each.job.key: each for each in held if each.is_preempting}
    claimed = {key for each in preempting.values() for key in each.blockers}
    stopping: dict[tuple[str, int], dict[str, list[RunningJob]]] = {}
    for _, key in state.running.stopping():
        run = state.running.by_key[key]
        if run.job.revision and not run.job.is_preemptible and key not in claimed:
            node_id, _ = run.ranks[0]
            stopping.setdefault(_service(run.job), {}).setdefault(node_id, []).append(run)
    for job in state.queue.replicas.values() if stopping else ():
        if job.key in preempting:
            continue
        for node_id, runs in stopping.get(_service(job), {}).items():
            if blockers := _replaced_by(state, job, node_id, runs):
                del runs[: len(blockers)]
                yield Reservation(
                    job=job,
                    request=job.resources,
                    nodes=(node_id,),
                    blockers=tuple(run.job.key for run in blockers),
                    # A replica can drain its requests for much longer than its grace period.
                    start_by_ms=max(run.stop_by_ms for run in blockers) + MAX_DRAIN_MS,
                    is_preempting=True,
                    since_ms=state.now_ms,
                )
                break


def _service(job: Job) -> tuple[str, int]:
    return job.project, job.info.name_hash


def _replaced_by(
    state: ClusterState, job: Job, node_id: str, runs: list[RunningJob]
) -> list[RunningJob]:
    """Return the first of `runs` that together free enough for a job, or [] if all do not."""
    node = state.nodes.nodes.get(node_id)
    if node is None or node_id in job.excluded:
        return []
    freed = 0.0
    for count, run in enumerate(runs, 1):
        node = node.minus(*(claim for _, claim in run.ranks))
        freed += service_rate(run.job.resources)
        fits = state.nodes.has_space(node, job.resources, job.project)
        if fits and freed >= service_rate(job.resources):
            return runs[:count]
    return []
