"""What regions say, what their silence means, and when a run may be given to another.

Order of trust: the word of the region that holds the newest epoch; a digest; silence. Silence
alone never moves a run before both its `move_after` and every lease of that region are over
(safety.md).
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import TYPE_CHECKING

from federation.domain.events import MessageReceived, Send, SessionClosed, SessionOpened
from federation.domain.payers import region_name_error
from federation.domain.regions.fleet import MS, Member
from federation.domain.regions.registry import identity_error
from federation.domain.regions.states import membership_error
from federation.domain.tasks import lifecycle
from intertie.model.federation_session import (
    AssignAck,
    CancelRun,
    FromFederation,
    GrantRenewal,
    GrantRequest,
    InventoryEntry,
    InventoryRequest,
    LeaseGrant,
    LeaseRenew,
    Offer,
    ResyncPage,
    RunClosed,
    RunInventory,
    RunUpdate,
)
from intertie.model.names import TaskName
from intertie.model.pool import Summary
from intertie.model.states import FailureClass, OnDisconnect, Outcome, RunState, TaskState
from intertie.model.task import Run, Task
from intertie.model.token import Epoch, Token
from intertie.runtime.effects import CheckOwnership, Fail, Reply
from intertie.values import changed

if TYPE_CHECKING:
    from federation.domain.core import FederationCore

_LIVE = frozenset({TaskState.ASSIGNED, TaskState.RUNNING})
_NEVER = 2**63
_HELD_NS = 1_000 * MS
"""How soon to look again at what the guard against mass expiry holds."""
_REFUSED_FOR_GOOD = frozenset({"RESIDENCY_VIOLATION"})
"""What an owner does not lend today it may lend tomorrow: the filter of lending sees to that."""


class Regions:
    """See the module's text."""

    def __init__(self, core: "FederationCore") -> None:
        self._core = core
        self._digest: dict[str, dict[str, InventoryEntry]] = {}
        self._digests = 0
        self._newest: dict[str, dict[str, tuple[Token, int]]] = {}
        self._silent: dict[str, int] = {}
        self._missed: dict[str, dict[str, int]] = {}
        """Tasks that the last digest of a region lacked, since when (boot_ns)."""
        self._due: int | None = None

    @property
    def deadline(self) -> int | None:
        """When the next silence becomes news or the next digest is due, as boot_ns."""
        return self._due

    def watch_silence_from_start(self) -> None:
        """After a restart: regions that hold tasks and have not attached yet are silent."""
        for region, ids in self._core.at_region.items():
            if ids:
                self._silent[region] = self._core.now.boot_ns
        self._schedule()

    @property
    def silent(self) -> AbstractSet[str]:
        """Regions that are unreachable: they were here, or hold tasks from before a restart."""
        return self._silent.keys()

    def look_again(self) -> None:
        """The guard has let go of what it held."""
        self._silent = {
            region: min(due, self._core.now.boot_ns) for region, due in self._silent.items()
        }
        self._schedule()

    def looks_after(self, region: str) -> None:
        """A region holds one more task: if it is silent, that is news for this one."""
        if region in self._silent:
            self._silent[region] = min(self._silent[region], self._core.now.boot_ns)
            self._schedule()

    # --- links -----------------------------------------------------------------------------------

    def up(self, event: SessionOpened) -> None:
        """A region attached: its digest will say which of its tasks it really has."""
        core, region = self._core, event.hello.region
        record = core.records.get(region)
        refused = membership_error(record) or identity_error(record, event.hello)
        refused = refused or core.recovery.generations.refusal(event.hello)
        refused = refused or region_name_error(region, core.projects | core.open.keys())
        if refused is not None:
            core.emit(Fail(event.correlation_id, refused))
            return
        welcome = changed(
            event.welcome,
            generation=core.recovery.generations.current.number,
            shard_epoch=core.shard_epochs.get(0, 0),  # where regions are, and the first to be taken
        )
        core.emit(Send(region=region, message=welcome, session=event.session))
        core.emit(Reply(event.correlation_id, None))
        core.fleet.attach(event.session, event.hello, core.now)
        core.remember(event.hello)
        core.states.mark(region)
        self._silent.pop(region, None)
        self._newest.pop(region, None)
        core.recovery.recall.attached(event.hello)
        self.ask_digest(region)
        core.queue.wake(core.now.boot_ns)
        self._schedule()

    def down(self, event: SessionClosed) -> None:
        """A stream ended. Nothing is moved; the clock of silence starts."""
        if self._core.fleet.detach(event.session, event.region):
            self._silent[event.region] = self._core.now.boot_ns
            self._core.offers.forget_region(event.region)
            self._core.recovery.recall.look_again(event.region)
            self._schedule()

    def heard(self, event: MessageReceived) -> None:
        """A message of a region, by its present link only."""
        core = self._core
        member = core.fleet.members.get(event.region)
        if member is None or member.session != event.session:
            return
        member = core.fleet.update(member, last_seen_ns=core.now.boot_ns)
        match event.message:
            case LeaseRenew(seq=seq):
                self._renew(event.region, seq)
            case Summary() as summary:
                self._summary(member, summary)
            case Offer() as offer:
                if not core.plans.answered(event.region, offer):
                    core.offers.answered(member, offer)
            case AssignAck() as ack:
                self._acked(event.region, ack)
            case RunUpdate() as update:
                self.updated(event.region, update)
            case GrantRequest() as request:
                self._renew_grant(event.region, request)
            case RunInventory() as digest:
                self._digest_part(event.region, digest)
            case ResyncPage() as told:
                core.recovery.recall.heard(event.region, told)
            case _:
                raise AssertionError(f"a {type(event.message).__name__} is not for the core")

    def _renew(self, region: str, seq: int) -> None:
        """Grant a lease; how long it is at most is durable before it leaves.

        Where another replica may follow us, it leaves only while the shards are ours: the next
        owner counts from its own start for how long regions may run what we gave them (safety.md),
        so nothing may be granted after that.
        """
        core, lease_ms = self._core, self._core.timing.lease_ms
        longest_ms = core.records[region].lease_ms
        over_ns = core.fleet.started_ns + core.timing.lease_wait_ms(longest_ms) * MS
        if lease_ms > longest_ms or (lease_ms < longest_ms and core.now.boot_ns >= over_ns):
            core.write_region(changed(core.records[region], lease_ms=lease_ms))
        if core.is_shared:
            core.emit(CheckOwnership(0))
        core.recovery.stopping.renewed(region, seq)
        core.fleet.record_lease(region, core.now)
        self.send_lease(region, seq, lease_ms)

    def send_lease(self, region: str, seq: int, lease_ms: int) -> None:
        """Answer a renewal with a lease that has been counted as granted."""
        recovery = self._core.recovery
        grant = LeaseGrant(
            seq=seq,
            lease_ms=lease_ms,
            high_water=recovery.generations.mark(),
            min_generation=recovery.recall.min_generation,
        )
        self._send(region, grant)

    def _summary(self, member: Member, summary: Summary) -> None:
        core = self._core
        if summary.incarnation != member.hello.incarnation:
            return
        if member.summary is not None and summary.revision < member.summary.revision:
            return
        core.fleet.update(member, summary=summary, summary_ns=core.now.boot_ns, inflight=0)
        core.queue.wake(core.now.boot_ns)

    # --- runs ------------------------------------------------------------------------------------

    def _held(self, region: str, name: str, epoch: Epoch) -> tuple[Task, Run] | None:
        """A task and its run at a region, if that is the one which has this epoch."""
        task = self._core.tasks.get(TaskName.parse(name).id)
        if task is None:
            return None
        run = task.run_at(region)
        return (task, run) if run is not None and run.token.epoch == epoch else None

    def _renew_grant(self, region: str, request: GrantRequest) -> None:
        core, held = self._core, self._held(region, request.task, request.epoch)
        if held is None or held[0].state is TaskState.CANCELLING:
            return
        reservation = core.ledger.find(region, held[0].id, request.epoch)
        if reservation is not None:
            prices = core.router.prices.of(region)
            ms = core.ledger.renew(held[0], reservation, request.needed_ms, prices, core.now)
            self._send(region, GrantRenewal(task=request.task, epoch=request.epoch, budget_ms=ms))

    def settle(self, region: str, update: RunUpdate, *, is_current: bool) -> int:
        """Settle the grant of a run if it has ended; return its hourly price under a budget."""
        core = self._core
        if update.state is not RunState.ENDED:
            return 0
        reservation = core.ledger.find(region, TaskName.parse(update.task).id, update.token.epoch)
        if reservation is None:
            return 0
        core.ledger.settle(reservation, core.now, run_ms=update.run_ms, retroactive=is_current)
        return reservation.hourly_nanos

    def _reconcile_grants(self, region: str, entries: Mapping[str, InventoryEntry]) -> None:
        """Renew the grants of live runs; settle those of runs that neither side has any more."""
        core = self._core
        listed = {(name.rpartition("/")[2], entry.token.epoch) for name, entry in entries.items()}
        for reservation in core.ledger.open_at(region):
            task = core.tasks.get(reservation.task)
            run = task.run_at(region) if task is not None else None
            is_current = run is not None and run.token.epoch == reservation.epoch
            is_listed = (reservation.task, reservation.epoch) in listed
            if is_current and is_listed:
                core.ledger.keep_ahead(reservation, core.now)
            elif not is_current and not is_listed:
                core.ledger.settle(reservation, core.now, run_ms=None, retroactive=False)

    def _acked(self, region: str, ack: AssignAck) -> None:
        core, held = self._core, self._held(region, ack.task, ack.epoch)
        if held is None or ack.accepted:
            return
        task, run = held
        if run.state is not RunState.ASSIGNED and task.state is not TaskState.CANCELLING:
            return  # a refusal of a repeated assignment frees nothing
        told = lifecycle.with_primary_run(task, run)
        after = lifecycle.reject_run(told, ack.reason, ack.message, core.now.utc_ms)
        if ack.reason in _REFUSED_FOR_GOOD and not after.is_final:
            after = lifecycle.exclude_region(after, region)
        core.router.rejections.note(core.router.classes.of_task(after), region, core.now.boot_ns)
        core.change(task, after, "REJECTED", region, ack.message)

    def updated(self, region: str, update: RunUpdate) -> None:
        """A region tells the whole state of a run."""
        core, held = self._core, self._held(region, update.task, update.token.epoch)
        if held is None:
            self.settle(region, update, is_current=False)
            self._learn_late(region, update)
            self.not_ours(region, update.task, update.token, update.state)
            return
        if self._is_late(region, update):
            return
        task, run = held
        if update.state is RunState.ENDED:
            self._ended(task, run, update)
            return
        is_told_by = run is task.run
        report = lifecycle.apply_update if is_told_by else lifecycle.apply_duplicate_update
        after = report(task, update, core.now.utc_ms)
        if after.run_at(region) == run and after.state is task.state:
            core.recovery.duplicates.look(task)
            return
        core.change(task, after, update.state.value, region, update.message)
        if task.state is TaskState.CANCELLING:
            self.cancel(after, region)
        elif is_told_by:
            core.recovery.duplicates.look(after)

    def _ended(self, task: Task, run: Run, update: RunUpdate) -> None:
        """A run has ended: what comes of its task, and of a run beside it."""
        core, region = self._core, run.region
        ending = core.recovery.recall.as_it_was(lifecycle.with_primary_run(task, run), update)
        after = lifecycle.end_run(ending, update, core.now.utc_ms)
        if update.outcome is Outcome.REJECTED and not after.is_final:
            after = lifecycle.exclude_region(after, region)  # a node of it found that it may not
        reason, detail = str(update.outcome), update.message
        hourly_nanos = self.settle(region, update, is_current=True)
        if update.failure_class is FailureClass.BUDGET and after.state is TaskState.PENDING:
            shortfall = core.ledger.shortfall(after, hourly_nanos, core.router.prices.of(region))
            if shortfall is not None and shortfall.final:
                reason, detail = "BUDGET_EXHAUSTED", shortfall.message
                after = lifecycle.fail_for_budget(after, detail, core.now.utc_ms)
        told_by = after.run
        assert told_by is not None, "a run that ended stays with its task"
        assert not after.is_final or told_by.n == run.n, "a result is that of the run that ended"
        beaten = [task.run_at(r) for r in task.regions if r != region and after.is_final]
        told = [f"run {r.n} at {r.region} is superseded" for r in beaten if r is not None]
        message = "; ".join(text for text in (detail, *told) if text)
        core.change(task, after, reason, region, message)
        self._send(region, RunClosed(task=update.task, token=update.token))
        for loser in beaten:
            assert loser is not None, "a task has runs where it is"
            self.not_ours(loser.region, update.task, loser.token, loser.state)

    def _is_late(self, region: str, update: RunUpdate) -> bool:
        """Whether its region has told of a later state of the run on this link."""
        newest = self._newest.setdefault(region, {})
        told = (update.token, update.revision)
        is_late = told < newest.get(update.task, told)
        if update.state is RunState.ENDED:
            newest.pop(update.task, None)
        elif not is_late:
            newest[update.task] = told
        return is_late

    def _learn_late(self, region: str, update: RunUpdate) -> None:
        """A run that was given up shunned nodes: its task shuns them when it comes back (I10)."""
        core, task = self._core, self._core.tasks.get(TaskName.parse(update.task).id)
        if task is None or update.state is not RunState.ENDED:
            return
        after = lifecycle.exclude_nodes(task, region, update, core.now.utc_ms)
        if after is not task:
            core.change(task, after, "SHUNS", region)

    def not_ours(self, region: str, name: str, token: Token, state: RunState) -> None:
        """A run that was replaced, or whose task is over: close it, or stop it."""
        if self._core.recovery.recall.may_count(region, name, token.epoch):
            return
        if state is RunState.ENDED:
            self._send(region, RunClosed(task=name, token=token))
            return
        why = "another run of its task counts"
        stop = CancelRun(task=name, epoch=token.epoch, reason=why, superseded=True)
        self._send(region, stop)

    def cancel(self, task: Task, region: str) -> None:
        """Have the run of a cancelled task at a region stopped; again is no harm."""
        run = task.run_at(region)
        assert run is not None, "a region is told to stop what it has"
        stop = CancelRun(task=str(task.name), epoch=run.token.epoch, reason=task.cancel_reason)
        self._send(region, stop)

    # --- digests ---------------------------------------------------------------------------------

    def ask_digest(self, region: str) -> None:
        """Ask a region what it has; after a restore of our store, first what it had."""
        core = self._core
        self._digests += 1
        self._digest[region] = {}
        member = core.fleet.members[region]
        core.fleet.update(
            member, inventory_id=self._digests, inventory_requested_ns=core.now.boot_ns
        )
        if not core.recovery.recall.ask(region):
            self._send(region, InventoryRequest(id=self._digests))

    def _digest_part(self, region: str, part: RunInventory) -> None:
        member = self._core.fleet.members[region]
        if part.id != member.inventory_id:
            return
        entries = self._digest.setdefault(region, {})
        entries.update((entry.task, entry) for entry in part.entries)
        if part.last:
            del self._digest[region]
            self._reconcile_grants(region, entries)
            lacking = self._reconcile(region, entries, is_restored=part.restored)
            self._core.recovery.reminders.compared(region, part, lacking)
            if part.restored:
                self._schedule()

    def _reconcile(
        self, region: str, entries: dict[str, InventoryEntry], *, is_restored: bool
    ) -> int:
        """Repair what was lost in either direction; returns how many runs the region lacks."""
        core, lacking = self._core, 0
        missed, self._missed[region] = self._missed.get(region, {}), {}
        for id_ in sorted(core.at_region.get(region, ())):
            task = core.tasks[id_]
            run = task.run_at(region)
            assert run is not None, "a task at a region has a run there"
            entry = entries.pop(str(task.name), None)
            if entry is not None and entry.token.epoch == run.token.epoch:
                self._known_to_region(task, run, entry)
                continue
            if entry is not None:
                self.not_ours(region, entry.task, entry.token, entry.state)
            if run.state is RunState.ASSIGNED and core.recovery.recall.holds(task):
                continue  # it may have been refused there, and run elsewhere
            lacking += 1
            if is_restored:
                core.offers.send_again(task, run)
            else:
                self._unknown_to_region(task, run, missed)
        for entry in entries.values():
            self.not_ours(region, entry.task, entry.token, entry.state)
        return lacking

    def is_missed(self, task: Task) -> bool:
        """Whether its region has last said that it does not know the run of a task."""
        return task.state is TaskState.UNKNOWN and task.id in self._missed.get(task.region, ())

    def _known_to_region(self, task: Task, run: Run, entry: InventoryEntry) -> None:
        """Both have the run: repeat what may have been lost on the way."""
        core = self._core
        if task.state is TaskState.CANCELLING:
            self.cancel(task, run.region)
            return
        if entry.state is not run.state or entry.token != run.token:
            core.offers.send_again(task, run)
        is_unknown = task.state is TaskState.UNKNOWN and run is task.run
        if is_unknown and entry.state is not RunState.ENDED:
            after = lifecycle.confirm_run(task, entry.state, core.now.utc_ms)
            core.change(task, after, "IN_TOUCH", task.region)
        core.recovery.duplicates.look(core.tasks[task.id])

    def _unknown_to_region(self, task: Task, run: Run, missed: Mapping[str, int]) -> None:
        """The region has no such run: it never accepted it, for it commits before it answers."""
        core = self._core
        if task.state is TaskState.CANCELLING:
            self.cancel(task, run.region)
        elif run.state is RunState.ASSIGNED:
            core.offers.send_again(task, run)
        elif run is task.run:
            since_ns = missed.get(task.id, core.now.boot_ns)
            self._missed[task.region][task.id] = since_ns
            self._missing(task, since_ns)

    def _missing(self, task: Task, since_ns: int) -> None:
        """A region without its state: as silence, for its nodes may still run what it forgot.

        A `move` run is given up at a digest after every lease is over, counted from the first
        digest that lacked it in a row; others wait for a person.
        """
        core = self._core
        message = f"{task.region} no longer knows a run that it had accepted"
        if task.state is not TaskState.UNKNOWN:
            after = lifecycle.transition(task, TaskState.UNKNOWN, core.now.utc_ms)
            core.change(task, after, "MISSING", core.replica, message)
            core.recovery.duplicates.look(after)
            return
        waited_ms = (core.now.boot_ns - since_ns) // MS
        lease_ms = max(core.timing.lease_ms, core.records[task.region].lease_ms)
        if is_move(task) and waited_ms >= core.timing.lease_wait_ms(lease_ms):
            core.change(
                task, lifecycle.lose_run(task, core.now.utc_ms, message), "LOST", core.replica
            )

    # --- silence ---------------------------------------------------------------------------------

    def tick(self) -> None:
        """Look at silent regions, and ask for the digests that are due."""
        core = self._core
        now_ns = core.now.boot_ns
        for region, member in list(core.fleet.members.items()):
            if (
                member.session
                and now_ns - member.inventory_requested_ns >= core.timing.inventory_interval_ms * MS
            ):
                self.ask_digest(region)
        for region, due_ns in sorted(self._silent.items()):
            if due_ns <= now_ns:
                self._look_at(region)
                self._silent[region] = self._next_look(region)
        self._schedule()

    def _look_at(self, region: str) -> None:
        core = self._core
        lost_ns = core.fleet.unreachable_since(region)
        assert lost_ns is not None, f"{region} is attached and counted as silent"
        if core.now.boot_ns < lost_ns + core.timing.unknown_after_ms * MS:
            return
        member = core.fleet.members.get(region)
        assert member is None or not member.session, "a region with a link is not silent"
        if member is not None and not member.is_unknown:
            core.fleet.update(member, is_unknown=True)
        for id_ in sorted(core.at_region.get(region, ())):
            if core.tasks[id_].region == region:  # and not of a run beside the one it is told by
                self._silent_task(core.tasks[id_])

    def _silent_task(self, task: Task) -> None:
        core = self._core
        if task.state in _LIVE:
            after = lifecycle.transition(task, TaskState.UNKNOWN, core.now.utc_ms)
            core.change(task, after, "UNREACHABLE", core.replica, f"{task.region} is silent")
            task = after
        core.recovery.duplicates.look(task)
        is_due = is_move(task) and core.now.boot_ns >= self.move_due(task)
        if is_due and core.recovery.guard.may_move():
            message = f"{task.region} was silent until its lease was over"
            core.change(
                task, lifecycle.lose_run(task, core.now.utc_ms, message), "LOST", core.replica
            )

    def move_due(self, task: Task) -> int:
        """The boot_ns from which the run of a `move` task may be given to another."""
        core = self._core
        assert task.spec is not None, "a live task holds its spec"
        lost_ns = core.fleet.unreachable_since(task.region)
        since = lost_ns if lost_ns is not None else core.now.boot_ns
        wanted = since + task.spec.tolerance.move_after * MS
        return max(wanted, core.fleet.lease_expiry_ns(task.region))

    def _schedule(self) -> None:
        core = self._core
        dues = [
            member.inventory_requested_ns + core.timing.inventory_interval_ms * MS
            for member in core.fleet.members.values()
            if member.session
        ]
        dues.extend(due_ns for due_ns in self._silent.values() if due_ns != _NEVER)
        self._due = min(dues, default=None)

    def _next_look(self, region: str) -> int:
        """When the silence of a region next becomes news, as boot_ns."""
        core = self._core
        lost_ns = core.fleet.unreachable_since(region)
        assert lost_ns is not None, f"{region} is attached and counted as silent"
        unknown_ns = lost_ns + core.timing.unknown_after_ms * MS
        if core.now.boot_ns < unknown_ns:
            return unknown_ns
        held = [core.tasks[id_] for id_ in core.at_region.get(region, ())]
        due_ns = min((self.move_due(task) for task in held if is_move(task)), default=_NEVER)
        if any(core.recovery.duplicates.is_due(task) for task in held):
            due_ns = core.now.boot_ns
        return max(due_ns, core.now.boot_ns + _HELD_NS)  # what is due already, the guard holds

    def _send(self, region: str, message: FromFederation) -> None:
        self._core.emit(Send(region=region, message=message))


def is_move(task: Task) -> bool:
    """Whether a task's run stops itself when its lease is over."""
    assert task.spec is not None, "a live task holds its spec"
    return task.spec.tolerance.on_disconnect is OnDisconnect.MOVE
