"""Apply what regions report about runs: rejections, updates, ends and requests for more time.

A report counts only if it comes from the region of a current run and has that run's epoch. Any
other run is stale, and its region is asked to stop or close it.
"""

from collections.abc import Mapping

from federation.domain.billing.ledger import ReservationLedger
from federation.domain.effects import EffectBuffer
from federation.domain.restore.resync_tracker import ResyncTracker
from federation.domain.routing.refusals import START_FAILURES
from federation.domain.routing.router import Router
from federation.domain.task_state import lifecycle
from federation.domain.task_state.lifecycle import with_possible_durations
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.assignment import send_cancel, send_idle_timeout
from federation.domain.tasks.recovery import (
    choose_recovery,
    explain_end,
    explain_fallback,
    explain_retries,
)
from intertie.base.values import changed
from intertie.model.codes import EventReason
from intertie.model.names import TaskName
from intertie.model.report_limits import MAX_MESSAGE_BYTES, MAX_NAME_BYTES, within_limits
from intertie.model.run_update import RunUpdate
from intertie.model.states import FailureClass, Outcome, Party, RunState, TaskState
from intertie.model.task import KeepSnapshots, Run, Task, manifests_of
from intertie.model.texts import shortened
from intertie.model.token import Epoch, Token
from serverlib.model.federation_session import (
    AssignAck,
    CancelRun,
    GrantRenewal,
    GrantRequest,
    InventoryEntry,
    RunClosed,
)

_PERMANENT_REJECTIONS = frozenset({"RESIDENCY_VIOLATION"})
"""Rejections that exclude the region. Lending rules can change, so a filter handles those."""
_FAILING_REJECTIONS = {"PAYLOAD_INVALID": FailureClass.USER, "INTERNAL": FailureClass.INTERNAL}
"""Rejections that fail the task if a second region agrees, or no other region is left."""
_STOPS = frozenset({Outcome.EVICTED, Outcome.PREEMPTED, Outcome.RECLAIMED})
_ACCEPT_MS = 60_000
"""A region should have accepted a run by this time after its assignment, and not yet stopped it."""
_RECONNECT_BACKOFF = 9
"""Gives other regions and their nodes about a minute to reconnect before a refusal is final."""


