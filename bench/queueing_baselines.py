"""The baselines of `bench/queueing.py`. They share no scheduling code with the product.

All run on equal nodes, and take the fullest nodes that fit. Times are in milliseconds.
"""

import bisect
import heapq
import math
from abc import ABC, abstractmethod
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from bench.one_region import JobResult, JobSpec

NODE_DEVICES = 8
_HOUR_MS = 3_600_000
_HALF_LIFE_MS = 7 * 24 * _HOUR_MS
_LEVELS_MS = (_HOUR_MS, 5 * _HOUR_MS, 25 * _HOUR_MS)
"""The half-life and the levels are the product's defaults."""
_Entry = tuple[float, int]
"""A sort value, and the number of a job in the order of submission."""


def devices_of(job: JobSpec) -> int:
    """Return the devices of a job on all its nodes."""
    return job.resources.devices * job.resources.nodes


@dataclass(frozen=True)
class _Run:
    nodes: Sequence[int]
    start_ms: int
    end_ms: int


class Baseline(ABC):
    """Starts jobs in the order of `sort_value`. A job that does not fit is passed."""

    def __init__(self, jobs: Sequence[JobSpec], nodes: int) -> None:
        self.jobs = jobs
        self.results = [JobResult(job) for job in jobs]
        self.now_ms = 0
        self.free = [NODE_DEVICES] * nodes
        self.runs: dict[int, _Run] = {}
        self._ends: list[tuple[int, int]] = []
        self._queues: dict[tuple[str, int], list[_Entry]] = defaultdict(list)

    def run(self) -> list[JobResult]:
        """Run all jobs, which must be in the order of their submission."""
        arrivals = deque((job.submit_ms, number) for number, job in enumerate(self.jobs))
        while arrivals or self._ends:
            self.advance(min(events[0][0] for events in (arrivals, self._ends) if events))
            while self._ends and self._ends[0][0] == self.now_ms:
                _, number = heapq.heappop(self._ends)
                if number in self.runs and self.runs[number].end_ms == self.now_ms:
                    self.stop(number)
                    self.results[number].ended_ms = self.now_ms
            while arrivals and arrivals[0][0] == self.now_ms:
                self.enqueue(arrivals.popleft()[1])
            self.schedule()
        return self.results

    def advance(self, to_ms: int) -> None:
        """Set the clock."""
        self.now_ms = to_ms

    def wake_at(self, at_ms: int, number: int) -> None:
        """Check at this time whether a job has ended, and schedule again."""
        heapq.heappush(self._ends, (at_ms, number))

    @abstractmethod
    def sort_value(self, number: int, /) -> float:
        """Return a job's place in the queue. Among equal values, the oldest job goes first."""

    def usage(self, _project: str) -> float:
        """Return a value that orders projects before `sort_value` does."""
        return 0.0

    def schedule(self) -> None:
        """Start the jobs that can start now."""
        blocked: set[int] = set()
        for number in self.waiting(blocked):
            if nodes := self.fit(number, self.free):
                self.start(number, nodes)
            else:
                blocked.add(devices_of(self.jobs[number]))

    def waiting(self, blocked: set[int]) -> Iterator[int]:
        """Yield the queued jobs in order. The caller adds the sizes to skip to `blocked`."""
        heads = [(self.usage(key[0]), jobs[0], key) for key, jobs in self._queues.items() if jobs]
        heapq.heapify(heads)
        while heads:
            usage, entry, key = heapq.heappop(heads)
            if key[1] in blocked:
                continue
            yield entry[1]
            queue = self._queues[key]
            if (index := bisect.bisect_right(queue, entry)) < len(queue):
                heapq.heappush(heads, (usage, queue[index], key))

    def fit(self, number: int, free: Sequence[int]) -> list[int]:
        """Return the nodes for a job, or none."""
        request = self.jobs[number].resources
        nodes = [node for node, devices in enumerate(free) if devices >= request.devices]
        nodes.sort(key=free.__getitem__)
        return nodes[: request.nodes] if len(nodes) >= request.nodes else []

    def add_devices(self, free: list[int], number: int, nodes: Sequence[int], sign: int) -> None:
        """Add a job's devices to these nodes in `free`, or subtract them."""
        for node in nodes:
            free[node] += sign * self.jobs[number].resources.devices

    def enqueue(self, number: int) -> None:
        """Add a job to the queue."""
        job = self.jobs[number]
        bisect.insort(self._queues[job.project, devices_of(job)], (self.sort_value(number), number))

    def start(self, number: int, nodes: Sequence[int]) -> None:
        """Move a job from the queue to its nodes."""
        job, result = self.jobs[number], self.results[number]
        self._queues[job.project, devices_of(job)].remove((self.sort_value(number), number))
        self.add_devices(self.free, number, nodes, -1)
        assert min(self.free) >= 0, "a node is oversubscribed"
        end_ms = (
            self.now_ms + job.work_ms - result.saved_ms + (job.restart_ms if result.runs else 0)
        )
        result.runs += 1
        self.runs[number] = _Run(nodes, self.now_ms, end_ms)
        self.wake_at(end_ms, number)

    def stop(self, number: int) -> None:
        """Free the nodes of a job. It keeps its work."""
        run, result = self.runs.pop(number), self.results[number]
        self.add_devices(self.free, number, run.nodes, 1)
        result.held_ms += self.now_ms - run.start_ms
        result.saved_ms = max(result.saved_ms, result.spec.work_ms - (run.end_ms - self.now_ms))


