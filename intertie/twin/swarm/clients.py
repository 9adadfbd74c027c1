"""Simulated users and operators, who retry each request until they get a response.

Retries reuse the request ID, as the SDK does. A request must therefore take effect only once, even
if responses are lost.
"""

from functools import partial
from itertools import count

from federation.domain.core import LIVE, REQUESTS
from federation.domain.events import CancelTask, CreateTask
from federation.domain.regions.drains import CreateDrain
from federation.domain.regions.states import ChangeRegion
from federation.domain.tasks.fence import FenceRun as FenceTask
from federation.domain.tasks.retries import RetryTask
from intertie.errors import InfrastructureError
from intertie.model.lending import Quantity
from intertie.model.names import TaskName, shard_of, task_id
from intertie.model.states import RegionState
from intertie.model.task import Task
from intertie.runtime.effects import Replayed
from intertie.twin.engine.history import Promised
from intertie.twin.engine.host import Answered, Make, Named
from intertie.twin.services.federation import FEDERATION
from intertie.twin.swarm.cluster import Cluster
from intertie.twin.swarm.plan import Ask, number_of
from regional.domain.core import REQUESTS as REGION_REQUESTS
from regional.domain.events import (
    CreateNative,
    CreateReclaim,
    EvictRun,
    FenceRun,
    QuarantineNode,
    RemoveNode,
)

PROJECT = "vision"
PATIENCE_MS = 4_000
AGAIN_MS = 1_500
MIB = 1 << 20


class Clients:
    """Sends the requests of a plan at their scheduled times."""

    def __init__(self, cluster: Cluster) -> None:
        self.tasks: list[str] = []
        """IDs of the acknowledged tasks."""
        self.unanswered = 0
        """Number of requests to the federation that are still being retried."""
        self._cluster = cluster
        self._natives = 0
        for number, ask in enumerate(cluster.plan.asks):
            cluster.loop.after(ask.at_ms, self.ask, number, ask)

    def ask(self, number: int, ask: Ask) -> None:
        """Send a request. `number` must be unique within the simulation."""
        name = f"ask{number}"
        match ask.kind:
            case "submit":
                self._submit(number, ask)
            case "cancel" | "retry" if self.tasks:
                kind = CancelTask if ask.kind == "cancel" else RetryTask
                self._of_task(kind, name, self.tasks[ask.n % len(self.tasks)])
            case "end":
                self._end(number, ask)
            case "native":
                self._native(number, ask)
            case "evict" if self.tasks:
                task = str(TaskName(PROJECT, self.tasks[ask.n % len(self.tasks)]))
                self._operator(ask.region, name, lambda t: _evict(t, task, name))
            case "reclaim":
                self._operator(ask.region, name, lambda t: _reclaim(t, name, ask))
            case "quarantine":
                self._operator(ask.region, name, lambda t: _suspect(t, name, ask))
            case "remove":
                self._remove(name, ask)
            case "fence":
                self._fence(name, ask.region)
            case "drain":
                self._try(FEDERATION, lambda t: _drain(t, name, ask), _done, None)
            case "cordon":
                self._cordon(ask)

    # --- Users ---

    def _submit(self, number: int, ask: Ask) -> None:
        assert ask.spec is not None, "a submission has a spec"
        request_id = f"00000000-0000-4000-8000-{number:012x}"
        shard = shard_of(PROJECT, request_id)
        tries = [0]

        def make(correlation_id: int) -> CreateTask:
            assert ask.spec is not None, "a submission has a spec"
            tries[0] += 1
            count = max(1, ask.spec.array)
            low = tries[0] << 32 | number << 8
            ids = tuple(
                task_id(shard, f"01890000-{number:04x}-7000-8000-{low + i:012x}")
                for i in range(count)
            )
            return CreateTask(
                correlation_id=correlation_id,
                project=PROJECT,
                ids=ids,
                spec=ask.spec,
                spec_sha256=f"{number:064x}",
                principal="p",
                actor="p",
                request_id=request_id,
                request_digest=f"digest{number}",
            )

        def answered(answer: object) -> None:
            name = _name_of(answer)
            if name:
                recorder = self._cluster.recorder
                recorder.add(Promised(recorder.now_ms, name, request_id))
                self.tasks.append(name.rpartition("/")[2])

        named = (REQUESTS, f"{PROJECT}/{request_id}", f"digest{number}")
        self._try(FEDERATION, make, answered, named)

    def _end(self, number: int, ask: Ask) -> None:
        """Cancel a long-running task, as soon as its submission has been acknowledged."""
        made = next((id_ for id_ in self.tasks if number_of(id_) == ask.n), "")
        if made:
            self._of_task(CancelTask, f"ask{number}", made)
        else:
            self._cluster.loop.after(AGAIN_MS, self.ask, number, ask)

    def _of_task(self, kind: type[CancelTask] | type[RetryTask], name: str, id_: str) -> None:
        def make(correlation_id: int) -> object:
            return kind(
                correlation_id=correlation_id,
                id=id_,
                project=PROJECT,
                reason="requested",
                actor="p",
                request_id=name,
                request_digest=name,
            )

        self._try(FEDERATION, make, _done, (REQUESTS, f"{PROJECT}/{name}", name))

    # --- Operators ---

    def _native(self, number: int, ask: Ask) -> None:
        task = f"projects/{ask.region}/tasks/00-01890000-{number:04x}-7000-9000-{number:012x}"
        assert ask.spec is not None, "a native task has a spec"
        spec, name = ask.spec, f"ask{number}"

        def make(correlation_id: int) -> CreateNative:
            return CreateNative(
                correlation_id=correlation_id,
                task=task,
                spec=spec,
                principal="p",
                request_id=name,
                request_digest=name,
            )

        self._operator(ask.region, name, make)

    def _operator(self, region: str, name: str, make: Make) -> None:
        self._try(region, make, _done, (REGION_REQUESTS, name, name))

    def _remove(self, name: str, ask: Ask) -> None:
        """Remove a node, but only if it has no power. Operators never attest something false."""
        machine = self._cluster.machines[ask.node]
        if not machine.is_off:
            return
        make = lambda t: RemoveNode(  # noqa: E731 - as the others
            correlation_id=t, node=ask.node, reason="no power", request_id=name, request_digest=name
        )
        self._operator(machine.region, name, make)

    def _fence(self, name: str, region: str) -> None:
        """Force-fence a region's runs if all its nodes are off. No retries: power may return."""
        cluster = self._cluster
        if not all(m.is_off for m in cluster.machines.values() if m.region == region):
            return
        host, fence = (region, _fence_run) if cluster.hosts[region].is_up else (FEDERATION, _fence)
        unordered = [f for f in cluster.plan.faults if f.kind in ("drop", "reorder")]
        links = [{region, replica} for replica in cluster.plan.federations]
        if host == FEDERATION and any({f.target, f.other} in links for f in unordered):
            return  # Fencing needs ordered streams: no lease grant may overtake the fence message.
        for task in cluster.hosts[FEDERATION].disk.rows.get(LIVE, {}).values():
            if isinstance(task, Task) and task.region == region:
                cluster.ask(host, 0, partial(fence, task, f"{name}/{task.id}"), _done, None)

    def _cordon(self, ask: Ask) -> None:
        def change(to: RegionState) -> Make:
            return lambda t: ChangeRegion(
                correlation_id=t, region=ask.region, to=to, reason="requested", actor="op"
            )

        self._try(FEDERATION, change(RegionState.CORDONED), _done, None)
        self._cluster.loop.after(
            ask.ms, self._try, FEDERATION, change(RegionState.ACTIVE), _done, None
        )

    # --- Retries ---

    def _try(self, host: str, make: Make, answered: Answered, named: Named) -> None:
        """Send a request until it gets a response. Transient server errors are retried."""
        state = {"done": False}
        cluster, loop = self._cluster, self._cluster.loop
        tries = count()
        self.unanswered += host == FEDERATION

        def heard(answer: object) -> None:
            if state["done"]:
                return
            if isinstance(answer, InfrastructureError):
                return
            state["done"] = True
            self.unanswered -= host == FEDERATION
            answered(answer)

        def attempt() -> None:
            if state["done"]:
                return
            is_asked = cluster.ask(host, next(tries), make, heard, named)
            loop.after(PATIENCE_MS if is_asked else AGAIN_MS, attempt)

        loop.after(1, attempt)