class RunTracker:
    """Turns the reports of regions into task changes, and renews and settles their grants."""

    def __init__(
        self,
        effects: EffectBuffer,
        tasks: TaskStore,
        ledger: ReservationLedger,
        router: Router,
        resync: ResyncTracker,
    ) -> None:
        self._effects = effects
        self._tasks = tasks
        self._ledger = ledger
        self._router = router
        self._resync = resync
        self._newest: dict[str, dict[str, tuple[Token, int]]] = {}
        """The token and revision of the newest update in this session, by region and task ID."""

    def on_session_open(self, region: str) -> None:
        """Reset the order of updates, which is valid in one session only."""
        self._newest.pop(region, None)

    def on_assign_ack(self, region: str, ack: AssignAck) -> None:
        """End the run if the region has rejected its assignment."""
        current = self._current_run(region, ack.task, ack.epoch)
        if current is None or ack.accepted:
            return
        (task, run), now = current, self._effects.now
        if run.state is not RunState.ASSIGNED and task.state is not TaskState.CANCELLING:
            return  # The region accepted the run earlier and rejects only the repetition.
        reason = shortened(ack.reason, MAX_NAME_BYTES)
        message = shortened(ack.message, MAX_MESSAGE_BYTES)
        failure = _FAILING_REJECTIONS.get(ack.reason)
        after = lifecycle.reject_run(task, reason, message, failure, now.utc_ms)
        if ack.reason in _PERMANENT_REJECTIONS and not after.is_final:
            after = lifecycle.exclude_region(after, region)
        if failure and after.state is TaskState.PENDING and self._is_final_refusal(after):
            after = lifecycle.transition(
                after,
                TaskState.FAILED,
                now.utc_ms,
                failure_class=failure,
                message=message,
                region=region,
            )
        self._tasks.update(task, after, EventReason.REJECTED, message, actor=region)
        if task.state is not TaskState.CANCELLING:
            self._record_refusal(after, region, reason)

    def on_assignment_missing(self, task: Task, run: Run) -> None:
        """Count an ignored assignment as a refusal. The run stays, because it may still start."""
        age_ms = self._effects.now.utc_ms - run.assigned_ms
        if task.state is TaskState.ASSIGNED and age_ms >= _ACCEPT_MS:
            self._record_refusal(task, run.region, "no answer")

    def _is_final_refusal(self, task: Task) -> bool:
        """Return whether a second region agrees with the last run's refusal, or none is left."""
        last = task.runs[-1]
        for run in reversed(task.runs):
            if run.started_ms or run.n <= task.retried_run:
                break
            if run.region != last.region and run.failure_class is last.failure_class:
                return True
        others = self._router.alternatives(task, last.region, self._effects.now)
        if others and task.state is TaskState.PENDING and task.backoff < _RECONNECT_BACKOFF:
            return False
        return not any(others.values())

    def _record_refusal(self, task: Task, region: str, reason: str) -> None:
        scheduling_class = self._router.classes.of_task(task)
        now_ns = self._effects.now.boot_ns
        self._router.refusals.record(scheduling_class, region, reason, task.backoff, now_ns)

    def is_current(self, region: str, update: RunUpdate) -> bool:
        """Return whether an update is about the run that its task has now."""
        return self._current_run(region, update.task, update.token.epoch) is not None

    def on_update(self, region: str, update: RunUpdate) -> None:
        """Apply an update, which holds the full state of a run."""
        update = within_limits(update)
        current = self._current_run(region, update.task, update.token.epoch)
        if current is None:
            self.settle(region, update, is_current=False)
            self._keep_node_exclusions(region, update)
            if update.state is not RunState.ENDED:
                self.stop_stale_run(region, update.task, update.token)
            elif not self._resync.may_adopt(region, update.task, update.token.epoch):
                self._effects.send(region, RunClosed(task=update.task, token=update.token))
            return
        task, run = current
        if self._is_out_of_order(region, task.id, update):
            return
        update = self._without_forged_checkpoint(task, update)
        update = with_possible_durations(update, self._effects.now.utc_ms - run.assigned_ms)
        if update.started_ms and not run.started_ms:
            self._router.refusals.on_run_started(region)
        if fallback := explain_fallback(task, run, update):
            self._tasks.record_event(
                task, task, EventReason.CHECKPOINT_FALLBACK, fallback, actor=region
            )
        if update.state is RunState.ENDED:
            self._on_end(task, run, update)
            return
        after = lifecycle.apply_update(task, update, self._effects.now.utc_ms)
        if after.run == run and after.state is task.state:
            return
        retries = explain_retries(task, run, update)
        reason = EventReason.RECOVERY if retries else EventReason(update.state)
        self._tasks.update(task, after, reason, retries or update.message, actor=region)
        if task.state is TaskState.CANCELLING:
            send_cancel(self._effects, after)
        else:
            send_idle_timeout(self._effects, after)
            self._send_kept_snapshots(region, after, update)

    def _send_kept_snapshots(self, region: str, task: Task, update: RunUpdate) -> None:
        """Only the federation knows what the next run would get if this region were lost."""
        settings = task.spec.checkpoint if task.spec else None
        if not (settings and settings.uri and task.checkpoint and update.state is RunState.RUNNING):
            return
        inherited = (
            other.checkpoint
            for other in self._tasks.live.values()
            if other.resumed_from is not None and other.resumed_from.task == update.task
        )
        torn = (run.checkpoint for run in task.runs if run.checkpoint and run.checkpoint.is_torn)
        kept = manifests_of(task.checkpoint, update.last_disk, *inherited, *torn)
        message = KeepSnapshots(
            task=update.task,
            token=update.token,
            written_by=task.checkpoint.token,
            manifests=tuple(sorted(kept)),
        )
        self._effects.send(region, message)

    def _without_forged_checkpoint(self, task: Task, update: RunUpdate) -> RunUpdate:
        """Remove a new checkpoint that has the token of another run.

        The token says which region stores it, and that region would trust its digests. Only a run
        from before a restore can have been given a checkpoint that the task does not have.
        """
        new = update.checkpoint
        old = task.checkpoint
        epoch = update.token.epoch
        if new is None or new.token.epoch == epoch:
            return update
        is_new = old is None or (new.token, new.step) > (old.token, old.step)
        if not is_new or self._resync.predates_restore(epoch.generation):
            return update
        known = (run.checkpoint for run in task.runs if run.checkpoint)
        if old is None and any(
            (ref.token, ref.snapshots) == (new.token, new.snapshots) for ref in known
        ):
            return changed(update, checkpoint=None)  # The task has given it up in the meantime.
        message = f"its checkpoint was ignored, because it has a wrong token; {update.message}"
        return changed(update, checkpoint=None, message=message.removesuffix("; "))

    def stop_stale_run(self, region: str, name: str, token: Token) -> None:
        """Stop a run that was replaced or whose task is final.

        The region answers with the run's end, which names its last saves. Only that closes the run.
        """
        if self._resync.may_adopt(region, name, token.epoch):
            return
        reason = "superseded by another run of its task"
        cancel = CancelRun(task=name, epoch=token.epoch, reason=reason, superseded=True)
        self._effects.send(region, cancel)

    def _current_run(self, region: str, name: str, epoch: Epoch) -> tuple[Task, Run] | None:
        task = self._tasks.live.get(TaskName.parse(name).id)
        if task is None:
            return None
        run = task.run_at(region)
        return (task, run) if run is not None and run.token.epoch == epoch else None

    def _on_end(self, task: Task, run: Run, update: RunUpdate) -> None:
        """Apply the end of a run. Settle its grant, and let its region close it."""
        region, now_ms = run.region, self._effects.now.utc_ms
        ending = self._resync.with_lost_cancel(task, update)
        recovery = choose_recovery(ending, update, self._router, self._effects.now)
        after = lifecycle.end_run(ending, update, recovery, now_ms)
        is_refusal = _has_failed_to_start(run, update)
        if is_refusal and after.state is TaskState.HELD and not self._is_final_refusal(after):
            # One broken region must not use up the attempts of a task that another could run.
            update = changed(update, outcome=Outcome.REJECTED, placements=1, failures=())
            after = lifecycle.end_run(ending, update, recovery, now_ms)
        if update.outcome is Outcome.REJECTED and not after.is_final:
            after = lifecycle.exclude_region(after, region)
        texts = explain_retries(task, run, update), explain_end(run, update, recovery, after)
        reason, detail = EventReason(str(update.outcome)), " ".join(filter(None, texts))
        if run.state in (RunState.ASSIGNED, RunState.QUEUED):
            self._ledger.settle_if_unused(task.id, after.runs[-1])
        hourly_nanos = self.settle(region, update, is_current=True)
        if update.failure_class is FailureClass.BUDGET and after.state is TaskState.PENDING:
            prices = self._router.prices.of(region, task.price_epoch)
            shortfall = self._ledger.shortfall(after, hourly_nanos, prices)
            if shortfall is not None and shortfall.final:
                reason, detail = EventReason.BUDGET_EXHAUSTED, shortfall.message
                after = lifecycle.fail_for_budget(after, detail, now_ms)
        self._tasks.update(task, after, reason, detail, actor=region)
        if is_refusal or update.outcome is Outcome.REJECTED:
            self._record_refusal(after, region, update.failure_class or Outcome.REJECTED)
        elif _is_repeated_early_stop(after, now_ms):
            self._record_refusal(after, region, reason)
        self._effects.send(region, RunClosed(task=update.task, token=update.token))

    def _is_out_of_order(self, region: str, task_id: str, update: RunUpdate) -> bool:
        """Record an update's position, and return whether a newer one has already arrived."""
        newest = self._newest.setdefault(region, {})
        position = (update.token, update.revision)
        is_stale = position < newest.get(task_id, position)
        if update.state is RunState.ENDED:
            newest.pop(task_id, None)
        elif not is_stale:
            newest[task_id] = position
        return is_stale

    def _keep_node_exclusions(self, region: str, update: RunUpdate) -> None:
        """Keep the node exclusions of a stale run for later runs there.

        See docs/internals/guarantees.md, I10.
        """
        task = self._tasks.live.get(TaskName.parse(update.task).id)
        if task is None or update.state is not RunState.ENDED:
            return
        after = lifecycle.exclude_nodes(task, region, update, self._effects.now.utc_ms)
        if after is not task:
            self._tasks.update(task, after, EventReason.NODES_EXCLUDED, actor=region)

    # --- grants ----------------------------------------------------------------------------------

    def on_grant_request(self, region: str, request: GrantRequest) -> None:
        """Extend the grant of a current run as far as its budget allows."""
        current = self._current_run(region, request.task, request.epoch)
        if current is None:
            return
        task = current[0]
        if task.state is TaskState.CANCELLING and lifecycle.spec_of(task).service is None:
            return  # A cancelled replica still finishes its requests, and pays for that.
        if self._router.refusal(task.project, region):
            return  # A region that ignores the eviction must not be paid for it.
        if task.update is not None and task.update.is_pending and task.update.budget_ms:
            return  # The reservation has no limit yet, and would lift the region's new one.
        reservation = self._ledger.find(region, task.id, request.epoch)
        if reservation is not None:
            prices, now = self._router.prices.of(region, task.price_epoch), self._effects.now
            budget_ms = self._ledger.renew(task, reservation, request.needed_ms, prices, now)
            renewal = GrantRenewal(task=request.task, epoch=request.epoch, budget_ms=budget_ms)
            self._effects.send(region, renewal)

    def settle(self, region: str, update: RunUpdate, *, is_current: bool) -> int:
        """Settle the grant of an ended run. Return its hourly price in nanos, 0 without budget."""
        if update.state is not RunState.ENDED:
            return 0
        reservation = self._ledger.find(region, TaskName.parse(update.task).id, update.token.epoch)
        if reservation is None:
            return 0
        now = self._effects.now
        retroactive = is_current or reservation.fenced is not None
        self._ledger.settle(reservation, now, run_ms=update.run_ms, retroactive=retroactive)
        return reservation.hourly_nanos

    def reconcile_grants(self, region: str, inventory: Mapping[str, InventoryEntry]) -> None:
        """Renew the grants of live runs, and settle those of runs that neither side has."""
        now = self._effects.now
        listed = {(name.rpartition("/")[2], entry.token.epoch) for name, entry in inventory.items()}
        listed_tasks = {task_id for task_id, _ in listed}
        for reservation in self._ledger.open_at(region):
            if reservation.fenced is not None and reservation.task in listed_tasks:
                continue  # The inventory has only the newest run of each task.
            task = self._tasks.live.get(reservation.task)
            run = task.run_at(region) if task is not None else None
            is_current = run is not None and run.token.epoch == reservation.epoch
            is_listed = (reservation.task, reservation.epoch) in listed
            if is_current and is_listed:
                self._ledger.keep_ahead(reservation, now)
            elif not is_current and not is_listed:
                self._ledger.settle(reservation, now, run_ms=None, retroactive=False)


def _has_failed_to_start(run: Run, update: RunUpdate) -> bool:
    has_run = run.started_ms or update.started_ms or update.useful_ms or update.lost_ms
    is_failed = update.outcome is Outcome.FAILED and update.failure_class in START_FAILURES
    return is_failed and not has_run


def _is_repeated_early_stop(task: Task, now_ms: int) -> bool:
    """Return whether one region has stopped the task's last two runs, the second one at once."""
    last = task.runs[-1]
    stopped = [
        run
        for run in task.runs[-2:]
        if run.region == last.region and run.outcome in _STOPS
        if run.cause not in (Party.FEDERATION, Party.SUBMITTER)
    ]
    return len(stopped) == 2 and now_ms - last.assigned_ms < _ACCEPT_MS
