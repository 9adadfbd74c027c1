"""The federation's decisions: one core over all shards that a replica owns.

`handle` is the only mutator. It keeps the live tasks in memory, moves them by `lifecycle`, finds
regions for those that wait (`routing`, `queue`, `offers`), and answers regions. Final tasks leave
the memory with the commit that ends them: a task that is not here is over or never was, and a
region that still speaks of it may close its run.
"""

import random
from collections.abc import Callable, Iterable, Mapping, Sequence

from federation.domain.events import (
    AdoptBlobs,
    CancelTask,
    CreateTask,
    GrantRead,
    MessageReceived,
    PlanTask,
    PolicyChanged,
    PurgeBlob,
    RetainBlob,
    Send,
    SendAssignment,
    SessionClosed,
    SessionOpened,
)
from federation.domain.payers import ProjectRecord, project_name_error
from federation.domain.recovery.recovery import Recovery
from federation.domain.regions.fleet import MS, Fleet, Timing
from federation.domain.regions.registry import RegionRecord, record_after_hello
from federation.domain.regions.sessions import Regions
from federation.domain.regions.states import States
from federation.domain.restore.generation import GENERATION
from federation.domain.routing.history_writer import Learning
from federation.domain.routing.latency import UNMEASURED, Latencies
from federation.domain.routing.offers import Offers
from federation.domain.routing.plans import Plans
from federation.domain.routing.prices import Prices
from federation.domain.routing.router import Router
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.tasks import lifecycle, purge
from federation.domain.tasks.admission import origin_error
from federation.domain.tasks.blobs import Blobs
from federation.domain.tasks.deadlines import Deadlines
from federation.domain.tasks.fence import FenceRun
from federation.domain.tasks.ledger import Ledger
from federation.domain.tasks.price_changes import ANNOUNCED, AnnouncedPrices, describe_change
from federation.domain.tasks.purge import PurgeDecisions, PurgeTasks
from federation.domain.tasks.queue import DelayedTask, TaskQueue
from federation.domain.tasks.resume import resume_from
from federation.domain.tasks.retries import RetryTask
from intertie.errors import IntertieError, Reason, error
from intertie.model.federation_session import RegionHello
from intertie.model.inputs import FEDERATION, items_of
from intertie.model.names import order_of_id, shard_of_id
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome, TaskState, WaitReason
from intertie.model.task import Task, TaskEvent, Wait
from intertie.ports import Now
from intertie.residency import EMPTY_POLICY, Policy
from intertie.runtime.effects import Erase, Fail, Record, Reply, Reserve, Tick, Write
from intertie.runtime.runtime import LoadedRow
from intertie.runtime.timers import earliest
from intertie.values import changed

LIVE, DONE, SPEC, GRANT, REGION = "task", "done", "spec", "grant", "region"
PROJECT = "project"
"""Kinds of rows: live tasks, final tasks, specs shared by an array, grants by their digest in the
shard of their task, regions in shard 0, projects in the shard of their first task.
"""
REQUESTS = "request"
"""The space of request_ids; a name in it is `project/request_id`."""

_BACK_MS, _BACK_MOST_MS, _BACK_DOUBLINGS = 100, 60_000, 10

_HOLDS_RUN = frozenset(
    {TaskState.ASSIGNED, TaskState.RUNNING, TaskState.UNKNOWN, TaskState.CANCELLING}
)


