"""Visit the queued jobs of a region in order."""

import heapq
from collections.abc import Iterator, Sequence

from intertie.rules.scheduling.order import service_rate
from regional.domain.jobs.job import Job
from regional.domain.jobs.queue import JobClass, QueueEntry
from regional.domain.scheduler.fair_share import ProjectShares
from regional.domain.scheduler.interface import ClusterState

_ClassHead = tuple[QueueEntry, int, JobClass, Sequence[QueueEntry]]


class QueueCursor:
    """Iterates over the queue by priority, project, user and due time, without changing it.

    While the caller handles a job, it can `charge` the job's project or `skip` the job's class.
    """

    def __init__(self, state: ClusterState) -> None:
        self.shares = ProjectShares(state)
        self._queue = state.queue
        self._skipped: set[JobClass] = set()

    def __iter__(self) -> Iterator[tuple[JobClass, Job]]:
        # A heap of projects holds heaps of users, which hold heaps of classes. Entries are unique,
        # so a comparison never gets past them.
        by_project: dict[tuple[int, str], dict[str, list[_ClassHead]]] = {}
        for group, entries in self._queue.classes.items():
            by_user = by_project.setdefault((group.priority, group.tenant), {})
            heapq.heappush(by_user.setdefault(group.principal, []), (entries[0], 0, group, entries))
        share = self.shares.order_key
        turn = self.shares.turn
        projects = []
        for (priority, project), by_user in by_project.items():
            users = sorted((turn(user), heads[0][0], heads) for user, heads in by_user.items())
            projects.append((priority, share(priority, project), users[0][1], users))
        heapq.heapify(projects)
        while projects:
            priority, _, _, users = heapq.heappop(projects)
            _, _, heads = heapq.heappop(users)
            (_, key), index, group, entries = heapq.heappop(heads)
            if group not in self._skipped:
                yield group, self._queue.jobs[key]
            if index + 1 < len(entries) and group not in self._skipped:
                heapq.heappush(heads, (entries[index + 1], index + 1, group, entries))
            if heads:
                heapq.heappush(users, (turn(group.principal), heads[0][0], heads))
            if users:
                place = share(priority, group.tenant)
                heapq.heappush(projects, (priority, place, users[0][1], users))

    def charge(self, job: Job, node_ids: Sequence[str] = ()) -> None:
        """Count a job as started, which can give the next turn to another project or user."""
        self.shares.start(job, node_ids)

    def skip(self, group: JobClass) -> None:
        """Skip the remaining jobs of a class."""
        self._skipped.add(group)


def is_first_of_project(state: ClusterState, job: Job) -> bool:
    """Return whether no job of the same project and priority goes before this queued one.

    Smaller jobs of colleagues do not count. Their turn comes as soon as a reservation has drained
    their runs, so a large job would lose its nodes to them again and again.
    """
    size = service_rate(job.resources)
    _, (_, first) = min(
        (state.running.users.turn(group.principal, state.now_ms), entries[0])
        for group, entries in state.queue.classes.items()
        if group.priority == job.priority and group.tenant == job.tenant
        if group.principal == job.info.principal or service_rate(group.resources) >= size
    )
    return first == job.key
