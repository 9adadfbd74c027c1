"""Liveness invariants, checked once after the faults have healed and the cluster has settled.

- L1: every task that can run has run.
- L2: every assignment has ended or was reassigned.
- L3: the federation, the regions and the nodes agree on the state of each run.
- L4: nothing is retried without limit.
- L5: the circuit breakers are closed.

Work that depends on a permanently failed component may still wait. Examples are a `stay` run on a
node without power, the cancellation or replacement of such a run, a task whose checkpoint or input
is in a failed region, and one whose budget or nodes such a run has reserved.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from federation.domain.billing.ledger import RESERVATION, RunTimeReservation
from federation.domain.task_state.lifecycle import is_fetching_checkpoint
from intertie.base.values import changed
from intertie.model.dependencies import input_tasks
from intertie.model.disconnect import disconnect_policy, waits_for_destination
from intertie.model.lending import Lending
from intertie.model.pool import NodeCapability, ResourceRequest
from intertie.model.project import Project
from intertie.model.result_runs import result_runs
from intertie.model.spec import IfUnavailable, TaskSpec
from intertie.model.states import OnDisconnect, RegionState, RunState, TaskState
from intertie.model.task import Task
from intertie.model.token import Epoch, Token
from intertie.model.validate import resource_requests
from intertie.model.validate.limits import MAX_GANG
from intertie.model.variants import required_variant
from intertie.rules.residency.paths import check_path_bounds
from regional.domain.runs.gangs import gang_state
from regional.domain.runs.run import RegionRank, key_of
from tests.simulator.checkers.base import Checker
from tests.simulator.checkers.data.places import may_have
from tests.simulator.engine.history import (
    BreakerEvent,
    ClusterHealed,
    Committed,
    NodeJoined,
    ProcessEvent,
    StoreRestored,
    TasksListed,
)

MAX_RETRIES = 20
"""Maximum number of epochs that a task may use after the faults have healed."""
PAUSE_MS = 5_000
"""A process pause opens its circuit breaker for two heartbeats, so a breaker that opened this
recently is not a violation.
"""
_WAITING_STATES = frozenset({TaskState.PENDING, TaskState.HELD})


class LivenessChecker(Checker):
    """Tracks the state of all components and checks it at the end of the history."""

    invariants = ("L1", "L2", "L3", "L4", "L5")

    def __init__(self, federation: str) -> None:
        super().__init__()
        self._federation = federation
        self._tasks: dict[str, Task] = {}
        self._specs: dict[str, TaskSpec] = {}
        self._runs: dict[tuple[str, str], RegionRank] = {}
        self._reservations: dict[str, RunTimeReservation] = {}
        self._regions: dict[str, RegionState] = {}
        self._policies: dict[str, Lending] = {}
        self._homes: dict[str, str] = {}
        self._nodes: dict[str, NodeJoined] = {}
        self._unschedulable: set[tuple[str, str]] = set()
        self._running: dict[tuple[str, str, Token], str] = {}
        self._healed: ClusterHealed | None = None
        self._listed: Sequence[Task] = ()
        self._retries: Counter[str] = Counter()
        self._breaker_opened_ms: dict[str, int] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Committed: self._on_commit,
            StoreRestored: lambda entry: self._on_commit(entry.as_commit),
            NodeJoined: self._on_node_joined,
            ProcessEvent: self._on_process,
            ClusterHealed: self._on_healed,
            BreakerEvent: self._on_breaker,
            TasksListed: self._on_listing,
        }

    # --- State tracking --------------------------------------------------------------------------

    def _on_node_joined(self, entry: NodeJoined) -> None:
        self._nodes[entry.node] = entry

    def _on_healed(self, entry: ClusterHealed) -> None:
        self._healed = entry

    def _on_listing(self, entry: TasksListed) -> None:
        self._listed = entry.tasks

    def _on_breaker(self, entry: BreakerEvent) -> None:
        if entry.is_open:
            self._breaker_opened_ms.setdefault(entry.host, entry.at_ms)
        else:
            self._breaker_opened_ms.pop(entry.host, None)

    def _on_process(self, entry: ProcessEvent) -> None:
        process_key = (entry.node, entry.task, entry.token)
        if entry.kind == "start":
            self._running[process_key] = entry.region
        elif entry.kind == "end":
            self._running.pop(process_key, None)

    def _on_commit(self, entry: Committed) -> None:
        for kind, key, value in entry.rows:
            if entry.store != self._federation:
                self._update_region_row(entry.store, kind, key, value)
            elif kind == "task":
                self._update_task(key, value)
            elif isinstance(value, TaskSpec):
                self._specs[key] = value
            elif isinstance(value, Project):
                self._homes[key] = value.home
            elif kind == RESERVATION:
                self._reservations.pop(key, None)
                if isinstance(value, RunTimeReservation):
                    self._reservations[key] = value
            elif kind == "region":
                self._regions[key] = getattr(value, "state", RegionState.ACTIVE)

    def _update_task(self, key: str, value: object) -> None:
        before = self._tasks.pop(key, None)
        if isinstance(value, Task):
            self._tasks[key] = value
            if self._healed is not None and before is not None and before.epoch < value.epoch:
                self._retries[key] += 1

    def _update_region_row(self, region: str, kind: str, key: str, value: object) -> None:
        if kind in ("removed", "quarantined"):
            (self._unschedulable.discard if value is None else self._unschedulable.add)((kind, key))
        elif isinstance(value, Lending):
            self._policies[region] = value
        elif kind == "run" and region not in self._nodes:
            self._runs.pop((region, key), None)
            if isinstance(value, RegionRank):
                self._runs[region, key] = value

    # --- Final checks ----------------------------------------------------------------------------

    def finish(self, at_ms: int) -> None:
        """Check L1 to L5, if the faults have healed."""
        if self._healed is None:
            return
        for task in self._tasks.values():
            self._check_task(at_ms, task, self._healed)
        for (region, _), run in self._runs.items():
            if region in self._healed.regions and not self._waits_for_failed_node(
                region, run, self._healed
            ):
                self._check_agreement(at_ms, region, run)
        for (node, name, token), region in self._running.items():
            if node in self._healed.nodes and not self._is_known_to_region(
                region, node, name, token
            ):
                self.fail("L3", at_ms, f"{name}@{token} runs on {node} but is unknown to {region}")
        for id_, retries in self._retries.items():
            if retries > MAX_RETRIES:
                self.fail("L4", at_ms, f"{id_} was retried {retries} times after the faults healed")
        for host in self._breaker_opened_ms.keys() & {self._federation, *self._healed.regions}:
            if at_ms - self._breaker_opened_ms[host] > PAUSE_MS:
                self.fail("L5", at_ms, f"the circuit breaker of {host} is still open")

    def _check_task(self, at_ms: int, task: Task, healed: ClusterHealed) -> None:
        if self._waits_for_others(task) or self._waits_for_checkpoint(task, healed):
            return
        if task.members is not None:
            self.fail("L1", at_ms, f"the array {task.id} is {task.state} without a live member")
        elif task.state is TaskState.PENDING:
            candidates = [r for r in sorted(healed.regions) if self._could_run(task, r, healed)]
            may_wait = self._waits_for_money(task, healed) or self._waits_for_input(task, healed)
            # The runs that wait for such nodes can fill the region's queue.
            if candidates and not (may_wait or self._needs_nodes_of_stuck_gang(task, healed)):
                self.fail(
                    "L1", at_ms, f"{task.id} is pending, but could run in {', '.join(candidates)}"
                )
            return
        run = task.run
        if task.state in _WAITING_STATES or run is None:
            return
        nodes = {*(run.nodes or (run.node,))} - {""}
        is_reachable = task.region in healed.regions and nodes <= healed.nodes
        if not is_reachable and self._has_no_destination(task, healed):
            return
        # A run that its region has queued again still names the node of its last placement.
        is_unplaced = not nodes or run.state is RunState.QUEUED
        if is_unplaced and self._needs_nodes_of_stuck_gang(task, healed):
            return
        spec = self._spec(task)
        needs_fence = run.at_home and spec.tolerance.on_disconnect is not OnDisconnect.MOVE
        if needs_fence and task.region not in healed.regions:
            return
        is_move = disconnect_policy(spec, run.default_on_disconnect) is OnDisconnect.MOVE
        if is_reachable or (is_move and task.state is not TaskState.CANCELLING):
            text = f"{task.id} is {task.state} at {task.region} ({run.state} on {run.node or '-'})"
            self.fail("L2", at_ms, text)

    def _needs_nodes_of_stuck_gang(self, task: Task, healed: ClusterHealed) -> bool:
        """Return whether a task fits only where a `stay` gang waits for a rank on a failed node."""
        held = {
            rank.node
            for (region, _), run in self._runs.items()
            if run.is_live and not run.is_move and run.node not in {"", *healed.nodes}
            for rank in self._ranks(region, run.task, run.token.epoch)
            if rank.is_live and rank.node in healed.nodes
        }
        others = changed(healed, nodes=healed.nodes - held)
        return bool(held) and not any(self._could_run(task, r, others) for r in healed.regions)

    def _has_no_destination(self, task: Task, healed: ClusterHealed) -> bool:
        """Return whether a task rightly waits for the node or region that has its last save."""
        spec = self._spec(task)
        if task.run is None or not waits_for_destination(spec):
            return False
        attempts = task.attempts + max(0, task.run.placements - 1)
        if attempts >= spec.tolerance.max_attempts:
            return True
        pending = changed(task, state=TaskState.PENDING)
        if self._waits_for_checkpoint(pending, healed):
            return True
        return not any(self._could_run(task, region, healed) for region in healed.regions)

    def _waits_for_others(self, task: Task) -> bool:
        """Return whether a task waits for live tasks, which are checked themselves."""
        if task.waits_for:
            return all(id_ in self._tasks for id_ in task.waits_for)
        group = task.group or task.id
        members = [other for other in self._tasks.values() if other.group == group]
        if task.members is not None:
            return bool(members)
        limit = self._spec(task).max_parallel if task.state is TaskState.PENDING else 0
        return 0 < limit < sum(other.state is not TaskState.HELD for other in members)

    def _waits_for_money(self, task: Task, healed: ClusterHealed) -> bool:
        """Return whether a run on a failed node or region has reserved from the task's budget."""
        for reservation in self._reservations.values():
            if reservation.account != (task.group or task.id):
                continue
            name = f"projects/{task.project}/tasks/{reservation.task}"
            ranks = self._ranks(reservation.region, name, reservation.epoch)
            nodes = {rank.node for rank in ranks if rank.node}
            if reservation.region not in healed.regions or not nodes <= healed.nodes:
                return True
        return False

    def _waits_for_input(self, task: Task, healed: ClusterHealed) -> bool:
        """Return whether a task reads outputs of which no healthy region has a copy."""
        names = set(input_tasks(self._spec(task)))
        producers = (each for each in self._listed if names & {each.id, each.group})
        runs = (run for producer in producers for run in result_runs(producer))
        return any(healed.regions.isdisjoint((run.stored_at, *run.copied_to)) for run in runs)

    def _waits_for_checkpoint(self, task: Task, healed: ClusterHealed) -> bool:
        """Return whether a task that may not restart needs a checkpoint from a failed region."""
        origin, settings = task.checkpoint_origin, self._spec(task).checkpoint
        if origin is None or not (task.state is TaskState.PENDING or is_fetching_checkpoint(task)):
            return False
        if settings is not None and settings.if_unavailable is IfUnavailable.RESTART:
            return False
        is_member = self._regions.get(origin.region) not in (RegionState.LEFT, RegionState.REMOVED)
        return origin.region not in healed.regions or not is_member

    def _spec(self, task: Task) -> TaskSpec:
        return task.spec if task.spec is not None else self._specs[task.spec_ref]

    def _could_run(self, task: Task, region: str, healed: ClusterHealed) -> bool:
        spec = self._spec(task)
        if self._regions.get(region) is not RegionState.ACTIVE or region in task.excluded:
            return False
        if spec.estimate is not None and 0 < spec.tolerance.deadline < spec.estimate.duration:
            return False  # It waits for its deadline, which a clock that was set back postpones.
        policy = self._policies.get(region, Lending())
        is_home = self._homes.get(task.project) == region and task.project in policy.home_projects
        if spec.workspace is not None and policy.reclaims_for_home and not is_home:
            return False  # A workspace does not borrow machines that can be taken back.
        if region in healed.borrowed and (spec.workspace or spec.payload):
            return False  # These stay in the task's own federation.
        if not may_have(spec, region):
            return False
        excluded = {n for run in task.runs if run.region == region for n in run.excluded}
        residency = spec.residency
        eligible = []
        for node in healed.nodes - excluded - {node for _, node in self._unschedulable}:
            joined = self._nodes[node]
            if joined.region != region:
                continue
            is_allowed = check_path_bounds(
                joined.site, residency.within, residency.not_within
            ).allowed
            if is_allowed:
                eligible.append(joined.capability)
        required = required_variant(changed(task, spec=spec))
        return any(
            _fits(request, eligible)
            for variant, request in enumerate(resource_requests(spec))
            if required in (None, variant)
        )

    def _waits_for_failed_node(self, region: str, run: RegionRank, healed: ClusterHealed) -> bool:
        """Return whether a rank of the run is waiting to stop on a permanently failed node."""
        ranks = self._ranks(region, run.task, run.token.epoch)
        return any(rank.stop and rank.node not in {"", *healed.nodes} for rank in ranks)

    def _check_agreement(self, at_ms: int, region: str, run: RegionRank) -> None:
        """Check that the federation and the region agree on a guest run."""
        if run.native or self._regions.get(region) is RegionState.LEFT:
            return
        task = self._tasks.get(run.task.rpartition("/")[2])
        federation_run = task.run_at(region) if task is not None else None
        if federation_run is None or federation_run.token.epoch != run.token.epoch:
            self.fail("L3", at_ms, f"{region} has {run.key}, which the federation abandoned")
        elif federation_run.state is not self._state(region, run):
            text = f"{run.key} is {run.state} at {region}, {federation_run.state} at the federation"
            self.fail("L3", at_ms, text)

    def _state(self, region: str, run: RegionRank) -> RunState:
        """Return the combined state of all ranks of the run."""
        return gang_state(self._ranks(region, run.task, run.token.epoch))

    def _ranks(self, region: str, task: str, epoch: Epoch) -> list[RegionRank]:
        keys = (key_of(task, epoch, rank) for rank in range(MAX_GANG))
        return [self._runs[region, key] for key in keys if (region, key) in self._runs]

    def _is_known_to_region(self, region: str, node: str, name: str, token: Token) -> bool:
        is_region_down = self._healed is not None and region not in self._healed.regions
        ranks = self._ranks(region, name, token.epoch)
        return is_region_down or any(run.token == token and run.node == node for run in ranks)


def _fits(request: ResourceRequest, nodes: Sequence[NodeCapability]) -> bool:
    """Return whether there is a node for each rank. A gang does not mix vendors."""
    large = [node for node in nodes if request.cpu <= node.cpu and request.memory <= node.memory]
    if not request.devices:
        return len(large) >= request.nodes
    if "cuda_major>=13" in request.requires:
        large = [node for node in large if node.software.get("cuda", "").startswith("13.")]
    counts = Counter(n.devices[0].vendor for n in large if request.devices <= len(n.devices))
    return any(counts[vendor] >= request.nodes for vendor in request.device_vendors or counts)