class FederationCore:
    """See the module's text.

    Args:
        loaded: the live tasks and shared specs of the owned shards.
        rng: for draws and jitter.
        timing: intervals.
        price_version: the price list that new grants cite where a region has none of its own.
        spec_digest: SHA-256 of the bytes that a spec travels as, in hex; grants cite it.
        max_open: most live tasks of one project.
        replica: who acts, in events.
        shard_epochs: the epoch under which each shard is owned, sent with assignments.
        prices: what tasks cost by region; without them nothing is quoted.
        latencies: measured round trips and bandwidths.
        policy: the residency policy that holds.
        is_shared: whether another replica may take the shards over while we live.
        place: jurisdiction path of this replica, where blobs are; empty if it has declared none.
        mark_key: authenticates the marks of how far the store is.
        clock_holds: whether a peer has confirmed our wall clock since the start.
    """

    def __init__(
        self,
        loaded: Iterable[LoadedRow],
        now: Now,
        *,
        rng: random.Random,
        timing: Timing,
        price_version: str,
        spec_digest: Callable[[TaskSpec], str],
        max_open: int,
        replica: str,
        shard_epochs: Mapping[int, int],
        prices: Prices | None = None,
        latencies: Latencies = UNMEASURED,
        policy: Policy = EMPTY_POLICY,
        place: str = "",
        is_shared: bool = False,
        mark_key: bytes = b"",
        clock_holds: Callable[[], bool] = lambda: True,
    ) -> None:
        self.replica = replica
        self.timing = timing
        self.price_version = price_version
        self.spec_digest = spec_digest
        self.max_open = max_open
        self.rng = rng
        self.shard_epochs = shard_epochs
        self.is_shared = is_shared
        self.clock_holds = clock_holds
        self.now = now
        self.tasks: dict[str, Task] = {}
        self.at_region: dict[str, set[str]] = {}
        self.open: dict[str, int] = {}
        self.records: dict[str, RegionRecord] = {}
        self.projects: set[str] = set()
        self.fleet = Fleet(now, timing)
        self.router = Router(self.fleet, timing, rng)
        self.router.prices = prices or Prices()
        self.router.latencies = latencies
        self.router.policy = policy
        if place:
            self.router.places[FEDERATION] = place
        self.queue = TaskQueue()
        self.ledger = Ledger(self.emit, timing.grant_ahead_ms)
        self._announced = AnnouncedPrices()
        self.offers = Offers(self)
        self.plans = Plans(self)
        self.regions = Regions(self)
        self.states = States(self)
        self.recovery = Recovery(self, mark_key)
        self.learning = Learning(self)
        self.blobs = Blobs(self)
        self.deadlines = Deadlines(self)
        self._out: list[object] = []
        self._load(list(loaded))
        current = AnnouncedPrices(self.router.prices.common, self.router.prices.by_region)
        self._new_prices = current if current != self._announced else None
        self.regions.watch_silence_from_start()

    def _load(self, loaded: Sequence[LoadedRow]) -> None:
        specs = {row.key: row.value for row in loaded if row.kind == SPEC}
        for row in sorted(loaded, key=_load_order):
            if isinstance(row.value, RegionRecord):
                record = self.records[row.key] = self.recovery.recall.with_lost_leases(row.value)
                self.router.places[row.key] = record.jurisdiction
                self.fleet.assume_lease_at_start(row.key, record.lease_ms)
            self.states.load(row.value)
            self.learning.load(row.value)
            self.ledger.load(row.value)
            if isinstance(row.value, AnnouncedPrices):
                self._announced = row.value
            self.recovery.generations.load(row.value)
            if row.kind == PROJECT:
                self.projects.add(row.key)
            if row.kind != LIVE:
                continue
            task = row.value
            assert isinstance(task, Task), f"a {type(task).__name__} among the tasks"
            self.open[task.project] = self.open.get(task.project, 0) + 1
            if task.spec is None:
                spec = specs[task.spec_ref]
                assert isinstance(spec, TaskSpec)
                task = with_spec(task, spec)
            self._index(task)
            self.blobs.needs.on_task_change(None, task)

    # --- the only mutator ------------------------------------------------------------------------

    @property
    def deadline(self) -> int | None:
        """The next instant at which a Tick has something to do, as boot_ns."""
        if self.recovery.generations.read_only_reason:
            return None
        return earliest(
            self.queue.deadline,
            self.plans.deadline,
            self.regions.deadline,
            self.states.deadline,
            self.learning.deadline,
            self.deadlines.deadline,
            self.recovery.deadline,
        )

    def handle(self, event: object, now: Now) -> Sequence[object]:
        """Apply one event; see `federation.domain.events`."""
        self.recovery.guard.woke(now)
        self.now, self._out = now, []
        if self.recovery.generations.read_only_reason:
            return self.recovery.generations.read_only(event)
        if self._new_prices is not None:
            self._announce(self._new_prices)
        self._apply(event)
        for id_ in self.ledger.take_woken():
            if id_ in self.queue:
                self.seek(self.tasks[id_], self.queue.pop(id_))
        return self._out

    def _announce(self, prices: AnnouncedPrices) -> None:
        """Notify live tasks of new prices, before any run is assigned at them."""
        for task in self.tasks.values():
            assert task.spec is not None, "a live task holds its spec"
            if message := describe_change(task.spec, self._announced, prices):
                self._record(task, task, "PRICE_CHANGED", self.replica, message)
        self._announced, self._new_prices = prices, None
        self.emit(Write(0, ANNOUNCED, "only", prices))

    def _apply(self, event: object) -> None:
        match event:
            case CreateTask():
                self._create(event)
            case CancelTask():
                self._cancel(event)
            case MessageReceived():
                self.regions.heard(event)
            case RetainBlob() | PurgeBlob() | AdoptBlobs():
                self.blobs.handle(event)
            case PolicyChanged(policy=policy):
                self.router.policy = policy
                self.queue.wake(self.now.boot_ns)
            case PlanTask():
                self.plans.ask(event)
            case PurgeTasks() | PurgeDecisions():
                purge.forget(self, event, DONE, SPEC)
            case GrantRead():
                self.offers.grant_read(event)
            case SessionOpened():
                self.regions.up(event)
            case SessionClosed():
                self.regions.down(event)
            case Tick():
                self.recovery.guard.tick()
                self.deadlines.tick()
                self.queue.release_due(self.now.boot_ns)
                self.regions.tick()
                self.states.tick()
                self.plans.tick()
                self.offers.tick()
                self.learning.tick()
            case _:
                known = self.states.handle(event) or self.recovery.handle(event)
                assert known, f"unknown event {event!r}"

    def emit(self, effect: object) -> None:
        """Add an effect to those of the present event; messages go by the link that stands now."""
        match effect:
            case Send(session=0):
                effect = changed(effect, session=self.fleet.session_of(effect.region))
            case SendAssignment(session=0):
                effect = changed(effect, session=self.fleet.session_of(effect.task.region))
        self._out.append(effect)

    # --- clients ---------------------------------------------------------------------------------

    def _create(self, event: CreateTask) -> None:
        refusal = self.refusal(event.project, event.spec, len(event.ids), event.fail_if_unmatched)
        if refusal is not None:
            self.emit(Fail(event.correlation_id, refusal))
            return
        assert len(event.ids) == max(1, event.spec.array), "an id for each task of an array"
        made = [self._new(event, index, id_) for index, id_ in enumerate(event.ids)]
        if event.source is not None:
            made = resume_from(made, event.source, self.router, self.now)
        shard = shard_of_id(event.ids[0])
        is_array = event.spec.array > 0
        if is_array:
            self.emit(Write(shard, SPEC, made[0].spec_ref, event.spec, event.project))
        if event.project not in self.projects:
            self.projects.add(event.project)
            record = ProjectRecord(id=event.project, since_ms=self.now.utc_ms)
            self.emit(Write(shard, PROJECT, event.project, record))
        self.open[event.project] = self.open.get(event.project, 0) + len(made)
        for task in made:
            self._index(task)
            self.blobs.needs.on_task_change(None, task)
            self._write(task)
            self._record(None, task, "SUBMITTED", event.actor)
        self.reserve(event, made[0])
        self.emit(Reply(event.correlation_id, made[0]))

    def refusal(
        self, project: str, spec: TaskSpec, count: int, must_match: bool
    ) -> IntertieError | None:
        """Why a valid spec is not taken now; reads ask this for `validate_only`."""
        wrong = project_name_error(project, self.records) or origin_error(spec, self.records)
        if wrong is not None:
            return wrong
        open_now = self.open.get(project, 0)
        if open_now + count > self.max_open:
            return error(
                Reason.QUOTA_EXCEEDED,
                f"projects/{project} has {open_now} open tasks; {self.max_open} are allowed.",
                remedy="Wait until some have ended, or ask for a higher limit.",
                metadata={"resource": f"projects/{project}"},
            )
        if not must_match:
            return None
        scheduling_class = self.router.classes.of(spec, (), project)
        return (
            None
            if self.offers.has_match(scheduling_class)
            else self.offers.unmatched(scheduling_class)
        )

    def asked_for(
        self, event: CancelTask | RetryTask | FenceRun, ended: Task | None = None
    ) -> Task | None:
        """The live task that a request names, or else `ended`; None if the request was refused."""
        task = self.tasks.get(event.id, ended)
        if task is None or task.project != event.project:
            self.emit(Fail(event.correlation_id, not_live(event.project, event.id)))
            return None
        if event.etag and event.etag != str(task.version):
            self.emit(Fail(event.correlation_id, changed_meanwhile(task)))
            return None
        return task

    def reserve(self, event: CreateTask | CancelTask | RetryTask | FenceRun, task: Task) -> None:
        """Remember what a request made, in the commit of its effect."""
        self.recovery.generations.advance()
        name = f"{event.project}/{event.request_id}"
        shard = shard_of_id(task.id)
        self.emit(Reserve(shard, REQUESTS, name, event.request_digest, str(task.name)))

    def _new(self, event: CreateTask, index: int, id_: str) -> Task:
        is_array = event.spec.array > 0
        return Task(
            epoch=self.recovery.generations.first_epoch,
            project=event.project,
            id=id_,
            spec=event.spec,
            spec_ref=f"{event.ids[0]}/{event.spec_sha256}" if is_array else "",
            group=event.ids[0] if is_array else "",
            index=index,
            principal=event.principal,
            relays=event.relays,
            request_id=event.request_id,
            created_ms=self.now.utc_ms,
            updated_ms=self.now.utc_ms,
        )

    def _cancel(self, event: CancelTask) -> None:
        task = self.asked_for(event)
        if task is None:
            return
        self.reserve(event, task)
        if task.state is TaskState.CANCELLING:
            self.emit(Reply(event.correlation_id, task))
            return
        to = TaskState.CANCELLING if task.state in _HOLDS_RUN else TaskState.CANCELLED
        after = lifecycle.transition(task, to, self.now.utc_ms, cancel_reason=event.reason)
        self.change(task, after, "CANCEL", event.actor, event.reason)
        for region in task.regions:
            self.regions.cancel(after, region)
        self.emit(Reply(event.correlation_id, after))

    # --- regions ---------------------------------------------------------------------------------

    def price_version_of(self, region: str) -> str:
        """The price list that a grant for a region cites: the one that was quoted."""
        own = self.router.prices.by_region.get(region)
        return own.version if own is not None else self.price_version

    def remember(self, hello: RegionHello) -> None:
        """Make durable what a region's hello says of it."""
        self.write_region(
            record_after_hello(self.records.get(hello.region), hello, self.now.utc_ms)
        )

    def write_region(self, record: RegionRecord) -> None:
        """Make a region's record durable."""
        self.records[record.id] = record
        if self.router.places.get(record.id) != record.jurisdiction:
            self.router.places[record.id] = record.jurisdiction
            self._judge_anew(record.id)
        self.emit(Write(0, REGION, record.id, record))
        self.recovery.recall.look_again(record.id)

    def _judge_anew(self, region: str) -> None:
        """A region's place is news: what waits and has data there asks for something else now."""
        for task in list(self.tasks.values()):
            assert task.spec is not None, "a live task holds its spec"
            if task.id in self.queue and any(region in i.at for _, i in items_of(task.spec)):
                self.queue.remove(task.id)
                self._index(task)
                self.recovery.duplicates.look(task)

    # --- state -----------------------------------------------------------------------------------

    def change(self, before: Task, after: Task, reason: str, actor: str, message: str = "") -> None:
        """Make a task's change durable and keep every index true."""
        assert self.tasks.get(before.id) is before, "a change of an outdated state"
        assert before.id == after.id, "a change from one task to another"
        assert after.version > before.version, "an etag that does not change"
        assert after.epoch >= before.epoch, "epochs grow (I5)"
        stays = () if after.is_final else after.regions
        for region in before.regions:
            if region not in stays:
                self.at_region[region].discard(after.id)
                self._settle_unreported(after, region)
        if stays and (after.region != before.region or before.state is TaskState.UNKNOWN):
            self.regions.looks_after(after.region)
        self.blobs.needs.on_task_change(before, None if after.is_final else after)
        self.learning.changed(before, after)
        if after.is_final:
            del self.tasks[after.id]
            self.ledger.track(after)
            self.open[after.project] -= 1
            assert self.open[after.project] >= 0, "more ends than submissions"
            self.queue.remove(after.id)
        else:
            waits_on = _waits_on(before, after)
            if after.id in self.queue and not waits_on:
                self.queue.remove(after.id)
            self._index(after, waits=not waits_on)
        self._write(after)
        if before.state is not after.state or _stage(before) != _stage(after):
            self._record(before, after, reason, actor, message)

    def _settle_unreported(self, task: Task, region: str) -> None:
        """Settle refused and lost runs. A superseded run may live until its region reports."""
        for run in task.runs[-2:]:
            reservation = self.ledger.find(region, task.id, run.token.epoch)
            if reservation is None:
                continue
            if run.outcome is Outcome.REJECTED and not run.placements:
                self.ledger.release(reservation, self.now)
            elif run.outcome in (Outcome.REJECTED, Outcome.LOST):
                self.ledger.settle(reservation, self.now, run_ms=None, retroactive=False)

    def reopen(self, failed: Task, after: Task, actor: str, message: str) -> None:
        """Make a FAILED task live again."""
        self.open[after.project] = self.open.get(after.project, 0) + 1
        self._index(after)
        self.blobs.needs.on_task_change(None, after)
        self.emit(Erase(shard_of_id(after.id), DONE, after.id))
        self._write(after)
        self._record(failed, after, "RETRY", actor, message)

    def _index(self, task: Task, *, waits: bool = True) -> None:
        assert not task.is_final, "a final task in memory"
        self.tasks[task.id] = task
        self.ledger.track(task)
        for region in task.regions:
            self.at_region.setdefault(region, set()).add(task.id)
        if task.state is TaskState.PENDING and waits:
            self.deadlines.waits(task)
            self.seek(task, self.router.classes.of_task(task))

    def seek(self, task: Task, scheduling_class: SchedulingClass) -> None:
        """Look for a region for a task: at once, or later if it was sent back before."""
        if self.recovery.recall.holds(task):
            self.recovery.recall.hold(task, scheduling_class)
        elif task.backoff:
            self.queue.add_delayed(task.id, self._sent_back(task, scheduling_class))
        else:
            self.queue.add(task.id, scheduling_class, self.now.boot_ns)

    def _sent_back(self, task: Task, scheduling_class: SchedulingClass) -> DelayedTask:
        """How long a task waits that was sent back: longer each time in a row."""
        delay_ms = min(_BACK_MS << min(task.backoff, _BACK_DOUBLINGS), _BACK_MOST_MS)
        delay_ms = int(delay_ms * (0.5 + self.rng.random()))
        run = task.run
        wait = Wait(
            reason=WaitReason.BACKOFF,
            detail=f"run {run.n} at {run.region}: {run.message or run.outcome}" if run else "",
            since_ms=task.updated_ms,
            next="looks for a region again",
            next_ms=self.now.utc_ms + delay_ms,
        )
        return DelayedTask(scheduling_class, self.now.boot_ns + delay_ms * MS, wait)

    def _write(self, task: Task) -> None:
        shard, ord_ = shard_of_id(task.id), order_of_id(task.id)
        stored = with_spec(task, None) if task.spec_ref else task
        if task.is_final:
            self.emit(Erase(shard, LIVE, task.id))
            self.emit(Write(shard, DONE, task.id, stored, task.project, ord_))
        else:
            self.emit(Write(shard, LIVE, task.id, stored, task.project, ord_))

    def _record(
        self, before: Task | None, after: Task, reason: str, actor: str, message: str = ""
    ) -> None:
        run = after.run
        event = TaskEvent(
            task=str(after.name),
            at_ms=self.now.utc_ms,
            before=before.state if before is not None else None,
            after=after.state,
            reason=reason,
            actor=actor,
            run=run.n if run is not None else 0,
            run_state=run.state if run is not None else None,
            message=message,
        )
        self.emit(Record(shard_of_id(after.id), after.id, after.project, event))


