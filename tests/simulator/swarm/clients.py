"""Simulated users and operators, who retry each request until they get a response.

Retries reuse the request ID, as the SDK does. A request must therefore take effect only once, even
if responses are lost.
"""

from collections.abc import Callable
from itertools import count

from federation.domain.events import (
    CancelTask,
    ChangeRegion,
    CreateDrain,
    CreateTask,
    PublishTariff,
    RetryTask,
    SetProject,
    SetProjectHome,
    UpdateTask,
)
from federation.domain.events import FenceRun as FenceTask
from federation.domain.membership.registry import RegionRecord
from federation.domain.rows import DONE, LIVE, PROJECT, REGION, REQUESTS
from intertie.base.values import changed
from intertie.billing.pricing.prices import SignedPrices
from intertie.errors import InfrastructureError, IntertieError, Reason
from intertie.model.arrays import new_array_id
from intertie.model.dependencies import task_uri, upstreams_of
from intertie.model.gateway import PAYLOAD_COPIES
from intertie.model.grid import GridData, GridPoint
from intertie.model.lending import Lending, Quantity
from intertie.model.money import Money
from intertie.model.names import TaskName, shard_of, task_id
from intertie.model.partners import Partner
from intertie.model.reservations import NodeReservation
from intertie.model.retry import RetryLimits
from intertie.model.spec import Budget, DataItem, Placement, Resources, TaskSpec
from intertie.model.states import FailureClass, RegionState, TaskState
from intertie.model.task import Task, WorkspaceChanges
from intertie.model.units import DAY_MS
from intertie.rules.residency import Policy
from intertie.rules.residency.paths import check_path_bounds
from regional.domain.events import (
    AddPartner,
    CreateNative,
    CreateReclaim,
    CreateReservation,
    DeleteReservation,
    EvictRun,
    FenceRun,
    LeavePartner,
    QuarantineNode,
    RemoveNode,
    RemovePartner,
    SetLending,
)
from regional.domain.rows import REQUESTS as REGION_REQUESTS
from serverlib.runtime.effects import Replayed
from tests.simulator.checkers.pool.reservations import ANNOUNCED_MS
from tests.simulator.engine.clock import UTC_MS
from tests.simulator.engine.history import TaskAcknowledged
from tests.simulator.engine.host import EventFactory, IdempotencyKey, OnResponse
from tests.simulator.services.federation import FEDERATION, read_task
from tests.simulator.services.files import payload_item
from tests.simulator.swarm.cluster import Cluster, tariff
from tests.simulator.swarm.plan import PARTNER, ClientRequest, request_number

TIMEOUT_MS = 4_000
RETRY_MS = 1_500
MIB = 1 << 20


