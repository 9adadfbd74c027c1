"""Keep enough copies of checkpoints and outputs, and hand over the data of regions that leave.

`_reconcile` compares one task with what it should have. A holder is recorded in the task before it
is asked, so that a deletion reaches it. Its snapshot is recorded when it is complete, and only then
may the holder delete an older one. See docs/reference/checkpoints.md.
"""

import heapq
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from federation.domain.copies.departures import MAX_ENDED, Departures
from federation.domain.copies.fallback import CopyFallback
from federation.domain.copies.holders import GRACE_NS, NO_HOLDER, CopyHolders
from federation.domain.copies.holdings import (
    DEFAULT_COPIES,
    Holding,
    copy_at,
    holdings_of,
    successors,
    wanted_copies,
    wants_output_copies,
    with_copy,
    with_primary,
    with_results_copy,
)
from federation.domain.copies.inputs import TaskInputs
from federation.domain.copies.transfers import (
    BACKOFF_NS,
    BAD_DATA,
    CopyTransfer,
    CopyTransfers,
)
from federation.domain.effects import EffectBuffer
from federation.domain.regions.fleet import Fleet
from federation.domain.regions.registry import RegionRecord, RegionRegistry
from federation.domain.routing.router import Router
from federation.domain.rows import COPYING
from federation.domain.tasks.lifecycle import spec_of
from federation.domain.tasks.store import TaskStore
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_S
from intertie.base.values import changed
from intertie.errors import Reason
from intertie.model.copies import COPY_MISSING, CopyRequest, CopyStatus, ReleaseCopy
from intertie.model.outputs import continued_runs, runs_with_outputs
from intertie.model.pool import Summary
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import CheckpointCopy, CheckpointOrigin, Run, Task
from serverlib.runtime.timers import earliest

LAST_COPY_NS = 600 * NS_PER_S
"""How long after the end of a task a holder is sought for its last snapshot and its outputs."""
_MAX_RECENT = 256


@dataclass(slots=True)
class _CopyState:
    """What is known about a task besides its stored copies. Times are boot_ns."""

    due_ns: int = 0
    ended_ns: int = 0
    backoff_ns: dict[str, int] = field(default_factory=dict)
    confirmed: dict[str, str] = field(default_factory=dict)
    """The incarnation of each holder that last confirmed its copy."""
    confirmed_results: dict[tuple[str, int], str] = field(default_factory=dict)
    """The same for the results of a run, by holder and run number."""
    failed_run: int = 0
    """A run that could not fetch or restore the checkpoint from its current primary region."""
    bad_snapshot: Holding | None = None
    """A snapshot that a holder found to be missing or damaged."""
    reported: set[tuple[str, str]] = field(default_factory=set)
    """The problems that already have an event."""
    lacks_holder: bool = False
    """Whether the current reconciliation has found no region for a required copy."""
    warn_ns: int = 0
    """When that becomes an event, or 0."""
    is_checkpoint_spare: bool = False