class FewestGpus(Baseline):
    """Starts the smallest jobs first, whatever their projects."""

    def sort_value(self, number: int) -> float:
        """Return the number of devices."""
        return devices_of(self.jobs[number])


class ShortestJobFirst(Baseline):
    """Orders all jobs by their true durations, whatever their projects."""

    def sort_value(self, number: int) -> float:
        """Return the true duration."""
        return self.jobs[number].work_ms


class Easy(Baseline):
    """EASY backfill (Lifka, JSSPP 1995) in arrival order, with the true durations as estimates."""

    def sort_value(self, _number: int) -> float:
        """Return the same value for all jobs."""
        return 0

    def schedule(self) -> None:
        """Reserve nodes for the first blocked job, and start the jobs that do not delay it."""
        blocked: set[int] = set()
        shadow_ms, spare = math.inf, self.free
        not_spare: set[int] = set()
        for number in self.waiting(blocked) if any(self.free) else ():
            job = self.jobs[number]
            is_in_time = self.now_ms + job.work_ms <= shadow_ms
            if not is_in_time and devices_of(job) in not_spare:
                continue
            if not (nodes := self.fit(number, self.free)):
                blocked.add(devices_of(job))
                if shadow_ms == math.inf:
                    shadow_ms, spare = self._reserve(number)
            elif is_in_time:
                self.start(number, nodes)
            elif nodes := self.fit(number, list(map(min, self.free, spare, strict=True))):
                self.add_devices(spare, number, nodes, -1)
                self.start(number, nodes)
            else:
                not_spare.add(devices_of(job))

    def _reserve(self, number: int) -> tuple[int, list[int]]:
        """Return when a job can start, and which devices it leaves free at that time."""
        free = list(self.free)
        for other, run in sorted(self.runs.items(), key=lambda each: each[1].end_ms):
            self.add_devices(free, other, run.nodes, 1)
            has_space = any(free[n] >= self.jobs[number].resources.devices for n in run.nodes)
            if has_space and (nodes := self.fit(number, free)):
                self.add_devices(free, number, nodes, -1)
                return run.end_ms, free
        raise AssertionError("the job does not fit the empty pool")