class Clients:
    """Sends the requests of a plan at their scheduled times."""

    def __init__(self, cluster: Cluster) -> None:
        self.tasks: list[str] = []
        """IDs of the acknowledged tasks."""
        self.pending = 0
        """Number of requests to the federation that are still being retried."""
        self._cluster = cluster
        self._project_changes: dict[str, list[ClientRequest]] = {}
        self._home_projects: dict[str, set[str]] = {}
        self._submissions: dict[str, ClientRequest] = {}
        """The request that created each acknowledged task."""
        for number, request in enumerate(cluster.plan.requests):
            cluster.loop.after(request.at_ms, self.send, number, request)

    def send(self, number: int, request: ClientRequest) -> None:  # noqa: C901 - one case per kind
        """Send a request. `number` must be unique within the simulation."""
        name = f"ask{number}"
        match request.kind:
            case "submit":
                self._submit(number, request)
            case "cancel" | "retry" if self.tasks:
                kind = CancelTask if request.kind == "cancel" else RetryTask
                self._task_request(kind, name, self.tasks[request.n % len(self.tasks)])
            case "end":
                self._stop_long_running(number, request)
            case "stop" | "start" | "discard":
                self._workspace_request(name, request)
            case "update" if id_ := self._submitted_by(request.n):
                self._task_request(UpdateTask, name, id_, settings=request.update)
            case "raise_budget":
                self._raise_budget(name, request)
            case "project":
                queue = self._project_changes.setdefault(request.project, [])
                queue.append(request)
                if len(queue) == 1:
                    self._send_project_changes(queue)
            case "name_home":
                self._name_home(request)
            case "accept_home" | "refuse_home":
                self._change_home_projects(name, request)
            case "tariff":
                self._publish_tariff(request)
            case "grid":
                point = GridPoint(UTC_MS - DAY_MS, UTC_MS + DAY_MS, request.n)
                self._cluster.regions[request.region].set_grid(GridData((point,)))
            case "native":
                self._native(number, request)
            case "evict" if self.tasks:
                id_ = self.tasks[request.n % len(self.tasks)]
                task = str(TaskName(self._submissions[id_].project, id_))
                make_event = _factory(EvictRun, name, task=task, reason="requested")
                self._operator_request(request.region, name, make_event)
            case "reclaim":
                self._reclaim(name, request)
            case "reserve":
                self._reserve(name, request)
            case "unreserve":
                make_event = _factory(DeleteReservation, name, name=f"reservations/ask{request.n}")
                self._operator_request(request.region, name, make_event)
            case "quarantine":
                make_event = _factory(
                    QuarantineNode, name, node=request.node, reason="requested", actor="op"
                )
                self._operator_request(request.region, name, make_event)
            case "remove":
                self._remove(name, request)
            case "fence":
                self._fence(name, request.region)
            case "drain" | "leave":
                self._drain(name, request)
            case "cordon":
                self._cordon(request)
            case "policy":
                description = f"revision {request.n} of plan {self._cluster.plan.seed}"
                for membership in self._cluster.memberships.values():
                    membership.publish_policy(request.n, Policy(description=description))
            case "add_partner" | "remove_partner":
                self._change_partner(name, request)

    def _change_partner(self, name: str, request: ClientRequest) -> None:
        if request.kind == "add_partner":
            partner = Partner(name=PARTNER, region=self._cluster.plan.borrowed)
            make_event = _factory(AddPartner, name, partner=partner)
            self._operator_request(request.region, name, make_event)
        else:
            self._operator_request(request.region, name, _factory(LeavePartner, name, name=PARTNER))
            self._cluster.loop.after(request.ms, self._remove_partner, name, request.region)

    # --- Users -----------------------------------------------------------------------------------

    def _submit(self, number: int, request: ClientRequest) -> None:
        assert request.spec is not None, "a submission has a spec"
        request_id = f"00000000-0000-4000-8000-{number:012x}"
        shard = shard_of(request.project, request_id)
        tries = [0]
        earlier = [
            id_
            for id_, other in self._submissions.items()
            if other.project == request.project and other.spec and not other.spec.workspace
        ]
        depends_on = [earlier[request.n % len(earlier)]] if request.n and earlier else []
        spec = self._with_payload_regions(request.spec, number)

        def make_event(correlation_id: int) -> CreateTask:
            tries[0] += 1
            uuid = f"01890000-{number:04x}-7000-8{tries[0] % 4096:03x}-{number:012x}"
            disk = self._cluster.hosts[FEDERATION].disk
            ids = (*depends_on, *upstreams_of(spec))
            rows = (disk.get(LIVE, id_) or disk.get(DONE, id_) for id_ in ids)
            upstream = tuple(row for row in rows if isinstance(row, Task))
            names = (t.id + "[i]" * bool(t.members and t.members.schedule) for t in upstream)
            sent = changed(spec, depends_on=tuple(names))
            if request.reads_upstream and upstream:
                sent = changed(spec, data=(DataItem(name="input", uri=task_uri(upstream[0].id)),))
            self._upload_payload(request.project, task_id(shard, uuid), spec)
            return CreateTask(
                correlation_id=correlation_id,
                project=request.project,
                id=task_id(shard, uuid),
                spec=sent,
                upstream=upstream,
                principal="p",
                actor="p",
                request_id=request_id,
                request_digest=f"digest{number}",
            )

        def on_response(response: object) -> None:
            name = _name_of(response)
            if name:
                recorder = self._cluster.recorder
                recorder.add(TaskAcknowledged(recorder.now_ms, name, request_id))
                self.tasks.append(name.rpartition("/")[2])
                self._submissions[self.tasks[-1]] = request

        idempotency_key = (REQUESTS, f"{request.project}/{request_id}", f"digest{number}")
        self._retry(FEDERATION, make_event, on_response, idempotency_key)

    def _with_payload_regions(self, spec: TaskSpec, number: int) -> TaskSpec:
        """Choose the gateways for a payload. Without any, the federation stores it."""
        if spec.payload is None:
            return spec
        records = self._cluster.hosts[FEDERATION].disk.rows.get(REGION, {}).values()
        bounds = spec.residency.within, spec.residency.not_within
        regions = [
            record.id
            for record in records
            if isinstance(record, RegionRecord)
            and record.state is RegionState.ACTIVE
            and record.id != self._cluster.plan.borrowed  # It has no gateway in this federation.
            and self._cluster.hosts[record.id].is_up
            and check_path_bounds(record.jurisdiction, *bounds).allowed
        ]
        count = 1 + number % PAYLOAD_COPIES  # A client goes on if only one upload succeeds.
        payload = changed(spec.payload, regions=tuple(regions[:count]))
        return changed(spec, payload=payload if regions else None)

    def _upload_payload(self, project: str, id_: str, spec: TaskSpec) -> None:
        name = TaskName(project, new_array_id(id_) if spec.array else id_)
        if (payload := spec.payload) is not None:
            for region in payload.regions:
                files = self._cluster.memberships[region].files
                files.put(str(name), payload.sha256, [payload_item(payload.sha256)])

    def _stop_long_running(self, number: int, request: ClientRequest) -> None:
        """Cancel a long-running task, as soon as its submission has been acknowledged."""
        if submitted := self._submitted_by(request.n):
            self._task_request(CancelTask, f"ask{number}", submitted)
        else:
            self._cluster.loop.after(RETRY_MS, self.send, number, request)

    def _submitted_by(self, number: int) -> str:
        """Return the ID of the task that a request has created, or "" if it is not known yet."""
        return next((id_ for id_ in self.tasks if request_number(id_) == number), "")

    def _workspace_request(self, name: str, request: ClientRequest) -> None:
        if not (id_ := self._submitted_by(request.n)):
            return
        if request.kind == "start":
            changes = WorkspaceChanges(
                resources=Resources(cpu=250, memory=256 * MIB, disk=MIB),
                placement=Placement(prefer=(request.region,)),
            )
            self._task_request(RetryTask, name, id_, workspace=changes)
        else:
            self._task_request(CancelTask, name, id_, discard=request.kind == "discard")

    def _raise_budget(self, name: str, request: ClientRequest) -> None:
        """Retry a task or an array with more money, if its budget runs out before the healing."""
        cluster = self._cluster
        disk = cluster.hosts[FEDERATION].disk
        id_ = self._submitted_by(request.n)
        if disk.get(DONE, id_) is None:
            if cluster.loop.now_ms < cluster.plan.safety_ms:
                cluster.loop.after(RETRY_MS, self._raise_budget, name, request)
            return
        project = self._submissions[id_].project

        def failed_tasks() -> list[Task]:
            ended = filter(None, (read_task(disk, key) for key in disk.rows.get(DONE, {})))
            return [
                task
                for task in ended
                if id_ in (task.id, task.group) and task.state is TaskState.FAILED
            ]

        def make_event(correlation_id: int) -> RetryTask:
            failed = failed_tasks()  # The server reads them for each call.
            return RetryTask(
                correlation_id=correlation_id,
                id=id_,
                project=project,
                reason="requested",
                actor="p",
                request_id=name,
                request_digest=name,
                failed=next((task for task in failed if task.id == id_), None),
                members=tuple(task for task in failed if task.group),
                limits=RetryLimits(budget=Budget(total=Money("EUR", 100))),
            )

        if any(task.failure_class is FailureClass.BUDGET for task in failed_tasks()):
            key = (REQUESTS, f"{project}/{name}", name)
            self._retry(FEDERATION, make_event, _ignore_response, key)

    def _task_request(
        self, kind: type[CancelTask | RetryTask | UpdateTask], name: str, id_: str, **fields: object
    ) -> None:
        project = self._submissions[id_].project
        make_event = _factory(
            kind, name, id=id_, project=project, reason="requested", actor="p", **fields
        )
        self._retry(FEDERATION, make_event, _ignore_response, (REQUESTS, f"{project}/{name}", name))

    # --- Operators -------------------------------------------------------------------------------

    def _send_project_changes(self, queue: list[ClientRequest]) -> None:
        """Send the changes of one project in order, each after the response to the last."""
        request = queue[0]

        def make_event(correlation_id: int) -> SetProject:
            return SetProject(
                correlation_id=correlation_id,
                id=request.project,
                create=self._cluster.hosts[FEDERATION].disk.get(PROJECT, request.project) is None,
                settings=request.settings,
            )

        def on_response(_: object) -> None:
            queue.pop(0)
            if queue:
                self._send_project_changes(queue)

        self._retry(FEDERATION, make_event, on_response, None)

    def _name_home(self, request: ClientRequest) -> None:
        def make_event(correlation_id: int) -> SetProjectHome:
            return SetProjectHome(
                correlation_id=correlation_id,
                id=request.project,
                home=request.region,
                on_disconnect=request.on_disconnect,
            )

        self._retry(FEDERATION, make_event, _ignore_response, None)

    def _change_home_projects(self, name: str, request: ClientRequest) -> None:
        projects = self._home_projects.setdefault(request.region, set())
        if request.kind == "accept_home":
            projects.add(request.project)
        else:
            projects.discard(request.project)

        def make_event(correlation_id: int) -> object:
            policy = Lending(
                home_projects=tuple(sorted(projects)), protect_guests=request.protect_guests
            )
            return _factory(SetLending, name, policy=policy, revision=-1)(correlation_id)

        self._operator_request(request.region, name, make_event)

    def _publish_tariff(self, request: ClientRequest) -> None:
        def make_event(correlation_id: int) -> PublishTariff:
            signed = SignedPrices(tariff(request.n), b"")
            return PublishTariff(
                correlation_id=correlation_id, region=request.region, signed=signed
            )

        self._retry(FEDERATION, make_event, _ignore_response, None)

    def _native(self, number: int, request: ClientRequest) -> None:
        task = f"projects/{request.region}/tasks/00-01890000-{number:04x}-7000-9000-{number:012x}"
        assert request.spec is not None, "a native task has a spec"
        name = f"ask{number}"
        make_event = _factory(CreateNative, name, task=task, spec=request.spec, principal="p")
        self._operator_request(request.region, name, make_event)

    def _operator_request(self, region: str, name: str, make_event: EventFactory) -> None:
        self._retry(region, make_event, _ignore_response, (REGION_REQUESTS, name, name))

    def _remove_partner(self, name: str, region: str) -> None:
        """Ask until the partner's runs have ended."""

        def on_response(response: object) -> None:
            if isinstance(response, IntertieError) and response.reason is Reason.WRONG_STATE:
                self._cluster.loop.after(TIMEOUT_MS, self._remove_partner, name, region)

        self._retry(
            region, _factory(RemovePartner, f"{name}/remove", name=PARTNER), on_response, None
        )

    def _remove(self, name: str, request: ClientRequest) -> None:
        """Remove a node, but only while it has no power. Operators never attest something false."""
        machine = self._cluster.machines[request.node]
        if not machine.is_off:
            return
        make_event = _factory(RemoveNode, name, node=request.node, reason="no power")
        key = (REGION_REQUESTS, name, name)
        self._retry(machine.region, make_event, _ignore_response, key, lambda: machine.is_off)

    def _fence(self, name: str, region: str) -> None:
        """Force-fence a region's runs if all its nodes are off. No retries: power may return."""
        cluster = self._cluster
        if not all(m.is_off for m in cluster.machines.values() if m.region == region):
            return
        host = region if cluster.hosts[region].is_up else FEDERATION
        unordered = [f for f in cluster.plan.faults if f.kind in ("drop", "reorder")]
        pairs = [{region, replica} for replica in cluster.plan.federations]
        if host == FEDERATION and any({f.target, f.other} in pairs for f in unordered):
            return  # Fencing needs ordered streams: no lease grant may overtake the fence message.
        for task in cluster.hosts[FEDERATION].disk.rows.get(LIVE, {}).values():
            if isinstance(task, Task) and task.region == region:
                make_event = _fence_event(host, task, f"{name}/{task.id}")
                cluster.request(host, 0, make_event, _ignore_response, None)

    def _reclaim(self, name: str, request: ClientRequest) -> None:
        make_event = _factory(
            CreateReclaim,
            name,
            name=f"reclaims/{name}",
            quantity=Quantity(cpu=(1_000, 2_000, 4_000)[request.n % 3], memory=256 * MIB),
            deadline_ms=request.ms,
            for_ms=2 * request.ms,
            reason="requested",
        )
        self._operator_request(request.region, name, make_event)

    def _reserve(self, name: str, request: ClientRequest) -> None:
        (region,) = (each for each in self._cluster.plan.regions if each.id == request.region)

        def make_event(correlation_id: int) -> object:
            since_ms = self._cluster.hosts[region.id].clock.now().utc_ms + ANNOUNCED_MS
            new = NodeReservation(
                name=f"reservations/{name}",
                nodes=(request.node,) if request.node else tuple(n.id for n in region.nodes),
                since_ms=since_ms,
                until_ms=since_ms + request.ms,
                projects=(request.project,) if request.project else (),
                reason="requested",
            )
            make = _factory(CreateReservation, name, reservation=new, may_interrupt=True)
            return make(correlation_id)

        self._operator_request(region.id, name, make_event)

    def _drain(self, name: str, request: ClientRequest) -> None:
        def make_event(correlation_id: int) -> CreateDrain:
            return CreateDrain(
                correlation_id=correlation_id,
                region=request.region,
                id=name,
                reason="requested",
                actor="op",
                wait_ms=request.ms,
                leave=request.kind == "leave",
            )

        self._retry(FEDERATION, make_event, _ignore_response, None)

    def _cordon(self, request: ClientRequest) -> None:
        def change(to: RegionState) -> EventFactory:
            return lambda t: ChangeRegion(
                correlation_id=t, region=request.region, to=to, reason="requested", actor="op"
            )

        self._retry(FEDERATION, change(RegionState.CORDONED), _ignore_response, None)
        self._cluster.loop.after(
            request.ms, self._retry, FEDERATION, change(RegionState.ACTIVE), _ignore_response, None
        )

    # --- Retries ---------------------------------------------------------------------------------

    def _retry(
        self,
        host: str,
        make_event: EventFactory,
        on_response: OnResponse,
        idempotency_key: IdempotencyKey,
        is_wanted: Callable[[], bool] = lambda: True,
    ) -> None:
        """Send a request until it gets a response. Transient server errors are retried."""
        state = {"done": False}
        cluster, loop = self._cluster, self._cluster.loop
        tries = count()
        self.pending += host == FEDERATION

        def on_attempt_response(response: object) -> None:
            if state["done"]:
                return
            if isinstance(response, InfrastructureError):
                return
            state["done"] = True
            self.pending -= host == FEDERATION
            on_response(response)

        def attempt() -> None:
            if state["done"] or not is_wanted():
                return
            is_delivered = cluster.request(
                host, next(tries), make_event, on_attempt_response, idempotency_key
            )
            loop.after(TIMEOUT_MS if is_delivered else RETRY_MS, attempt)

        loop.after(1, attempt)


def _ignore_response(response: object) -> None:
    del response


def _name_of(response: object) -> str:
    if isinstance(response, Task):
        return str(response.name)
    if isinstance(response, Replayed):
        return response.result
    return ""


def _factory(kind: Callable[..., object], request_id: str, /, **fields: object) -> EventFactory:
    """Return a factory for an idempotent request. Its ID also serves as its digest."""
    return lambda correlation_id: kind(
        correlation_id=correlation_id, request_id=request_id, request_digest=request_id, **fields
    )


def _fence_event(host: str, task: Task, name: str) -> EventFactory:
    fields = {"reason": "no power", "actor": "op"}
    if host != FEDERATION:
        return _factory(FenceRun, name, task=str(task.name), **fields)
    return _factory(
        FenceTask, name, id=task.id, project=task.project, etag=str(task.version), **fields
    )