class CopyController:
    """Asks regions to make and release copies, and lets tasks fall back to a copy."""

    def __init__(
        self,
        effects: EffectBuffer,
        timing: Timing,
        fleet: Fleet,
        registry: RegionRegistry,
        router: Router,
        tasks: TaskStore,
        requeue: Callable[[str], None],
    ) -> None:
        self._effects = effects
        self._fleet = fleet
        self._registry = registry
        self._tasks = tasks
        self.holders = holders = CopyHolders(effects, fleet, registry, router)
        self.transfers = transfers = CopyTransfers(effects, fleet)
        self.departures = Departures(effects, registry, tasks, holders, transfers, self._mark)
        self.fallback = CopyFallback(effects, timing, fleet, tasks, holders)
        self.inputs = TaskInputs(effects, tasks, holders, self._mark, requeue)
        self._states: dict[str, _CopyState] = {}
        self._dirty: dict[str, None] = {}
        self._queued: dict[tuple[str, str, bool], dict[str, None]] = {}
        """The tasks that wait for a busy holder, in order, by the arguments of `has_capacity`."""
        self._ended: dict[str, Task] = {}
        """The final tasks whose last snapshot or outputs are still to be copied."""
        self._ended_counts: Counter[tuple[str, bool]] = Counter()
        """The number of those tasks, by `_limit_key`."""
        self._recent: dict[str, Task] = {}
        """Ended tasks that were recently written to the store, by ID, oldest first."""
        self._timers: list[tuple[int, str]] = []
        self._review_ns: int | None = None
        self._terms: dict[str, object] = {}
        """The session and lending terms of each region that supports copies."""

    @property
    def deadline(self) -> int | None:
        """When the next tick is needed (boot_ns)."""
        timer_ns = self._timers[0][0] if self._timers else None
        return earliest(timer_ns, self._review_ns, self.departures.deadline)

    def load(self, task: Task) -> None:
        """Continue to copy the data of a final task after a restart."""
        self._ended[task.id] = task
        self._ended_counts[_limit_key(task)] += 1
        self._states[task.id] = _CopyState(ended_ns=self._effects.now.boot_ns)
        self._mark(task.id)

    def newest(self, tasks: Iterable[Task]) -> tuple[Task, ...]:
        """Return final tasks with the copies that were recorded since an adapter read them."""
        versions = ((task, self._recent.get(task.id, task)) for task in tasks)
        return tuple(max(pair, key=lambda task: task.version) for pair in versions)

    # --- events ----------------------------------------------------------------------------------

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Note a task that has data to copy. It is reconciled at the end of the event."""
        self.departures.on_task_change(before, after)
        has_data = after.checkpoint is not None or after.copies or wants_output_copies(after)
        if not has_data and after.id not in self._states:
            return
        self._mark(after.id)
        run, state = after.run, self._states.setdefault(after.id, _CopyState())
        # A task that is loaded has a backoff unless it has already switched to another holder.
        is_returned = not after.region and (after.backoff if before is None else before.region)
        if is_returned and run is not None and run.failure_class is FailureClass.CHECKPOINT:
            state.failed_run = run.n
        if state.bad_snapshot and before is not None and before.checkpoint != after.checkpoint:
            state.bad_snapshot = None
            state.backoff_ns.clear()  # The holders were not at fault.
        if not after.is_final:
            self._remove_ended(after.id)
        elif len(self._registry.records) > 1 and self._may_wait(after):
            self._store_ended(after)
            state.ended_ns = self._effects.now.boot_ns
        else:
            self._make_copies_spare(after)
            if not self._may_wait(after):
                self._report(after, "", "LIMIT", "cannot make a copy: too many tasks wait for one")

    def on_tasks_deleted(self, ids: Iterable[str]) -> None:
        """Stop copying the data of final tasks."""
        for task_id in ids:
            self.inputs.on_deleted(task_id)
            self._recent.pop(task_id, None)
            if task_id not in self._tasks.live:
                self.departures.forget(task_id)
            self._remove_ended(task_id)

    def on_region_change(self, before: RegionRecord | None, record: RegionRecord) -> None:
        """Review all tasks after the state of a region has changed."""
        self.departures.on_region_change(before, record)
        if before is not None and before.state is not record.state:
            self._dirty.update(dict.fromkeys(self._states))

    def on_summary(self, summary: Summary) -> None:
        """Review all tasks when a region is ready, or lends to other projects or data classes."""
        member, lending = self._fleet.members[summary.region], summary.lending
        terms = (
            member.session,
            lending and (lending.projects, lending.home_projects, lending.data_classes),
        )
        if member.hello.copy_bytes is not None and self._terms.get(summary.region) != terms:
            self._terms[summary.region] = terms
            for state in self._states.values():
                state.backoff_ns.pop(summary.region, None)
            self.review()

    def on_session_change(self, region: str) -> None:
        """Check at once which inputs can be reached, before their readers are routed."""
        for task in self.inputs.producers.values():
            if any(region in (run.stored_at, *run.copied_to) for run in task.runs):
                self._mark(task.id)

    def on_session_close(self, region: str) -> None:
        """Also look for other copies than those in that region."""
        self.on_session_change(region)
        self.review()

    def review(self) -> None:
        """Reconcile all tasks soon. The delay combines the changes of many regions."""
        if self._terms and self._states and self._review_ns is None:
            self._review_ns = self._effects.now.boot_ns + NS_PER_S // 2

    def tick(self) -> None:
        """Note the tasks whose timers are due."""
        now_ns = self._effects.now.boot_ns
        self.departures.tick()
        if self._review_ns is not None and self._review_ns <= now_ns:
            self._review_ns = None
            self._dirty.update(dict.fromkeys(self._states))
        while self._timers and self._timers[0][0] <= now_ns:
            due_ns, task_id = heapq.heappop(self._timers)
            if (state := self._states.get(task_id)) is not None and state.due_ns == due_ns:
                state.due_ns = 0
                self._mark(task_id)

    def on_status(self, region: str, status: CopyStatus) -> None:
        """Apply the progress or result of a transfer."""
        transfer = self.transfers.on_status(region, status)
        if transfer is None or not status.done:
            return
        if transfer in self.transfers.of_task(transfer.task):
            self.transfers.advance(transfer)
        elif isinstance(transfer.request, CopyRequest) and transfer.request.secret:
            self.departures.secrets.on_result(transfer, transfer.result(status))
        elif (task := self._find(transfer.task)) is not None:
            self._on_result(task, transfer, transfer.result(status))
        if transfer.task in self._states:
            self._mark(transfer.task)

    def _on_result(self, task: Task, transfer: CopyTransfer, status: CopyStatus) -> None:
        if status.error:
            self._on_failure(task, transfer, status.error, status.message)
        elif isinstance(transfer.request, ReleaseCopy):
            self._save(task, with_copy(task, transfer.holder, None))
        elif transfer.payload:
            self._on_payload_copied(task, transfer)
        elif transfer.request.run:
            self._on_results_copied(task, transfer)
        else:
            self._on_checkpoint_copied(task, transfer, status)

    def reconcile(self) -> None:
        """Reconcile the noted tasks. Those that have waited for a holder go first."""
        self.inputs.request_reads()
        for key, queue in list(self._queued.items()):
            while queue and self.transfers.has_capacity(*key):
                task_id = next(iter(queue))
                del queue[task_id]
                self._reconcile(task_id)
                self._queued[key] = self._queued.pop(key)  # Projects take turns.
            if not queue:
                del self._queued[key]
        while self._dirty:
            dirty, self._dirty = self._dirty, {}
            for task_id in dirty:
                self._reconcile(task_id)

    # --- one task --------------------------------------------------------------------------------

    def _reconcile(self, task_id: str) -> None:
        task = self._find(task_id)
        if task is None:
            for transfer in self.transfers.of_task(task_id):
                self._cancel(transfer)
            self._states.pop(task_id, None)
            self.departures.problems.pop(task_id, None)
            return
        self._states.setdefault(task_id, _CopyState())
        self._check_reachable(task)
        if not (self._terms or self.holders.leaving or task.copies or task_id in self._ended):
            return
        # Each step may store a new version, and may finish the handover of a final task.
        for step in (
            self._check_transfers,
            self._fall_back,
            self._copy_checkpoint,
            self._hand_over_payload,
            self._hand_over_results,
            self._copy_outputs,
            self._check_copies,
            self._report_lack_of_holder,
            self._check_last_copy,
        ):
            if (task := self._find(task_id)) is not None:
                step(task)
        for transfer in self.transfers.of_task(task_id):
            self._wake_at(task_id, transfer.deadline)

    def _check_transfers(self, task: Task) -> None:
        for transfer in self.transfers.of_task(task.id):
            request = transfer.request
            source = request.source.region if isinstance(request, CopyRequest) else transfer.holder
            has_source = source in self.holders.leaving or self._is_safe(task, source)
            is_copy = isinstance(request, CopyRequest)
            is_refused = is_copy and not self.holders.may_hold(task, transfer.holder)
            if is_refused or not has_source or not self._is_safe(task, transfer.holder):
                self._cancel(transfer)
            elif stall := self.transfers.advance(transfer):
                self._cancel(transfer)
                self._on_failure(task, transfer, "STALLED", stall)

    def _fall_back(self, task: Task) -> None:
        state = self._states[task.id]
        if due_ns := self.fallback.reconcile(task, state.failed_run, state.bad_snapshot):
            self._wake_at(task.id, due_ns)
        if self._tasks.live.get(task.id) is not task:
            state.failed_run = 0

    def _copy_checkpoint(self, task: Task) -> None:
        """Ask one more region for the newest snapshot that can be fetched, if too few have it."""
        holdings = holdings_of(task)
        source = next((each for each in holdings if self.holders.is_connected(each.region)), None)
        if source is None:
            return
        wanted = self._wanted_copies(task)
        lefts = (self.departures.checkpoint_left(task, region) for region in self._leaving())
        if left := next(filter(None, lefts), None):
            source = left
            wanted = 1
            holdings = successors(task, left)
        is_handover = source.region in self.holders.leaving
        have = {h.region for h in holdings if h.position >= source.position}
        have = {region for region in have if self._counts_as_holder(task, region)}
        busy = {t.holder for t in self.transfers.of_task(task.id) if t.source is not None}
        if len(have | busy) >= wanted:
            return
        holder = self._choose(task, source.region, source.checkpoint.size, have | busy)
        if not holder:
            return
        old = copy_at(task, holder)
        held = old.checkpoint if old is not None and not old.is_abandoned else None
        snapshots = source.checkpoint.snapshots
        request = changed(
            self.holders.request(str(task.name), spec_of(task), source.origin),
            snapshots=snapshots if is_handover else snapshots[:1],
            keep=held.snapshots[0] if held else None,
            proof_for=holder if is_handover else "",
        )
        if old is None:
            empty = CheckpointCopy(origin=changed(source.origin, region=holder))
            self._save(task, with_copy(task, holder, empty))
        self.transfers.start(task.id, holder, request, source)
        self._mark(task.id)

    def _wanted_copies(self, task: Task) -> int:
        """Return how many regions should have the checkpoint, apart from a handover."""
        if task.checkpoint is None or task.members is not None:
            return 0
        if task.is_final and (task.id not in self._ended or task.checkpoint.is_inherited):
            return 0
        return wanted_copies(spec_of(task))

    def _report_lack_of_holder(self, task: Task) -> None:
        """Report it only if it lasts, because a region that restarts is back within seconds."""
        state, now_ns = self._states[task.id], self._effects.now.boot_ns
        if not state.lacks_holder:
            state.warn_ns = 0
            return
        state.lacks_holder = False
        state.warn_ns = state.warn_ns or now_ns + GRACE_NS
        if now_ns < state.warn_ns:
            self._wake_at(task.id, state.warn_ns)
        else:
            self._report(task, "", "NO_HOLDER", f"cannot make a copy: {NO_HOLDER}")

    def _check_last_copy(self, task: Task) -> None:
        """Drop a final task from memory when its data is copied, or no region takes it."""
        if task.id not in self._ended:
            return
        holdings = holdings_of(task)
        count = sum(each.position == holdings[0].position for each in holdings)
        lacks_copy = count < self._wanted_copies(task)
        transfers = self.transfers.of_task(task.id)
        if not lacks_copy and all(transfer.request.run for transfer in transfers):
            self._make_copies_spare(task)  # The outputs may need the space.
        if transfers or any(task.id in queue for queue in self._queued.values()):
            return
        due_ns = self._states[task.id].ended_ns + LAST_COPY_NS
        if (lacks_copy or self._runs_to_copy(task)) and self._effects.now.boot_ns < due_ns:
            self._wake_at(task.id, due_ns)
            return
        self._remove_ended(task.id)
        self._make_copies_spare(task)

    def _make_copies_spare(self, task: Task) -> None:
        """Let full holders delete the copies of a task that has succeeded."""
        state = self._states[task.id]
        if task.state is not TaskState.SUCCEEDED or state.is_checkpoint_spare:
            return
        state.is_checkpoint_spare = True
        for copy in task.copies:
            if copy.origin != task.checkpoint_origin and not copy.is_proven:
                self._effects.send(copy.region, ReleaseCopy(task=str(task.name), when_full=True))

    def _leaving(self) -> list[str]:
        return sorted(filter(self.holders.is_connected, self.holders.leaving))

    def _hand_over_payload(self, task: Task) -> None:
        """Ask even a region that already has the payload, because only a proof shows that."""
        for region in self._leaving():
            ref = self.departures.payload_left(task, region)
            if ref is None or any(each.payload for each in self.transfers.of_task(task.id)):
                continue
            if holder := self._choose(task, region, 0, set(), having=ref.regions):
                if holder not in (asked := task.asked_for_payload):
                    self._save(task, changed(task, asked_for_payload=(*asked, holder)))
                request = changed(self._request(task, region), payload=ref.sha256, proof_for=holder)
                self.transfers.start(task.id, holder, request)

    def _hand_over_results(self, task: Task) -> None:
        if any(transfer.request.run for transfer in self.transfers.of_task(task.id)):
            return
        for region in self._leaving():
            for run in self.departures.results_left(task, region)[-1:]:
                size = sum(file.size for file in run.outputs)
                if holder := self._choose(task, region, size, set(), run.n):
                    request = changed(self._request(task, region, run.n), proof_for=holder)
                    self._start_results_copy(task, run, holder, request)
                return

    def _start_results_copy(self, task: Task, run: Run, holder: str, request: CopyRequest) -> None:
        if holder not in run.asked_to_copy:
            asked = changed(run, asked_to_copy=(*run.asked_to_copy, holder))
            runs = tuple(asked if each.n == run.n else each for each in task.runs)
            self._save(task, changed(task, runs=runs))
        is_continued = run.n in continued_runs(task.runs)
        self.transfers.start(task.id, holder, changed(request, is_continued=is_continued))

    def _check_reachable(self, task: Task) -> None:
        """Make the readers of a producer wait while no connected region has its outputs."""
        confirmed = self._states[task.id].confirmed_results
        if task.id not in self.inputs.producers:
            confirmed.clear()  # Its holders may delete their copies from now on.
            return
        unreachable = ""
        for run in runs_with_outputs(task.runs):
            copies = [region for region in run.copied_to if (region, run.n) in confirmed]
            if not any(map(self.holders.is_connected, (run.stored_at, *copies))):
                unreachable = run.stored_at
        self.inputs.set_unreachable(task.id, unreachable)

    def _runs_to_copy(self, task: Task) -> list[Run]:
        """Return the runs of a task that has just ended whose outputs can still get a copy."""
        if task.id not in self._ended or not wants_output_copies(task):
            return []
        return [
            run
            for run in runs_with_outputs(task.runs)
            if not run.copied_to
            and self.holders.eligible(task.project, spec_of(task), run.stored_at)
        ]

    def _copy_outputs(self, task: Task) -> None:
        """Keep new outputs, and those that live tasks read, in two regions. Runs take turns."""
        is_read = task.id in self.inputs.producers and wanted_copies(spec_of(task)) != 1
        for run in reversed(runs_with_outputs(task.runs) if is_read else self._runs_to_copy(task)):
            if any(transfer.request.run for transfer in self.transfers.of_task(task.id)):
                return
            self._copy_outputs_of(task, run)

    def _copy_outputs_of(self, task: Task, run: Run) -> None:
        have = {r for r in (run.stored_at, *run.copied_to) if self._counts_as_holder(task, r)}
        confirmed = self._states[task.id].confirmed_results
        for region in filter(self.holders.is_connected, run.copied_to):
            incarnation = self._fleet.members[region].hello.incarnation
            is_due = region in have and confirmed.get((region, run.n)) != incarnation
            if is_due and not self._is_backing_off(task, region):
                if self._has_capacity(task, region):
                    request = changed(self._request(task, region, run.n), check_only=True)
                    self.transfers.start(task.id, region, request)
                return
        if len(have) >= min(DEFAULT_COPIES, len(self._terms)):
            return
        source = self.holders.readable_run(run).stored_at
        is_handed_over = source == run.stored_at and source in self.holders.leaving
        if self.holders.is_connected(source) and not is_handed_over:
            size = sum(file.size for file in run.outputs)
            is_spare = task.id not in self.inputs.producers
            if holder := self._choose(task, source, size, have - {source}, run.n, is_spare):
                self._start_results_copy(task, run, holder, self._request(task, source, run.n))

    def _check_copies(self, task: Task) -> None:
        """Release a copy that is no longer needed, or have a restarted holder confirm its own."""
        busy = {t.holder for t in self.transfers.of_task(task.id) if not t.request.run}
        state = self._states[task.id]
        for copy in () if task.is_final else task.copies:
            region, held = copy.region, copy.checkpoint
            if region in busy:
                continue
            if held is not None and self._is_surplus(task, copy):
                after = with_copy(task, region, CheckpointCopy(origin=copy.origin))
                is_gone = self.holders.is_gone(region)
                message = f"{region} is gone, with its copy of snapshot {held.step}"
                self._save(task, after, "COPY_LOST" if is_gone else "", message)
                return
            if not self.holders.is_connected(region) or self._is_backing_off(task, region):
                continue
            if held is None:
                self.transfers.start(task.id, region, ReleaseCopy(task=str(task.name)))
            elif not self.holders.may_hold(task, region):
                continue  # It is released when a permitted region has the snapshot.
            elif state.confirmed.get(region) != self._fleet.members[region].hello.incarnation:
                request = self.holders.request(str(task.name), spec_of(task), copy.origin)
                self.transfers.start(task.id, region, changed(request, keep=held.snapshots[0]))

    def _is_surplus(self, task: Task, copy: CheckpointCopy) -> bool:
        assert copy.checkpoint is not None, "the copy is complete"
        primary = task.checkpoint_origin
        is_leaving = primary is not None and primary.region in self.holders.leaving
        if copy.origin == primary or (copy.is_proven and is_leaving):
            return False
        position = copy.checkpoint.token, copy.checkpoint.step
        regions = {
            holding.region
            for holding in holdings_of(task)
            if holding.origin != copy.origin
            and holding.position >= position
            and self.holders.is_safe(holding.region)
            and self.holders.may_hold(task, holding.region)
            and self.holders.is_connected(holding.region)
        }
        is_unwanted = self.holders.is_gone(copy.region) or not self.holders.may_hold(
            task, copy.region
        )
        needed = 1 if is_unwanted else max(1, wanted_copies(spec_of(task)))
        return len(regions) >= needed

    def _choose(
        self,
        task: Task,
        source: str,
        size: int,
        skip: set[str],
        run: int = 0,
        is_spare: bool = False,
        having: tuple[str, ...] = (),
    ) -> str:
        """Return the region to ask now, or "". An earlier holder needs only the changed files."""
        permitted = self.holders.permitted(task.project, spec_of(task), source, size, having)
        releasing = {t.holder for t in self.transfers.of_task(task.id) if t.request.run == run}
        regions = [region for region in permitted if region not in skip]
        spec = spec_of(task).checkpoint
        earlier = {copy.region for copy in task.copies if copy.checkpoint is not None}
        is_falling_behind = bool(earlier) and len(skip) < 2 and earlier.isdisjoint(skip)
        is_required = not skip or is_falling_behind or (spec is not None and bool(spec.copies))
        if not regions and is_required:
            self.departures.problems[task.id] = NO_HOLDER
            self._states[task.id].lacks_holder = True

        def rank(region: str) -> tuple[bool, bool]:
            is_new = region not in (having or earlier)
            return self.holders.refuses_runs(region, task.project), is_new

        for region in sorted(regions, key=rank):
            if self._is_backing_off(task, region):
                continue
            if region in releasing or not self._has_capacity(task, region, is_spare):
                return ""
            self.departures.problems.pop(task.id, None)
            return region
        return ""

    def _has_capacity(self, task: Task, holder: str, is_spare: bool = False) -> bool:
        """Return whether a holder takes another request now. If not, queue the task for it."""
        has_capacity = self.transfers.has_capacity(holder, task.project, is_spare)
        if not has_capacity:
            self._queued.setdefault((holder, task.project, is_spare), {})[task.id] = None
        return has_capacity

    def _request(self, task: Task, source: str, run: int = 0) -> CopyRequest:
        origin = CheckpointOrigin(task=str(task.name), run=run, region=source)
        request = self.holders.request(origin.task, spec_of(task), origin)
        return changed(request, run=run, since_ms=task.ended_ms or request.since_ms)

    # --- results of transfers --------------------------------------------------------------------

    def _on_checkpoint_copied(self, task: Task, transfer: CopyTransfer, status: CopyStatus) -> None:
        holder, source = transfer.holder, transfer.source
        request = transfer.request
        assert isinstance(request, CopyRequest), "a release copies nothing"
        state = self._states[task.id]
        state.confirmed[holder] = self._fleet.members[holder].hello.incarnation
        if source is None:
            return
        state.reported = {each for each in state.reported if each[0] not in ("", holder)}
        has_both = len(request.snapshots) > 1 and not status.lacks_previous
        kept = None if request.keep == request.snapshots[0] else request.keep
        old, primary = copy_at(task, holder), task.checkpoint_origin
        old_writers = changed(task, checkpoint=old.checkpoint).writers if old else ()
        if not set(old_writers) <= set(changed(task, checkpoint=source.checkpoint).writers):
            kept = None  # The task has discarded it, and the new token would hide who wrote it.
        held = changed(source.checkpoint, previous=request.snapshots[1] if has_both else kept)
        copy = CheckpointCopy(
            origin=changed(source.origin, region=holder),
            checkpoint=held,
            is_proven=transfer.is_handover,
        )
        after = with_copy(task, holder, copy)
        if old is not None and old.is_primary and old.origin == primary:
            return  # The task fell back to this holder meanwhile. It has kept that snapshot.
        is_current = source.origin == primary and source.checkpoint == task.checkpoint
        if task.is_final and transfer.is_handover and is_current:
            after = with_primary(after, Holding(copy.origin, held))
        is_first = request.keep is None
        message = f"{holder} has a copy of snapshot {held.step}"
        self._save(task, after, "CHECKPOINT_COPIED" if is_first else "", message)

    def _on_payload_copied(self, task: Task, transfer: CopyTransfer) -> None:
        # The start of a workspace may have replaced the payload.
        if (ref := task.payload) is not None and ref.sha256 == transfer.payload:
            moved = changed(ref, regions=transfer.replace_source(ref.regions))
            message = f"{transfer.holder} now keeps the task's command and files"
            self._save(task, changed(task, moved_payload=moved), "PAYLOAD_HANDED_OVER", message)

    def _on_results_copied(self, task: Task, transfer: CopyTransfer) -> None:
        holder = transfer.holder
        n = transfer.request.run
        if not transfer.is_handover:
            incarnation = self._fleet.members[holder].hello.incarnation
            self._states[task.id].confirmed_results[holder, n] = incarnation
            if not _has_results(task, holder, n):
                after = with_results_copy(task, n, holder, exists=True)
                message = f"{holder} has a copy of the outputs of run {n}"
                self._save(task, after, "OUTPUTS_COPIED", message)
                if task.id not in self.inputs.producers:
                    release = ReleaseCopy(task=str(task.name), run=n, when_full=True)
                    self._effects.send(holder, release)
            return
        runs = with_results_copy(task, n, holder, exists=False).runs  # It is no second copy now.
        runs = tuple(changed(r, holders=(*r.holders, holder)) if r.n == n else r for r in runs)
        message = f"{holder} now keeps the logs and outputs of run {n}"
        self._save(task, changed(task, runs=runs), "RESULTS_HANDED_OVER", message)

    def _on_failure(self, task: Task, transfer: CopyTransfer, code: str, text: str) -> None:
        holder, source = transfer.holder, transfer.source
        request = transfer.request
        is_recorded = _has_results(task, holder, request.run)
        if code == COPY_MISSING and is_recorded:
            after = with_results_copy(task, request.run, holder, exists=False)
            message = f"{holder} no longer has its copy of the outputs of run {request.run}"
            self._save(task, after, "COPY_LOST", message)
            return
        old = None if request.run or transfer.payload else copy_at(task, holder)
        if code == COPY_MISSING and old is not None and old.checkpoint is not None:
            message = f"{holder} no longer has its copy of snapshot {old.checkpoint.step}"
            after = with_copy(task, holder, CheckpointCopy(origin=old.origin))
            self._save(task, after, "COPY_LOST", message)
            return
        state = self._states[task.id]
        is_skipped = False
        # Damaged results hold up the handover instead, because their other files are intact.
        if transfer.claim is not None and code in (BAD_DATA if source else (Reason.NOT_FOUND,)):
            part = source.checkpoint.manifest if source else request.run or transfer.payload
            is_skipped = self.departures.mark_missing(transfer.recipient, task.id, part)
        if code in BAD_DATA and source is not None:
            is_listed = any(each.position == source.position for each in holdings_of(task))
            if code == Reason.NOT_FOUND and not is_listed and not transfer.is_handover:
                return  # A newer snapshot replaced it before the transfer began.
            state.bad_snapshot = source
        if not is_skipped:  # Otherwise the holder goes on with what else the source has.
            state.backoff_ns[holder] = self._effects.now.boot_ns + BACKOFF_NS
        if request.run and transfer.claim is not None and not is_recorded:
            self._effects.send(holder, ReleaseCopy(task=request.task, run=request.run))
        if source is not None or request.run or transfer.payload:
            what = f"snapshot {source.checkpoint.step}" if source else f"run {request.run}"
            what = "the task's command and files" if transfer.payload else what
            self.departures.problems[task.id] = f"{holder}: {text}"
            self._report(task, holder, code, f"{holder} could not copy {what}: {text}")
        if task.is_final:
            self.departures.on_task_change(task, task)

    # --- helpers ---------------------------------------------------------------------------------

    def _find(self, task_id: str) -> Task | None:
        task = self._tasks.live.get(task_id) or self._ended.get(task_id)
        return task or self.inputs.producers.get(task_id) or self.departures.ended.get(task_id)

    def _may_wait(self, task: Task) -> bool:
        """Return whether a final task may stay in memory until it has its copies.

        A project takes at most as many places as it leaves free for the others (Choudhury and
        Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998).
        """
        free = MAX_ENDED - len(self._ended)
        return task.id in self._ended or self._ended_counts[_limit_key(task)] < free

    def _store_ended(self, task: Task) -> None:
        if old := self._ended.get(task.id):
            self._ended_counts[_limit_key(old)] -= 1
        self._ended_counts[_limit_key(task)] += 1
        self._ended[task.id] = task
        stored = changed(task, spec=None) if task.spec_ref else task
        self._effects.write_with_task(task.id, COPYING, task.id, stored)

    def _remove_ended(self, task_id: str) -> None:
        if old := self._ended.pop(task_id, None):
            self._ended_counts[_limit_key(old)] -= 1
            self._effects.erase_with_task(task_id, COPYING, task_id)
            self._mark(task_id)

    def _mark(self, task_id: str) -> None:
        self._dirty[task_id] = None

    def _wake_at(self, task_id: str, due_ns: int) -> None:
        state = self._states[task_id]
        if not state.due_ns or due_ns < state.due_ns:
            state.due_ns = due_ns
            heapq.heappush(self._timers, (due_ns, task_id))

    def _is_safe(self, task: Task, region: str) -> bool:
        """Like `CopyHolders.is_safe`, and look at the task again when the answer will change."""
        is_safe, since_ns = self.holders.is_safe(region), self._fleet.unreachable_since(region)
        if is_safe and since_ns is not None:
            self._wake_at(task.id, since_ns + GRACE_NS)
        return is_safe

    def _counts_as_holder(self, task: Task, region: str) -> bool:
        return self._is_safe(task, region) and self.holders.may_hold(task, region)

    def _is_backing_off(self, task: Task, region: str) -> bool:
        until_ns = self._states[task.id].backoff_ns.get(region, 0)
        if until_ns > self._effects.now.boot_ns:
            self._wake_at(task.id, until_ns)
        return until_ns > self._effects.now.boot_ns

    def _cancel(self, transfer: CopyTransfer) -> None:
        self.transfers.remove(transfer)
        request = transfer.request
        task = self._find(transfer.task)
        is_check = isinstance(request, CopyRequest) and request.check_only
        is_recorded = task is not None and _has_results(task, transfer.holder, request.run)
        # No reader would find this copy, so it would only take space.
        if request.run and not is_check and not is_recorded:
            self._effects.send(transfer.holder, ReleaseCopy(task=request.task, run=request.run))

    def _report(self, task: Task, holder: str, code: str, message: str) -> None:
        reported = self._states[task.id].reported
        if (holder, code) not in reported:
            reported.add((holder, code))
            self._tasks.record_event(task, task, "COPY_FAILED", message)

    def _save(self, task: Task, after: Task, reason: str = "", message: str = "") -> None:
        after = changed(after, version=task.version + 1)
        if task.is_final:
            self._tasks.update_final(after)
            self._recent.pop(task.id, None)
            self._recent[task.id] = after
            if len(self._recent) > _MAX_RECENT:
                del self._recent[next(iter(self._recent))]
            self.inputs.keep(after)
            if task.id in self._ended:
                self._store_ended(after)
            self.departures.on_task_change(task, after)
        else:
            self._tasks.update(task, after, reason)
        if reason:
            self._tasks.record_event(task, after, reason, message)


def _has_results(task: Task, region: str, n: int) -> bool:
    return any(run.n == n and region in run.copied_to for run in task.runs)


def _limit_key(task: Task) -> tuple[str, bool]:
    """Return (project, has a checkpoint). Tasks that wait for copies are limited per such pair.

    A colleague's sweep without checkpoints then cannot take the place of a training.
    """
    return task.project, task.checkpoint is not None
