"""Run the federation's core under a fake clock, without an event loop or a real store."""

import random
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from federation.domain.billing.ceiling import NO_CEILING, PriceCeiling
from federation.domain.core import FederationCore
from federation.domain.effects import (
    ReadCatalog,
    ReadGrant,
    Send,
    SendAssignment,
)
from federation.domain.events import (
    CancelTask,
    CreateTask,
    Event,
    GrantRead,
    MessageReceived,
    RetryTask,
    SessionClosed,
    SessionOpened,
    SetMember,
)
from federation.domain.routing.prices import NO_PRICES, Prices
from federation.domain.rows import CATALOG, DONE, GRANT, INDEX, LIVE, SPEC
from federation.domain.tasks.blobs import blobs_of
from federation.domain.timing import Timing
from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.model.arrays import array_id_of, uncreated_member
from intertie.model.dependencies import upstreams_of
from intertie.model.features import declared_features
from intertie.model.gateway import Gateway
from intertie.model.members import MemberRole, ProjectMember
from intertie.model.names import task_id
from intertie.model.pool import NodeClass, Summary
from intertie.model.project import DEFAULT_QUOTAS
from intertie.model.run_update import RunUpdate
from intertie.model.spec import RunSpec, TaskSpec, Tolerance
from intertie.model.states import FailureClass, OnDisconnect, Outcome, RunState, TaskState
from intertie.model.task import Task, TaskEvent, Wait
from intertie.model.token import Token
from intertie.transport.versions import PROTOCOL_MAX
from intertie.wire.canonical import spec_sha256
from serverlib.model.federation_session import (
    AssignAck,
    FederationHello,
    FromRegion,
    InventoryEntry,
    InventoryRequest,
    LeaseRenew,
    Offer,
    OfferRequest,
    RegionHello,
    RunInventory,
)
from serverlib.runtime.effects import Erase, Record, Reply, Tick, Write
from serverlib.runtime.runtime import LoadedRow
from tests.support.catalog import final_task, read_catalog
from tests.support.clock import FakeClock, SeededIds

T = TypeVar("T")
PROJECT = "demo"
TIMING = Timing(
    lease_ms=20_000,
    delta_ms=1_000,
    unknown_after_ms=4_000,
    offer_wait_ms=1_000,
    hold_ms=3_000,
    summary_max_age_ms=10_000,
    inventory_interval_ms=60_000,
)


def make_spec(**changes: Any) -> TaskSpec:
    tolerance = Tolerance(
        on_disconnect=changes.pop("on_disconnect", OnDisconnect.STAY),
        move_after=changes.pop("move_after", 5_000),
        max_attempts=changes.pop("max_attempts", 3),
    )
    return TaskSpec(
        run=changes.pop("run", RunSpec(command=("true",))), tolerance=tolerance, **changes
    )


def make_node_class(**changes: Any) -> NodeClass:
    fields: dict[str, Any] = {
        "architecture": "x86_64",
        "nodes": 2,
        "max_cpu": 8_000,
        "max_memory": 16 << 30,
        "max_disk": 100 << 30,
        "free_cpu": 16_000,
        "free_memory": 32 << 30,
        "free_disk": 100 << 40,
    }
    fields["features"] = declared_features()
    return NodeClass(**fields | changes)


def make_gpu_class() -> NodeClass:
    return make_node_class(
        vendor="nvidia", model="NVIDIA H100 80GB HBM3", max_devices=8, free_blocks={8: 2}
    )


