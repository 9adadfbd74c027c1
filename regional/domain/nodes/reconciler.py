"""Reconcile the runs that a node reports with the runs that the region placed on it."""

from collections.abc import Collection
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.partners import federation_of_task
from intertie.model.report_limits import bounded_fetch_rates, bounded_progress
from intertie.model.run_conditions import ConditionKind
from intertie.model.states import RUN_TRANSITIONS, FailureClass, Outcome, Party, RunState
from intertie.model.token import Token
from regional.domain.bulkhead import REPORT_FAILED
from regional.domain.effects import EffectBuffer
from regional.domain.events import LinkChanged, ReportFailed
from regional.domain.execution.barrier import StartBarrier
from regional.domain.execution.completion import RunCompletion
from regional.domain.execution.controller import RunController
from regional.domain.execution.first_cause import FirstCause
from regional.domain.pool.fencing import Fencing, incarnation_of, is_dead, kill_failed
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.pool.run_store import RunStore
from regional.domain.runs.commands import probe_command
from regional.domain.runs.lifecycle import placement_age_ms, transition
from regional.domain.runs.pins import new_pins
from regional.domain.runs.restore_status import RestoreStatus
from regional.domain.runs.run import RegionRank, StopIntent, placement_id
from regional.domain.runs.usage import clamp_start_ms
from serverlib.model.agent_session import (
    AckRun,
    AgentHello,
    AgentRun,
    AgentRunUpdate,
    StopRun,
)
from serverlib.model.evidence import Evidence