def with_spec(task: Task, spec: TaskSpec | None) -> Task:
    """The same task with its spec put in or left out (arrays share one stored spec)."""
    return changed(task, spec=spec)


def not_live(project: str, id_: str) -> IntertieError:
    """The error for a task that is over or does not exist; the server tells the two apart."""
    return error(Reason.NOT_FOUND, f"projects/{project}/tasks/{id_} is not live.")


def changed_meanwhile(task: Task) -> IntertieError:
    """The error for an etag that is not the present one."""
    return error(
        Reason.ETAG_MISMATCH,
        f"{task.name} changed meanwhile.",
        remedy="Read it again and decide again.",
        metadata={"etag": str(task.version)},
    )


def _waits_on(before: Task, after: Task) -> bool:
    """Whether a task that waits for a region goes on waiting as it did."""
    waits = after.state is TaskState.PENDING or lifecycle.needs_duplicate(after)
    return waits and after.state is before.state and after.excluded == before.excluded


def _stage(task: Task) -> tuple[object, ...]:
    """What is worth an event: where a run is or may be, and how far; not each checkpoint of it."""
    run = task.run
    return () if run is None else (run.token, run.state, run.node, task.excluded)


def _load_order(row: LoadedRow) -> tuple[int, str, int]:
    """All rows depend on the generation, and tasks on the rest. An array is queued by index."""
    if isinstance(row.value, Task):
        return 2, row.value.group or row.key, row.value.index
    return int(row.kind != GENERATION), "", 0