@dataclass
class CoreHarness:
    """A core, all the effects that it has returned, and the rows that a store would hold."""

    timing: Timing = TIMING
    max_open: int = 1_000
    clock: FakeClock = field(default_factory=FakeClock)
    seed: int = 0
    prices: str = "p1"
    price_list: PriceList = NO_PRICES
    ceiling: PriceCeiling = NO_CEILING
    effects: list[object] = field(default_factory=list)
    serves: bool = False
    public_regions: tuple[str, ...] = ()
    copy_bytes: int | None = None
    max_project_bytes: int = 0
    lending_regions: tuple[str, ...] = ()
    """The regions that belong to another federation."""
    is_clock_confirmed: bool = True
    rows: dict[tuple[str, str], object] = field(default_factory=dict)
    listing: dict[tuple[str, str], tuple[str, str]] = field(default_factory=dict)
    core: FederationCore = field(init=False)
    _ids: SeededIds = field(init=False)
    sessions: dict[str, int] = field(default_factory=dict)
    _answered: set[str] = field(default_factory=set)
    _started_at: int = 0
    _count: int = 0
    _revision: int = 0

    def __post_init__(self) -> None:
        self._ids = SeededIds(self.seed, self.clock)
        self.restart()

    # --- runtime ---

    def restart(self) -> None:
        """Create a new core from the stored rows. All sessions are lost."""
        loaded = [LoadedRow(kind, key, value) for (kind, key), value in self.rows.items()]
        self.sessions.clear()
        self._answered.clear()  # A new core numbers its requests from the start.
        self._started_at = len(self.effects)
        self.core = FederationCore(
            [row for row in loaded if row.kind != DONE],
            self.clock.now(),
            rng=random.Random(self.seed),
            timing=self.timing,
            price_version=self.prices,
            prices=Prices(self.price_list),
            ceiling=self.ceiling,
            spec_digest=spec_sha256,
            default_quotas=changed(DEFAULT_QUOTAS, queued_tasks=self.max_open),
            replica="r1",
            is_clock_confirmed=lambda: self.is_clock_confirmed,
            shard_epochs=dict.fromkeys(range(64), 1),
        )

    def handle(self, event: Event | Tick) -> list[object]:
        """Handle an event, apply its writes, answer grant reads, and return all effects."""
        effects: list[object] = list(self.core.handle(event, self.clock.now()))
        for effect in effects:
            match effect:
                case Write():
                    self.rows[effect.kind, effect.key] = effect.value
                    self.listing[effect.kind, effect.key] = effect.scope, effect.ord
                case Erase():
                    row = effect.kind, effect.key
                    assert row in self.rows or effect.kind in (CATALOG, INDEX)
                    self.rows.pop(row, None)
                    self.listing.pop(row, None)
        self.effects += effects
        reads = all_of(effects, ReadCatalog)
        for request in all_of(effects, ReadGrant):
            effects += self.handle(self.read_grant(request))
        for read in reads:
            effects += self.handle(read_catalog(read, self.stored, self.listing))
        return effects

    def stored(self, kind: str, key: str) -> object:
        """Return the value of a row, or None."""
        return self.rows.get((kind, key))

    def read_grant(self, request: ReadGrant) -> GrantRead:
        """Answer a grant read from the stored rows."""
        grant = self.rows[GRANT, request.sha256]
        assert isinstance(grant, bytes)
        return GrantRead(task=request.task, epoch=request.epoch, grant=grant)

    def advance(self, seconds: float) -> list[object]:
        """Advance the clock, with a tick at every deadline, and return the effects."""
        effects: list[object] = []
        until = self.clock.now().boot_ns + round(seconds * 1e9)
        for _ in range(20_000):
            due = self.core.deadline
            now = self.clock.now().boot_ns
            if due is None or due > until:
                break
            self.clock.advance_ns(max(0, due - now))
            effects += self.handle(Tick())
        else:
            raise AssertionError("the core ticks without end")
        self.clock.advance_ns(max(0, until - self.clock.now().boot_ns))
        return effects

    # --- clients ---------------------------------------------------------------------------------

    def create(
        self, spec: TaskSpec | None = None, *, project: str = PROJECT, **more: Any
    ) -> list[object]:
        spec = spec or make_spec()
        self._count += 1
        return self.handle(
            CreateTask(
                correlation_id=self._count,
                project=project,
                id=task_id(1, self._ids.uuid7()),
                spec=spec,
                actor=more.pop("actor", "ann"),
                principal=more.pop("principal", "p-1"),
                request_id=f"request-{self._count}",
                request_digest="d",
                upstream=tuple(self.read(id_.removesuffix("[i]")) for id_ in upstreams_of(spec)),
                **more,
            )
        )

    def submit(self, spec: TaskSpec | None = None, **more: Any) -> Task:
        """Create a task or an array and return it."""
        return reply(self.create(spec, **more), Task)

    def cancel(
        self,
        task: Task,
        *,
        etag: str = "",
        project: str = PROJECT,
        reason: str = "enough",
        discard: bool = False,
    ) -> list[object]:
        self._count += 1
        return self.handle(
            CancelTask(
                correlation_id=self._count,
                id=task.id,
                project=project,
                reason=reason,
                actor="ann",
                request_id=f"request-{self._count}",
                request_digest="d",
                discard=discard,
                etag=etag,
            )
        )

    def set_role(self, name: str, role: MemberRole) -> list[object]:
        member = ProjectMember(project=PROJECT, name=name, role=role)
        return self.handle(SetMember(member=member, force=True))

    def retry(self, task: Task, **more: Any) -> list[object]:
        """Retry a task, with the final rows that the server would read."""
        self._count += 1
        task = self.read(task.id)
        failed = (self.read(m.id) for m in self.members(task) if m.state is TaskState.FAILED)
        return self.handle(
            RetryTask(
                correlation_id=self._count,
                id=task.id,
                project=task.project,
                reason="fixed",
                actor=more.pop("actor", "ann"),
                request_id=f"request-{self._count}",
                request_digest="d",
                failed=task if task.state is TaskState.FAILED else None,
                array=self.read(task.group) if task.group else None,
                members=tuple(failed),
                upstream=tuple(map(self.read, task.waits_for)),
                **more,
            )
        )

    # --- regions ---------------------------------------------------------------------------------

    def connect(
        self, region: str = "eu", *, jurisdiction: str = "DE/DE-HE/fra1", **summary: Any
    ) -> list[object]:
        """Open a session and send a summary."""
        effects = self.open_session(region, jurisdiction)
        return effects + self.send_summary(region, jurisdiction=jurisdiction, **summary)

    def open_session(self, region: str, jurisdiction: str = "DE/DE-HE/fra1") -> list[object]:
        """Open a new session of a region."""
        session = self.sessions[region] = max(self.sessions.values(), default=0) + 1 + self._count
        self._count += 1
        hello = RegionHello(
            region=region,
            incarnation=f"{region}-1",
            jurisdiction=jurisdiction,
            software="0.1.0",
            protocol_min=PROTOCOL_MAX,
            protocol_max=PROTOCOL_MAX,
            max_project_bytes=self.max_project_bytes,
            copy_bytes=self.copy_bytes,
            only_lends=region in self.lending_regions,
            gateway=Gateway(
                address=f"{region}:1",
                trust_pem="-",
                service_address=f"{region}:2",
                public_services=region in self.public_regions,
            )
            if self.serves
            else None,
            features=declared_features(),
        )
        welcome = FederationHello(
            replica="r1", software="0.1.0", protocol=PROTOCOL_MAX, generation=1
        )
        return self.handle(
            SessionOpened(correlation_id=session, session=session, hello=hello, welcome=welcome)
        )

    def send_summary(self, region: str = "eu", **changes: Any) -> list[object]:
        self._revision += 1
        fields: dict[str, Any] = {
            "jurisdiction": "DE/DE-HE/fra1",
            "classes": (make_node_class(),),
            "revision": self._revision,
        }
        summary = Summary(region=region, incarnation=f"{region}-1", **(fields | changes))
        return self.receive(summary, region)

    def receive(self, message: FromRegion, region: str = "eu") -> list[object]:
        return self.handle(
            MessageReceived(session=self.sessions[region], region=region, message=message)
        )

    def disconnect(self, region: str = "eu") -> list[object]:
        """Close the region's session."""
        return self.handle(SessionClosed(session=self.sessions[region], region=region))

    def renew(self, region: str = "eu", seq: int = 1) -> list[object]:
        return self.receive(LeaseRenew(seq=seq), region)

    def offer(self, request: OfferRequest, region: str = "eu", **changes: Any) -> list[object]:
        fields: dict[str, Any] = {
            "units": request.count,
            "units_now": request.count,
            "expected_wait_ms": 0,
            "hold_ms": request.hold_ms,
            "incarnation": f"{region}-1",
        }
        return self.receive(Offer(id=request.id, **(fields | changes)), region)

    def place(self, region: str = "eu") -> list[SendAssignment]:
        """Answer the region's open offer requests, and return the resulting assignments."""
        self.advance(0.001)
        effects: list[object] = []
        for to, request in messages(self.effects[self._started_at :], OfferRequest):
            if to == region and request.id not in self._answered:
                self._answered.add(request.id)
                effects += self.offer(request, region)
        return all_of(effects, SendAssignment)

    def place_after_backoff(self, region: str = "eu") -> list[SendAssignment]:
        """Wait for the longest backoff of a task, then call `place`."""
        self.advance(61)
        self.send_summary(region)
        self.advance(1)  # A summary wakes a class within one second.
        return self.place(region)

    def run_task(self, spec: TaskSpec | None = None, region: str = "eu") -> Task:
        """Submit a task and bring it to RUNNING at a region."""
        if region not in self.sessions:
            self.connect(region)
        task = self.submit(spec)
        self.place(region)
        self.accept(task, region)
        self.update(task, RunState.RUNNING, region)
        return self.task(task)

    def accept(self, task: Task, region: str = "eu") -> list[object]:
        ack = AssignAck(task=str(task.name), epoch=self.task(task).epoch, accepted=True)
        return self.receive(ack, region)

    def reject(self, task: Task, reason: str, region: str = "eu") -> list[object]:
        epoch = self.task(task).epoch
        return self.receive(
            AssignAck(task=str(task.name), epoch=epoch, accepted=False, reason=reason), region
        )

    def update(
        self, task: Task, state: RunState, region: str = "eu", **changes: Any
    ) -> list[object]:
        self._revision += 1
        token = changes.pop("token", None) or Token(self.task(task).epoch, 1)
        update = RunUpdate(
            task=str(task.name), token=token, revision=self._revision, state=state, **changes
        )
        return self.receive(update, region)

    def end(
        self,
        task: Task,
        outcome: Outcome = Outcome.SUCCEEDED,
        failure: FailureClass | None = None,
        **changes: Any,
    ) -> list[object]:
        return self.update(task, RunState.ENDED, outcome=outcome, failure_class=failure, **changes)

    def send_inventory(
        self, effects: Iterable[object], runs: Sequence[InventoryEntry] = (), region: str = "eu"
    ) -> list[object]:
        """Answer the last inventory request among `effects`."""
        requests = [r for to, r in messages(effects, InventoryRequest) if to == region]
        return self.receive(
            RunInventory(id=requests[-1].id, entries=tuple(runs), last=True), region
        )

    # --- queries ---

    def task(self, task: Task) -> Task:
        """Return the current version of a live or final task."""
        live = self.core.tasks.live.get(task.id)
        if live is not None:
            return live
        done = self.rows[DONE, task.id]
        assert isinstance(done, Task)
        return done

    def read(self, id_: str) -> Task:
        """Return a task as the server reads it: with its spec, even if it is not created yet."""
        task = self.rows.get((LIVE, id_)) or final_task(self.stored, id_)
        if not isinstance(task, Task):
            return present(uncreated_member(self.read(array_id_of(id_)), id_))
        return task if task.spec else changed(task, spec=self.row(SPEC, task.spec_ref, TaskSpec))

    def shown(self, task: Task) -> Task:
        """Return a task with the locations that the API shows."""
        return self.core.copies.view.describe(self.read(task.id))

    def members(self, array: Task) -> list[Task]:
        """Return the members of an array that have been created, by index."""
        stored = (row for (kind, _), row in self.rows.items() if kind in (LIVE, DONE))
        rows = (row for row in stored if isinstance(row, Task))
        return sorted((self.task(t) for t in rows if t.group == array.id), key=lambda t: t.index)

    def row(self, kind: str, key: str, of: type[T]) -> T:
        """Return a stored row, which must have the given type."""
        value = self.rows[kind, key]
        assert isinstance(value, of), value
        return value

    def wait_of(self, task: Task) -> Wait | None:
        """Return why a task waits, as the API reports it."""
        return self.core.explainer.wait_of(self.task(task), self.clock.now())

    def state(self, task: Task) -> TaskState:
        return self.task(task).state

    def events(self, task: Task) -> list[TaskEvent]:
        records = [r for r in all_of(self.effects, Record) if r.key == task.id]
        return [r.value for r in records if isinstance(r.value, TaskEvent)]

    def check_invariants(self) -> None:
        """Assert that the core's indexes agree with its tasks and with the stored rows."""
        core = self.core
        stored = {key for kind, key in self.rows if kind == LIVE}
        assert stored == set(core.tasks.live)
        assert not stored & {key for kind, key in self.rows if kind == DONE}
        for task in core.tasks.live.values():
            assert not task.is_final
            is_blocked = task.members or task.waits_for or core.arrays.awaits_turn(task)
            waits = task.state is TaskState.PENDING and not is_blocked
            assert (task.id in core.queue) == waits
            assert not any(self.read(id_).is_final for id_ in task.waits_for)
            if task.members is not None and task.spec is not None:
                states = Counter(member.state for member in self.members(task))
                assert states.total() == task.members.size - task.members.uncreated
                assert states[TaskState.SUCCEEDED] == task.members.succeeded
                assert states[TaskState.FAILED] == task.members.failed
                started = [m for m in core.arrays.live_members(task) if m.region]
                assert len(started) <= (task.spec.max_parallel or task.members.size)
        held = {(task.region, task.id) for task in core.tasks.live.values() if task.region}
        assert held == {
            (region, id_) for region, ids in core.tasks.at_region.items() for id_ in ids
        }
        queued = (TaskState.PENDING, TaskState.ASSIGNED, TaskState.HELD)
        counted = sum(core.quotas.usage(name).queued_tasks or 0 for name in core.projects.names)
        assert counted == sum(task.state in queued for task in core.tasks.live.values())
        for task in core.tasks.live.values():
            assert task.spec is not None
            for _, sha256, _ in blobs_of(task.spec):
                assert core.blob_usage.is_needed_at(task.region, sha256)
        for sha256, regions in core.blob_usage.counts().items():
            needing = [t for t in core.tasks.live.values() if sha256 in _digests(t)]
            references = {(t.spec_ref or t.id, t.region) for t in needing}
            where = [region for _, region in references]
            assert sorted(where) == sorted(Counter(regions).elements())


def _digests(task: Task) -> set[str]:
    assert task.spec is not None
    return {sha256 for _, sha256, _ in blobs_of(task.spec)}


def all_of(effects: Iterable[object], of: type[T]) -> list[T]:
    """Return the effects of one type."""
    return [effect for effect in effects if isinstance(effect, of)]


def one(effects: Iterable[object], of: type[T]) -> T:
    """Return the only effect of one type."""
    matching = all_of(effects, of)
    assert len(matching) == 1, f"{len(matching)} of {of.__name__} in {effects}"
    return matching[0]


def messages(effects: Iterable[object], of: type[T]) -> list[tuple[str, T]]:
    """Return the sent messages of one type, each with its region."""
    return [(s.region, s.message) for s in all_of(effects, Send) if isinstance(s.message, of)]


def reply(effects: Iterable[object], of: type[T]) -> T:
    """Return the value of the only reply, which must have the given type."""
    value = one(effects, Reply).value
    assert isinstance(value, of), value
    return value


def present(value: T | None) -> T:
    """Return a value that must not be None."""
    assert value is not None
    return value
