"""Visit the queued jobs of a region in order."""

import heapq
from collections.abc import Iterator, Sequence

from regional.domain.scheduler.fair_share import ProjectShares
from regional.domain.scheduler.interface import ClusterState
from regional.domain.scheduler.jobs import Job
from regional.domain.scheduler.queue import JobClass, QueueEntry

_ClassHead = tuple[QueueEntry, int, JobClass, Sequence[QueueEntry]]


class QueueCursor:
    """Iterates over the queue by priority, fair share and due time, without changing it.

    While the caller handles a job, it can `charge` the job's project or `skip` the job's class.
    """

    def __init__(self, state: ClusterState) -> None:
        self.shares = ProjectShares(state)
        self._queue = state.queue
        self._skipped: set[JobClass] = set()

    def __iter__(self) -> Iterator[tuple[JobClass, Job]]:
        # One heap of classes per priority and project, and one heap of those. Entries are unique,
        # so a comparison never gets past them.
        by_project: dict[tuple[int, str], list[_ClassHead]] = {}
        for group, entries in self._queue.classes.items():
            head = (entries[0], 0, group, entries)
            by_project.setdefault((group.priority, group.project), []).append(head)
        projects, share = [], self.shares.order_key
        for (priority, project), heads in by_project.items():
            heapq.heapify(heads)
            projects.append((priority, share(priority, project), heads[0][0], heads))
        heapq.heapify(projects)
        while projects:
            priority, _, _, heads = heapq.heappop(projects)
            (_, key), index, group, entries = heapq.heappop(heads)
            if group not in self._skipped:
                yield group, self._queue.jobs[key]
            if index + 1 < len(entries) and group not in self._skipped:
                heapq.heappush(heads, (entries[index + 1], index + 1, group, entries))
            if heads:
                place = share(priority, group.project)
                heapq.heappush(projects, (priority, place, heads[0][0], heads))

    def charge(self, job: Job, node_ids: Sequence[str] = ()) -> None:
        """Count a job as started, which can give the next turn to another project."""
        self.shares.start(job, node_ids)

    def skip(self, group: JobClass) -> None:
        """Skip the remaining jobs of a class."""
        self._skipped.add(group)


def is_first_of_project(state: ClusterState, job: Job) -> bool:
    """Return whether no job of the same project and priority is due before this queued one."""
    _, first = min(
        entries[0]
        for group, entries in state.queue.classes.items()
        if group.priority == job.priority and group.project == job.project
    )
    return first == job.key
