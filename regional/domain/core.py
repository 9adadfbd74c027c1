"""The region's decisions: one core for its pool, its queue and its runs.

`handle` is the only mutator. The parts each know one side: `session` and `assignments` the
federation, `downward` the nodes, `scheduling` the queue. They meet in `change`, which makes a run's
transition and its pending usage durable in one commit and keeps every index true.
"""

from collections.abc import Iterable, Mapping, Sequence

from intertie.metering import records
from intertie.metering.grant import SignedGrant
from intertie.metering.records import Body
from intertie.model.federation_session import HighWater
from intertie.model.lending import Lending, Quantity, Reclaim
from intertie.model.states import RunState
from intertie.ports import Now
from intertie.runtime.effects import CheckOwnership, Erase, Record, Reserve, Tick, Write
from intertie.runtime.runtime import LoadedRow
from intertie.runtime.timers import earliest
from regional.domain.admission.assignments import Assignments
from regional.domain.admission.lending import LENDING, POOL, RECLAIM, Lender
from regional.domain.admission.residency import POLICY, KnownPolicy, Residence
from regional.domain.events import (
    Assigned,
    AssignRefused,
    FederationConnected,
    FederationDisconnected,
    FederationMessage,
    LogReplayed,
    NodeConnected,
    NodeDisconnected,
    NodeMessage,
    NoFederation,
    OperatorRequest,
    PolicyReceived,
    RenewalSent,
    RestoreDetected,
    UsagePending,
)
from regional.domain.failures.owner import LEADER, KnownOwner, Leader
from regional.domain.forgetting import PurgeRuns, forget_runs
from regional.domain.nodes.circuit_breaker import NodeGuard
from regional.domain.nodes.controller import NodeController
from regional.domain.nodes.fencing import UNFENCED, Fencing
from regional.domain.nodes.leases import LEASED, Leased, Leases
from regional.domain.nodes.pool import METERED, Node, NodeAllocation, NodeRecord
from regional.domain.nodes.quarantine import QUARANTINED, Quarantine, Quarantined
from regional.domain.nodes.removal import REMOVED, Removal, Removed
from regional.domain.operator import Operator
from regional.domain.restore.in_doubt import AWAITED, Awaited, Doubts
from regional.domain.restore.reconciler import RESTORED, Restored, RestoreMarker
from regional.domain.runs.budgets import BudgetTimers
from regional.domain.runs.completion import Ends
from regional.domain.runs.deadlines import Deadlines
from regional.domain.runs.progress import Progress
from regional.domain.runs.run import RegionRun, StopRequest, key_of
from regional.domain.scheduler.loop import Scheduling
from regional.domain.scheduler.unschedulable import Stranded
from regional.domain.session import HIGH_WATER, FederationSession
from regional.domain.settings import Site, Timing

SHARD = 0
"""The shard of the pool in the region's store."""
RUN, DONE, PENDING = "run", "done", "pending"
"""Kinds of rows: runs that matter, runs that are closed, usage that waits for the sequencer."""
GRANT = "grant"
"""Kind of rows: the grant of a run as it came, for a federation that has lost it."""
REQUESTS = "request"
"""The space of request_ids."""
LISTED = "runs"
"""The scope of all runs: an operator lists them over projects, in the order of `RegionRun.ord`."""
MS = 1_000_000


