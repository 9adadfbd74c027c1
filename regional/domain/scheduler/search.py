"""Find the nodes on which a blocked job fits once some running jobs have ended.

Reservations and preemption use the same search. It releases running jobs in a given order until
the job fits, and then takes back those that need not end, as the Kubernetes scheduler does.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice

from intertie.base.values import Value
from intertie.model.pool import ResourceRequest
from regional.domain.jobs.job import Job, RunningJob
from regional.domain.placement.resources import Claim, NodeResources
from regional.domain.scheduler.interface import ClusterState
from regional.domain.scheduler.preemption import Candidate
from regional.domain.scheduler.reservations import Reservations

_LOOKAHEAD = 64
"""How many more candidates a search for victims tries, in case another node loses less work."""


class FoundPlacement(Value, frozen=True):
    """One node for each rank, and the jobs that must end first."""

    nodes: tuple[str, ...]
    runs: tuple[RunningJob, ...]


class _Option(Value, frozen=True):
    """A node as it is once `runs` have left it. `tier` is the highest tier among them."""

    node: NodeResources
    runs: tuple[RunningJob, ...] = ()
    tier: int = -1


@dataclass(slots=True)
class _Draining:
    """A node on which the job does not fit yet. The `missing_` counts are lower bounds."""

    node: NodeResources
    missing_cpu: int
    missing_devices: int
    released: list[tuple[RunningJob, Claim]] = field(default_factory=list)


@dataclass(slots=True, eq=False)
class Search:
    """One search for one job.

    Attributes:
        candidates: Returns the jobs that may be released, best first.
        cost: For preemption, the work that stopping a job loses. Preemption may share a node with
            earlier preemptions. Without a cost, the first nodes found win, and none is shared.
        examined: How many candidates the search has read.
    """

    state: ClusterState
    reservations: Reservations
    job: Job
    request: ResourceRequest
    candidates: Callable[[], Iterator[Candidate]]
    cost: Callable[[RunningJob], float] | None = None
    examined: int = 0
    _seen: set[str] = field(default_factory=set)
    _draining: dict[str, _Draining | None] = field(default_factory=dict)
    _excluded: set[str] = field(init=False)

    def __post_init__(self) -> None:
        self._excluded = self.reservations.excluded(self.job)

    def run(self) -> FoundPlacement | None:
        """Return the nodes and the blockers, or None if releasing all candidates is not enough."""
        options, candidates = list(self._free_nodes()), self.candidates()
        wanted, tried = self.request.nodes, 0
        while True:
            while len(options) < wanted and (candidate := next(candidates, None)) is not None:
                options += self._release(*candidate)
            if len(options) < self.request.nodes or len(options) == tried:
                return None
            if self.cost is not None:
                self._put_cheapest_first(options, candidates, self.cost)
            if (found := self._choose(options)) is not None:
                return self._free_quota(found)
            # A gang needs its nodes in one domain. Growing in steps keeps the cost linear.
            tried, wanted = len(options), len(options) + 1 + len(options) // 4

    def _free_nodes(self) -> Iterator[_Option]:
        """Yield the nodes that take a rank without any further release."""
        job = self.job
        request = self.request
        nodes = self.state.nodes
        excluded = {*self._excluded, *self.reservations.by_node}
        free = nodes.fitting_nodes(request, job.project, excluded=excluded)
        found = list(free if request.nodes > 1 else islice(free, 1))
        for node_id in self.reservations.by_node:
            node = self._base(node_id)
            if node is not None and nodes.has_space(node, request, job.project):
                found.append(node)
        for node in found:
            self._draining[node.id] = None
            yield _Option(node)

    def _base(self, node_id: str) -> NodeResources | None:
        """Return what the search may count on at a node, or None if it may not use the node."""
        if node_id in self._excluded:
            return None
        if (held := self.reservations.by_node.get(node_id)) is None:
            return self.state.nodes.nodes.get(node_id)
        is_shared = self.cost is not None and all(each.is_preempting for each in held)
        return self.reservations.shadow(node_id) if is_shared else None

    def _release(self, tier: int, run: RunningJob) -> Iterator[_Option]:
        """Release a job, and yield each node that then takes a rank for the first time."""
        self.examined += 1
        if run.job.key in self._seen:
            return
        self._seen.add(run.job.key)
        for node_id, claim in run.ranks:
            if node_id not in self._draining:
                self._draining[node_id] = self._start_draining(node_id)
            draining, held = self._draining[node_id], self.reservations.by_node.get(node_id)
            if draining is None or (held and run.job.key in self.reservations.leaving(held)):
                continue
            if self._is_useless(draining.node, claim):
                continue
            draining.released.append((run, claim))
            draining.missing_cpu -= claim.request.cpu
            draining.missing_devices -= claim.request.devices
            if draining.missing_cpu > 0 or draining.missing_devices > 0:
                continue
            if (option := self._fewest_releases(draining, tier)) is not None:
                self._draining[node_id] = None
                yield option

    def _is_useless(self, node: NodeResources, claim: Claim) -> bool:
        """Return whether a node would keep all that a rank frees for the devices that it frees."""
        if not claim.devices or node.disk < self.request.disk or node.slots <= 0:
            return False
        if not self.state.nodes.must_leave_kept(self.request):
            return False
        after = node.minus(claim)
        frees_cpu = after.cpu - after.kept_cpu > node.cpu - node.kept_cpu
        frees_memory = after.memory - after.kept_memory > node.memory - node.kept_memory
        return not (frees_cpu or frees_memory)

    def _start_draining(self, node_id: str) -> _Draining | None:
        node = self._base(node_id)
        request = self.request
        capacity = self.state.capacity
        if node is None or not self.state.nodes.has_space(capacity.nodes[node_id], request):
            return None
        free = sum(len(devices.whole) + len(devices.shared) for devices in node.devices.values())
        return _Draining(node, request.cpu - node.cpu, request.devices - free)

    def _fewest_releases(self, draining: _Draining, tier: int) -> _Option | None:
        nodes = self.state.nodes
        project = self.job.project
        released = draining.released
        node = draining.node.minus(*(claim for _, claim in released))
        if not nodes.has_space(node, self.request, project):
            return None
        needed, surplus = [released[-1][0]], -draining.missing_devices
        for run, claim in reversed(released[:-1]):
            kept = node.plus(claim) if claim.request.devices <= surplus else None
            if kept is not None and nodes.has_space(kept, self.request, project):
                node, surplus = kept, surplus - claim.request.devices
            else:
                needed.append(run)
        return _Option(node, tuple(needed), tier)

    def _put_cheapest_first(
        self,
        options: list[_Option],
        candidates: Iterator[Candidate],
        cost: Callable[[RunningJob], float],
    ) -> None:
        if any(option.runs for option in options) and self.request.devices != 1:
            for candidate in islice(candidates, _LOOKAHEAD):
                options += self._release(*candidate)
        options.sort(key=lambda option: (option.tier, sum(map(cost, option.runs))))

    def _choose(self, options: Sequence[_Option]) -> FoundPlacement | None:
        """Take the first options if they suit the gang, or else let the placer choose."""
        nodes, request = self.state.nodes, self.request
        if request.nodes == 1:
            return FoundPlacement((options[0].node.id,), options[0].runs)
        for count in sorted({request.nodes, len(options)}):
            by_id = {option.node.id: option for option in options[:count]}
            with nodes.what_if():
                for node_id, option in by_id.items():
                    nodes.put(node_id, option.node)
                ranks = nodes.find(request, self.job.project, only=by_id)
            if ranks:
                runs = {run.job.key: run for rank in ranks for run in by_id[rank.node].runs}
                return FoundPlacement(tuple(rank.node for rank in ranks), tuple(runs.values()))
        return None

    def _free_quota(self, found: FoundPlacement) -> FoundPlacement | None:
        """Release more guests until the job also fits in the lent quantity."""
        job, reservations = self.job, self.reservations
        if reservations.quota is None or not job.is_guest:
            return found
        runs = {run.job.key: run for run in found.runs}
        stopping = reservations.leaving(each for each in reservations.all if each.is_preempting)
        quota = reservations.quota_after((stopping | runs).values(), reservations.all)
        candidates = self.candidates()
        while not quota.units(job.project, job.resources, 1):
            self.examined += 1
            if (candidate := next(candidates, None)) is None:
                return None
            other = candidate[1].job
            helps = other.project == job.project or not quota.has_left(job.resources)
            if helps and other.is_guest and other.key not in runs and other.key not in stopping:
                runs[other.key] = candidate[1]
                quota = quota.charge(other.project, other.resources, -1)
        # A job that only waits for quota keeps no node idle.
        nodes = found.nodes if found.runs or self.cost is not None else ()
        return FoundPlacement(nodes, tuple((runs or stopping).values()))