def _done(answer: object) -> None:
    del answer


def _name_of(answer: object) -> str:
    if isinstance(answer, Task):
        return str(answer.name)
    if isinstance(answer, Replayed):
        return answer.result
    return ""


def _evict(correlation_id: int, task: str, name: str) -> EvictRun:
    return EvictRun(
        correlation_id=correlation_id,
        task=task,
        reason="requested",
        request_id=name,
        request_digest=name,
    )


def _fence(task: Task, name: str, correlation_id: int) -> FenceTask:
    return FenceTask(
        correlation_id=correlation_id,
        id=task.id,
        project=PROJECT,
        reason="no power",
        actor="op",
        request_id=name,
        request_digest=name,
        etag=str(task.version),
    )


def _fence_run(task: Task, name: str, correlation_id: int) -> FenceRun:
    return FenceRun(
        correlation_id=correlation_id,
        task=str(task.name),
        reason="no power",
        actor="op",
        request_id=name,
        request_digest=name,
    )


def _suspect(correlation_id: int, name: str, ask: Ask) -> QuarantineNode:
    return QuarantineNode(
        correlation_id=correlation_id,
        node=ask.node,
        reason="requested",
        actor="op",
        request_id=name,
        request_digest=name,
    )


def _reclaim(correlation_id: int, name: str, ask: Ask) -> CreateReclaim:
    return CreateReclaim(
        correlation_id=correlation_id,
        name=f"reclaims/{name}",
        quantity=Quantity(cpu=(1_000, 2_000, 4_000)[ask.n % 3], memory=256 * MIB),
        deadline_ms=ask.ms,
        for_ms=2 * ask.ms,
        reason="requested",
        request_id=name,
        request_digest=name,
    )


def _drain(correlation_id: int, name: str, ask: Ask) -> CreateDrain:
    return CreateDrain(
        correlation_id=correlation_id,
        region=ask.region,
        id=name,
        reason="requested",
        actor="op",
        wait_ms=ask.ms,
    )