class RegionCore:
    """See the module's text."""

    def __init__(
        self, loaded: Iterable[LoadedRow], now: Now, *, site: Site, timing: Timing
    ) -> None:
        self.site = site
        self.timing = timing
        self.now = now
        self.started_ns = now.boot_ns
        self.runs: dict[str, RegionRun] = {}
        self.by_task: dict[str, str] = {}
        self.nodes: dict[str, Node] = {}
        self.held: dict[str, NodeAllocation] = {}
        self.running = 0
        self._out: list[object] = []
        self._pending = 0
        self.scheduling = Scheduling(self)
        self.session = FederationSession(self)
        self.owner = KnownOwner(self)
        self.assignments = Assignments(self)
        self.leases = Leases(self)
        self.downward = NodeController(self)
        self.ends = Ends(self)
        self.progress = Progress(self)
        self.fencing = Fencing(self)
        self.removal = Removal(self)
        self.quarantine = Quarantine(self)
        self.breaker = NodeGuard(self)
        self.stranded = Stranded(self)
        self.restore = Restored(self)
        self.doubts = Doubts(self)
        self.lender = Lender(self)
        self.residency = Residence(self)
        self.operator = Operator(self)
        self.deadlines = Deadlines(self)
        self._budgets = BudgetTimers(timing.notice_ms)
        for row in loaded:
            self._load(row)
        self.downward.watch_silence_from_start()

    def _load(self, row: LoadedRow) -> None:
        if row.kind == UNFENCED:
            assert isinstance(row.value, RegionRun), "a row of a placement holds its run"
            self.fencing.load(row.value)
        if row.kind == REMOVED:
            assert isinstance(row.value, Removed), "of a node that was declared dead"
            self.removal.load(row.value)
        if row.kind == HIGH_WATER:
            assert isinstance(row.value, HighWater), "a mark of the federation"
            self.session.high_water = row.value
        if row.kind == LEADER:
            assert isinstance(row.value, Leader), "the newest owner of the federation's shards"
            self.owner.newest = row.value
        if row.kind == METERED:
            assert isinstance(row.value, NodeRecord), "until when a node was metered"
            held = self.held_by(row.value.node)
            held.metered_until_ms, held.is_known = row.value.until_ms, True
        if row.kind == LEASED:
            assert isinstance(row.value, Leased), "how long leases were"
            self.leases.load(row.value)
        if row.kind in (RESTORED, AWAITED):
            assert isinstance(row.value, RestoreMarker | Awaited), "the store is an older copy"
            self.restore.load(row.value)
        if row.kind == QUARANTINED:
            assert isinstance(row.value, Quarantined), "of a node that is set aside"
            self.quarantine.load(row.value)
        if row.kind in (LENDING, RECLAIM, POOL):
            assert isinstance(row.value, Lending | Reclaim | Quantity), "of what is lent"
            self.lender.load(row.value)
        if row.kind == POLICY:
            assert isinstance(row.value, KnownPolicy), "the row of the policy"
            self.residency.load(row.value)
        if row.kind == RUN:
            assert isinstance(row.value, RegionRun), "a row of a run holds one"
            assert row.key == row.value.key, "a row has the key of its run"
            self._index(row.value)
            self.deadlines.waits(row.value)

    @property
    def deadline(self) -> int | None:
        """The next instant at which a Tick has something to do, as boot_ns."""
        return earliest(
            self.session.deadline,
            self.downward.deadline,
            self.lender.deadline,
            self.deadlines.deadline,
            self._budgets.deadline,
            self.breaker.deadline,
            self.doubts.deadline,
            self.stranded.deadline,
            self.scheduling.deadline,
        )

    def handle(self, event: object, now: Now) -> Sequence[object]:
        """Apply one event; see `regional.domain.events`."""
        self.breaker.woke(now)
        self.now, self._out, self._pending = now, [], 0
        match event:
            case NodeMessage():
                self.downward.heard(event)
            case Assigned() | AssignRefused():
                self.assignments.heard(event)
            case FederationMessage():
                self.session.heard(event)
            case RenewalSent() | FederationConnected() | FederationDisconnected():
                self.session.link_event(event)
            case PolicyReceived():
                self.residency.heard(event)
            case RestoreDetected() | LogReplayed() | NoFederation():
                self.restore.told(event)
            case PurgeRuns():
                forget_runs(self, event, SHARD, (DONE, GRANT))
            case NodeConnected() | NodeDisconnected():
                self.downward.link_event(event)
            case _ if isinstance(event, OperatorRequest):
                self.operator.ordered(event)
            case Tick():
                self.breaker.tick()
                self.session.tick()
                self.doubts.tick()
                self.downward.tick()
                self.lender.tick()
                self.deadlines.tick()
                self._check_budgets()
                self.stranded.tick()
                self.scheduling.tick()
            case _:
                raise AssertionError(f"unknown event {event!r}")
        self.scheduling.place()
        return self._effects()

    def _check_budgets(self) -> None:
        for run, action in self._budgets.due(self.runs, self.now):
            if isinstance(action, StopRequest):
                self.downward.stop(run, action)
            else:
                self.session.send(action)

    def _effects(self) -> Sequence[object]:
        """All that the present event has come to."""
        if self._pending:
            self.emit(UsagePending(count=self._pending))
        if self._out and self.site.is_shared:
            # Who was followed and does not know it would grant leases that the next one does not
            # count, and disown the runs that the next one has begun.
            self.emit(CheckOwnership(SHARD))
        return self._out

    def emit(self, effect: object) -> None:
        """Add an effect to those of the present event."""
        self._out.append(effect)

    # --- state -----------------------------------------------------------------------------------

    def change(
        self, before: RegionRun | None, after: RegionRun, bodies: Sequence[Body] = ()
    ) -> None:
        """Make a run's transition durable, with its pending usage, in one commit."""
        key = after.key
        if before is not None:
            assert before.key == key, "a run keeps its task and epoch"
            assert before.token <= after.token, "tokens grow (I4)"
            assert before.revision < after.revision, "each change is a new revision"
            present = self.runs.get(key)
            assert present is before or present == before, "a change of an outdated state"
        is_same = before is None or (before.node, before.token) == (after.node, after.token)
        if before is not None and before.node and not is_same:
            self._release(before)
        if not after.is_live and after.node:
            self._release(after)
        self._index(after)
        self.emit(Write(SHARD, RUN, key, after, LISTED, after.ord))
        if before is None or before.state is not after.state:
            fact = {"task": after.task, "token": str(after.token), "state": after.state.value}
            fact |= _why(after)
            self.emit(Record(SHARD, key, after.project, fact))
        for body in bodies:
            self.pend(body)

    def keep_grant(self, run: RegionRun, signed: SignedGrant | None) -> None:
        """Keep the grant of a new run, for as long as the run."""
        if signed is not None:
            self.emit(Write(SHARD, GRANT, run.key, signed))

    def pend(self, body: Body) -> None:
        """Add pending usage."""
        rid = body["rid"]
        assert body["region"] == self.site.region, "a region meters itself only"
        self.emit(Write(SHARD, PENDING, rid, records.pending_bytes(body)))
        self._pending += 1

    def over(self, run: RegionRun) -> None:
        """A rank has ended: with the last one, a run that nobody else hears of is closed."""
        if run.native and not self.lives(run):
            self.close(run)

    def lives(self, run: RegionRun) -> bool:
        """Whether any rank of a run has not ended."""
        return any(rank.is_live for rank in self.ranks(run))

    def close(self, run: RegionRun) -> None:
        """Forget an ended run that nobody must hear of any longer; its rows are kept as done."""
        if self.by_task.get(run.task) == key_of(run.task, run.token.epoch):
            del self.by_task[run.task]
        for rank in self.ranks(run):
            assert not rank.is_live, "close of a live run"
            del self.runs[rank.key]
            self.emit(Erase(SHARD, RUN, rank.key))
            self.rewrite(rank)

    def rewrite(self, run: RegionRun) -> None:
        """Keep the row of a closed run."""
        assert run.key not in self.runs, "a run that is kept is changed"
        self.emit(Write(SHARD, DONE, run.key, run, LISTED, run.ord))

    def run_of(self, task: str) -> RegionRun | None:
        """The newest run of a task here: its first rank."""
        key = self.by_task.get(task)
        return self.runs.get(key) if key is not None else None

    def ranks(self, run: RegionRun) -> tuple[RegionRun, ...]:
        """All ranks of a run as they are now, in order."""
        if run.resources.nodes == 1:
            return (self.runs.get(run.key, run),)
        epoch = run.token.epoch
        keys = (key_of(run.task, epoch, rank) for rank in range(run.resources.nodes))
        return tuple(self.runs[key] for key in keys if key in self.runs)

    def node_of(self, id_: str) -> Node | None:
        """A node, if it has attached in this life of the region."""
        return self.nodes.get(id_)

    def _index(self, run: RegionRun) -> None:
        key = run.key
        self.runs[key] = run
        newest = self.by_task.get(run.task)
        if not run.rank and (newest is None or self.runs[newest].token.epoch <= run.token.epoch):
            self.by_task[run.task] = key
        if run.node and run.is_live:
            held = self.held_by(run.node)
            self.running += key not in held.runs
            held.put(run)
        self.scheduling.index(run)
        self._budgets.watch(run, self.now)
        if run.state is RunState.QUEUED:
            self.deadlines.waits(run)

    def held_by(self, node: str) -> NodeAllocation:
        """What holds a node, whether it has attached or not."""
        held = self.held.get(node)
        if held is None:
            held = self.held[node] = NodeAllocation()
        return held

    def know(self, node: str) -> None:
        """Keep that there is such a node: after a restore it is waited for."""
        held = self.held_by(node)
        if not held.is_known:
            held.is_known = True
            metered = NodeRecord(node=node, until_ms=held.metered_until_ms)
            self.emit(Write(SHARD, METERED, node, metered))

    def _release(self, run: RegionRun) -> None:
        held = self.held_by(run.node)
        self.running -= run.key in held.runs
        if held.drop(run.key):
            metered = NodeRecord(node=run.node, until_ms=held.metered_until_ms)
            self.emit(Write(SHARD, METERED, run.node, metered))
        assert self.running >= 0, "more runs ended than were placed"
        self.lender.left()
        self.scheduling.freed()

    def reserve(self, request_id: str, digest: str, result: str) -> None:
        """Remember what a request made, in the commit of its effect."""
        self.emit(Reserve(SHARD, REQUESTS, request_id, digest, result))


def _why(run: RegionRun) -> Mapping[str, str]:
    """Who wanted it so, and why, of a run that is being stopped or is over."""
    if run.stop is not None:
        return {"cause": run.stop.cause, "reason": run.stop.reason}
    return {"cause": run.cause, "reason": run.message} if run.outcome is not None else {}