class FairShareOrder(Baseline):
    """Lets the project with the least decayed usage go first, as Slurm can do."""

    def __init__(self, jobs: Sequence[JobSpec], nodes: int) -> None:
        super().__init__(jobs, nodes)
        self._usage: dict[str, float] = defaultdict(float)
        self._devices: dict[str, int] = defaultdict(int)

    def advance(self, to_ms: int) -> None:
        """Also update the usage."""
        kept = 0.5 ** ((to_ms - self.now_ms) / _HALF_LIFE_MS)
        for project, devices in self._devices.items():
            self._usage[project] = kept * self._usage[project] + (1 - kept) * devices
        super().advance(to_ms)

    def usage(self, project: str) -> float:
        """Return the moving average of a project's devices."""
        return self._usage[project]

    def start(self, number: int, nodes: Sequence[int]) -> None:
        """Also count the job's devices."""
        super().start(number, nodes)
        self._devices[self.jobs[number].project] += devices_of(self.jobs[number])

    def stop(self, number: int) -> None:
        """Also stop counting the job's devices."""
        super().stop(number)
        self._devices[self.jobs[number].project] -= devices_of(self.jobs[number])


class FairShareEasy(FairShareOrder, Easy):
    """`Easy` with fair share between the projects."""


class FairShareShortestJobFirst(FairShareOrder, ShortestJobFirst):
    """`ShortestJobFirst` within each project, and fair share between them."""


class LeastAttainedService(Baseline):
    """Preemptive feedback levels by attained device time (Tiresias, NSDI 2019).

    It ignores projects, and has no minimum run time and no limit on preemptions.
    """

    def __init__(self, jobs: Sequence[JobSpec], nodes: int) -> None:
        super().__init__(jobs, nodes)
        self._demotions_ms: dict[int, list[int]] = {}

    def sort_value(self, number: int) -> float:
        """Return the level of a queued job."""
        attained_ms = self.results[number].held_ms * devices_of(self.jobs[number])
        return bisect.bisect_right(_LEVELS_MS, attained_ms)

    def start(self, number: int, nodes: Sequence[int]) -> None:
        """Also schedule again whenever the job drops a level."""
        super().start(number, nodes)
        since_ms, size = self.now_ms - self.results[number].held_ms, devices_of(self.jobs[number])
        self._demotions_ms[number] = [since_ms + math.ceil(limit / size) for limit in _LEVELS_MS]
        for at_ms in self._demotions_ms[number]:
            if self.now_ms < at_ms < self.runs[number].end_ms:
                self.wake_at(at_ms, number)

    def schedule(self) -> None:
        """Start jobs, if necessary in place of jobs on lower levels."""
        blocked: set[int] = set()
        while (number := next(self.waiting(blocked), None)) is not None:
            if nodes := self.fit(number, self.free) or self._preempt(number):
                self.start(number, nodes)
            else:
                blocked.add(devices_of(self.jobs[number]))

    def _preempt(self, number: int) -> list[int]:
        level, free = int(self.sort_value(number)), list(self.free)
        if level == len(_LEVELS_MS):
            return []
        demotions = self._demotions_ms
        lower = [other for other in self.runs if demotions[other][level] <= self.now_ms]
        lower.sort(key=lambda other: (bisect.bisect_right(demotions[other], self.now_ms), other))
        released, nodes = [], list[int]()
        while lower and not nodes:
            released.append(other := lower.pop())
            self.add_devices(free, other, self.runs[other].nodes, 1)
            nodes = self.fit(number, free)
        needed = self.jobs[number].resources.devices
        for other in released:
            if any(node in nodes and self.free[node] < needed for node in self.runs[other].nodes):
                self.stop(other)
                self.enqueue(other)
        return nodes


BASELINES: Mapping[str, Callable[[Sequence[JobSpec], int], Baseline]] = {
    "easy": Easy,
    "easy_fair_share": FairShareEasy,
    "fewest_gpus": FewestGpus,
    "sjf": FairShareShortestJobFirst,
    "sjf_no_shares": ShortestJobFirst,
    "las": LeastAttainedService,
}