@dataclass(eq=False)
class RunReconciler:
    """Applies the run inventory in a node's hello, and its later run updates."""

    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    restore: RestoreStatus
    controller: RunController
    completion: RunCompletion
    fencing: Fencing
    first_cause: FirstCause
    barrier: StartBarrier

    def reconcile(self, node: PoolNode) -> None:
        """Adopt the runs of a node that has just connected, resend commands, and stop orphans."""
        reported = {(run.task, run.token): run for run in node.hello.runs}
        for task, token in reported:
            self.completion.reinstate(node.id, placement_id(task, token))
        self._adopt_pinned(node, reported)
        self._evict_from_changed_devices(node, reported)
        for run in self.pool.runs_on(node.id):
            if (agent_run := reported.pop((run.task, run.token), None)) is not None:
                self._adopt(run, agent_run, node.hello)
            elif not self.restore.is_unconfirmed(run):  # It may have ended since the backup.
                self._handle_missing(run, node.hello)
            elif self.restore.is_overdue(run.federation):
                self._probe(run)
        node.unknown_runs = {key for key, run in reported.items() if self._is_lost_in_restore(run)}
        self.pool.mark_changed(node.id)
        unfenced = self.pool.allocation(node.id).unfenced
        for orphan in reported.values():
            # Only the update that follows the hello says whether all of its processes are dead.
            is_unfenced = placement_id(orphan.task, orphan.token) in unfenced
            if not (is_unfenced and orphan.state is RunState.ENDED):
                self.stop_orphan(node.id, orphan.task, orphan.token, orphan.state)
        for run in self.pool.runs_on(node.id):
            if run.wait is not None:
                self.controller.update(run, transition(run, run.state, wait=None))
        self.controller.update_stop_conditions(node.id)
        for run in self.fencing.unconfirmed_placements(node.hello):
            self._probe(run)

    def _evict_from_changed_devices(
        self, node: PoolNode, reported: Collection[tuple[str, Token]]
    ) -> None:
        for run in self.pool.runs_on(node.id):
            may_use_them = (run.task, run.token) in reported or not run.has_started
            if may_use_them and run.stop is None and not node.has_devices_of(run):
                reason = f"{node.id} came back with other devices than the run was given"
                request = StopIntent(outcome=Outcome.EVICTED, reason=reason, cause=Party.REGION)
                self.controller.stop(run, request)

    def _is_lost_in_restore(self, orphan: AgentRun) -> bool:
        """Return whether a run may use resources that a restored store considers free."""
        if orphan.state is RunState.ENDED:
            return False
        federation = federation_of_task(orphan.task)
        is_member = self.controller.sessions.is_member(federation)
        return self.restore.is_restoring(federation) or not is_member

    def _adopt_pinned(self, node: PoolNode, reported: dict[tuple[str, Token], AgentRun]) -> None:
        """Take the placements that still upload for a resumed run out of `reported`."""
        for run in self.pool.runs_on(node.id):
            pinned = run.placement.pinned
            if pinned is None:
                continue
            old = reported.get((run.task, pinned.token))
            # An agent that has lost its journal lists the placement, but no longer uploads it.
            if old is None or old.needs_start_command:
                self.completion.on_pinned_ended(run, None)
            else:
                del reported[run.task, pinned.token]

    def _adopt(self, run: RegionRank, agent_run: AgentRun, hello: AgentHello) -> None:
        is_same_supervisor = run.placement.incarnation == incarnation_of(hello)
        if is_same_supervisor and agent_run.state is RunState.RUNNING:
            self.controller.sessions.of(run).on_run_alive(run)
        self.fencing.on_run_listed(run, hello, agent_run.state)
        if agent_run.needs_start_command:
            self.controller.send_start(run)  # The agent attaches it to the existing process.
        self.controller.send_idle_timeout(run)
        if run.stop is not None:
            self.controller.send_stop(run)

    def _handle_missing(self, run: RegionRank, hello: AgentHello) -> None:
        if run.placement.is_end_deferred:
            self._probe(run)
        elif not run.has_started and run.stop is None:
            if run.placement.awaits_launch:  # The node has lost what it staged.
                before = run
                run = run.with_placement(awaits_launch=False).revised()
                self.controller.update(before, run)
            self.controller.resend_start(run)
        elif not run.has_started:
            self.controller.send_stop(run)  # The start command may still wait for the node's disk.
        elif run.placement.incarnation != incarnation_of(hello) and is_dead(run, hello):
            self.completion.mark_lost(run, "its node restarted without it")
        elif not run.placement.unkillable:  # An unkillable process can outlive the node's record.
            self._probe(run)

    def _probe(self, run: RegionRank) -> None:
        self.pool.send(run.node, probe_command(run))

    def on_run_update(self, node: PoolNode, update: AgentRunUpdate) -> None:
        """Apply a state change that a node reports. Ignore duplicate and late reports."""
        if resumed := self.runs.resumed_from(node.id, update.task, update.token):
            if update.state is RunState.ENDED:
                self.completion.on_pinned_ended(resumed, update)
                if resumed.placement.exited and not resumed.placement.started_ms:
                    self._probe(resumed)  # A node reports a rejected start only once.
            return
        run = self.runs.find_on_node(node.id, update.task, update.token)
        if run is None or not run.is_live:
            self.stop_orphan(node.id, update.task, update.token, update.state)
            return
        if update.started_ms:
            started_ms = clamp_start_ms(run, update.started_ms, self.effects.now)
            update = changed(update, started_ms=started_ms)
        digest = "" if run.image_digest else update.image_digest
        pins = new_pins(run, update.pins) if _is_staged(update) else {}
        if digest or pins:
            self.controller.pin(run, digest, pins)
            run = self.runs.by_key[run.key]
        if update.software and (software := update.software.bounded()) != run.record.software:
            self.runs.save(run, run.revised(record=changed(run.record, software=software)))
            run = self.runs.by_key[run.key]
        if update.state is RunState.ENDED:
            self._on_ended(run, update)
            return
        self.controller.send_idle_timeout(run)
        self._apply_state(run, update)
        if Evidence.AWAITS_LAUNCH in update.evidence:
            self.barrier.on_report(run)
        if update.state is RunState.RUNNING and run.stop is None:
            self.first_cause.on_running(self.runs.by_key[run.key], update)

    def _on_ended(self, run: RegionRank, update: AgentRunUpdate) -> None:
        """Apply the end of a placement, or leave it to the node to repeat its report."""
        if run.placement.pinned is not None:  # Ending would lose the snapshot that still uploads.
            if not (run.placement.exited or kill_failed(update)):
                self.controller.update(run, run.with_placement(exited=True).revised())
            return
        if self._must_defer_end(run):
            if not (run.placement.is_end_deferred or kill_failed(update)):
                self.runs.save(run, run.with_placement(is_end_deferred=True).revised())
            return
        if (first := self.first_cause.select_end(run, update)) is not None:
            self.completion.on_ended(*first)
            self.first_cause.on_ended(run)

    def _must_defer_end(self, run: RegionRank) -> bool:
        """The log may have more usage of a run, its true result, or a later placement.

        A partner that the region leaves may never send its log, so its runs end without it.
        """
        if run.native or not self.restore.is_restoring(run.federation):
            return False
        return not self.controller.sessions.is_leaving(run.federation)

    def on_link_changed(self, event: LinkChanged) -> None:
        """Set or clear the condition of one link."""
        run = self.runs.get(event.key)
        if run is None or run.state is not RunState.RUNNING:
            return
        now_ms = self.effects.now.utc_ms
        after = run.with_condition(
            ConditionKind.LINK_DOWN, bool(event.problem), now_ms, event.problem, event.port
        )
        self.controller.update_conditions(run, after)

    def on_report_failed(self, event: ReportFailed) -> None:
        """Stop the run of a report that caused an internal error."""
        run = self.runs.find_on_node(event.node, event.report.task, event.report.token)
        if run is not None and run.is_live and run.stop is None:
            request = StopIntent(
                outcome=Outcome.FAILED,
                reason=REPORT_FAILED,
                cause=Party.TASK,  # A tenant may be able to provoke a bug, so it earns no credit.
                failure_class=FailureClass.INTERNAL,
            )
            self.controller.stop(run, request)

    def _apply_state(self, run: RegionRank, update: AgentRunUpdate) -> None:
        placement = run.placement
        state: RunState = RunState.STOPPING if run.stop is not None else update.state
        if state not in RUN_TRANSITIONS[run.state]:
            state = run.state
        just_started = bool(update.started_ms) and not placement.started_ms
        unkillable = placement.unkillable or bool(update.evidence.get(Evidence.UNKILLABLE))
        awaits_launch = Evidence.AWAITS_LAUNCH in update.evidence
        progress = None
        if placement.exited or (state is RunState.STAGING and not awaits_launch):
            progress = bounded_progress(update.progress) or run.progress
        after = run.with_node_conditions(update.conditions, self.effects.now.utc_ms)
        is_same = (state, unkillable, progress) == (run.state, placement.unkillable, run.progress)
        is_same &= after.conditions == run.conditions
        is_same &= awaits_launch == placement.awaits_launch
        just_exited = bool(update.evidence.get(Evidence.EXITED)) and not placement.exited
        if is_same and not just_started and not just_exited:
            return
        unbilled_ms = max(0, placement_age_ms(run, self.effects.now) - placement.overhead_ms)
        placement = changed(
            placement,
            started_ms=placement.started_ms or update.started_ms,
            resumed_step=update.resumed_step or placement.resumed_step,
            fetch_rates=placement.fetch_rates or bounded_fetch_rates(update.fetch_rates),
            unkillable=unkillable,
            awaits_launch=awaits_launch,
            exited=placement.exited or just_exited,
            staging_ms=unbilled_ms if just_started else placement.staging_ms,
        )
        if just_started and placement.pinned is not None:  # The message announced this start.
            after = changed(after, message="", redacted_message="")
        self.controller.update(
            run, transition(after, state, placement=placement, progress=progress)
        )

    def stop_orphan(self, node_id: str, task: str, token: Token, state: RunState) -> None:
        """Stop a placement that a node should not have, or acknowledge it if it has ended."""
        federation = federation_of_task(task)
        must_stop = self.restore.is_overdue(federation) and state is not RunState.ENDED
        if self.restore.is_restoring(federation) and not must_stop:
            return  # It may be valid but newer than the backup.
        if state is RunState.ENDED:
            self.pool.send(node_id, AckRun(task=task, token=token))
            return
        command = StopRun(
            task=task,
            token=token,
            outcome=Outcome.SUPERSEDED,
            reason="a newer placement exists",
            notice_ms=0,
        )
        self.pool.send(node_id, command)


def _is_staged(update: AgentRunUpdate) -> bool:
    """Return whether a node has resolved all names that it will."""
    if update.pins or update.state is RunState.RUNNING:
        return True
    return Evidence.AWAITS_LAUNCH in update.evidence
