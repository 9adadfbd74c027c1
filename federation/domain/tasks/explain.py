"""Explain why a task waits and where it could run. The answers are computed for each read."""

from collections import Counter

from federation.domain.billing.projects import Projects
from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet
from federation.domain.membership.registry import RegionRegistry, membership_error
from federation.domain.offers.moves import Moves, expected_wait_ms, waits_in_region
from federation.domain.routing.checkpoint_limits import checkpoint_warnings
from federation.domain.routing.conclusion import (
    awaited_regions,
    past_conclusion,
    slow_device_advice,
    with_parts,
    with_scores,
)
from federation.domain.routing.decisions import changed_inputs, replay_differences
from federation.domain.routing.duration import describe_length
from federation.domain.routing.lending import run_time_warnings
from federation.domain.routing.move_time import with_move_pause
from federation.domain.routing.ranking import first_choice
from federation.domain.routing.reclaims import has_lost_too_much
from federation.domain.routing.remedies import price_warnings, remedy_for
from federation.domain.routing.router import Router
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.score import assumed_offer
from federation.domain.task_state.lifecycle import is_movable, spec_of
from federation.domain.task_state.queue import TaskQueue
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.admission import unknown_region_warnings
from federation.domain.tasks.arrays import Arrays
from federation.domain.tasks.dependencies import dependency_wait
from federation.domain.tasks.destinations import MoveDestinations
from federation.domain.tasks.fence import fence_advice, is_run_unreachable
from federation.domain.tasks.schedules import Schedules
from federation.domain.tasks.unreachable import reschedule_at_ns
from intertie.base.interfaces import NS_PER_MS, Now
from intertie.base.values import changed
from intertie.model.arrays import format_summary
from intertie.model.decision import Decision
from intertie.model.run_conditions import ConditionKind
from intertie.model.spec import Objective
from intertie.model.states import RunState, TaskState, WaitReason
from intertie.model.task import CheckReason, Plan, Run, Task, Verdict, Wait
from intertie.model.texts import abbreviated
from intertie.model.units import format_estimate, format_millis
from intertie.model.variants import declared_speed, required_variant, with_variant

_ACTIVE = frozenset({TaskState.ASSIGNED, TaskState.RUNNING})
_MAY_STILL_RUN = frozenset({ConditionKind.STOP_UNCONFIRMED, ConditionKind.UNKILLABLE})
_MAX_NAMED_USERS = 5
_FREE_STORAGE = (
    "Delete finished tasks with `intertie task delete`, or ask the region's operator to raise "
    "`retention.max_project_bytes`."
)
_NO_CHECKPOINT = (
    "Wait for the checkpoint, or ask the operator of its region to bring it back. To give up all "
    "saved work, run `intertie task retry {task} --from-start`."
)
_RAN_BEFORE = (
    "The task was placed before, so its hardware may be quarantined or offline. It continues when "
    "that returns; the region's operator can check `intertie pool node list`."
)


class Explainer:
    """Answers read requests about live tasks. It changes nothing but caches."""

    def __init__(
        self,
        effects: EffectBuffer,
        fleet: Fleet,
        registry: RegionRegistry,
        tasks: TaskStore,
        arrays: Arrays,
        schedules: Schedules,
        queue: TaskQueue,
        router: Router,
        projects: Projects,
        moves: Moves,
    ) -> None:
        self._effects = effects
        self._fleet = fleet
        self._registry = registry
        self._tasks = tasks
        self._arrays = arrays
        self._schedules = schedules
        self._queue = queue
        self._router = router
        self._projects = projects
        self._moves = moves
        self._destinations = MoveDestinations(fleet, registry, router)

    def wait_of(self, task: Task, now: Now) -> Wait | None:
        """Return why a task is waiting, or None if it is not."""
        wait = self._wait_of(task, now)
        is_queued = task.state in (TaskState.PENDING, TaskState.ASSIGNED)
        if wait is None or not is_queued:
            return wait
        notes = [wait.detail]
        is_limited = wait.reason in (WaitReason.BUDGET, WaitReason.QUOTA)
        if is_limited and any(run.may_be_alive for run in task.runs):
            notes.append(
                "a fenced run counts while it may still be running, so wait, or raise the limit "
                "(for a budget: `intertie task retry --set`)"
            )
        if has_lost_too_much(task):
            notes.append(
                "it has lost much unsaved work as a guest, "
                "so it no longer borrows machines that can be taken back"
            )
            if task.state is TaskState.PENDING:
                notes.append(f"to borrow again: `intertie task retry {task.id}`")
        if (variant := required_variant(task)) is not None:
            notes.append(
                f"only run.variants[{variant}] can resume, because checkpoint.portable is not set"
            )
        if task.state is TaskState.PENDING and (
            forbidden := self._router.classes.forbidden_regions(task)
        ):
            notes.append(f"residency does not allow its checkpoint in {', '.join(forbidden)}")
        return changed(wait, detail="; ".join(notes))

    def _wait_of(self, task: Task, now: Now) -> Wait | None:
        """Return what a live task is waiting for, or None."""
        if task.waits_for:
            return dependency_wait(task, self._tasks.live)
        if task.members is not None:
            if task.state is not TaskState.PENDING:
                return None
            first = self._arrays.first_member(task)
            return self._schedules.wait_of(task) if first is None else self.wait_of(first, now)
        if task.state is TaskState.PENDING:
            return self._arrays.wait_of(task) or self._queue.wait_of(task.id)
        run = task.run
        if run is not None and run.wait is not None and task.state in _ACTIVE:
            return _with_fence_advice(task, run.wait)
        if run is not None and task.state in _ACTIVE and run.state is RunState.STOPPING:
            return _stopping_wait(task, run)
        if task.state is TaskState.ASSIGNED and run is not None:
            return _starting_wait(run)
        if task.state is TaskState.UNKNOWN:
            return self._unknown_wait(task, now)
        if task.state is TaskState.CANCELLING:
            return self._cancelling_wait(task)
        return None

    def _explained_wait(self, task: Task, now: Now, *, with_users: bool) -> Wait | None:
        """Return why a task waits and behind whom. An array shows its oldest queued member."""
        if task.members is not None and not task.waits_for:
            for member in self._arrays.live_members(task):
                is_queued = member.state in (TaskState.PENDING, TaskState.ASSIGNED)
                if is_queued and (wait := self._explained_wait(member, now, with_users=with_users)):
                    return changed(wait, detail=f"member {member.index}: {wait.detail}")
        wait = self.wait_of(task, now)
        if wait is None:
            return None
        notes = [wait.detail]
        position = wait.position
        ahead = self._queue.ahead_of(task.id, self._projects.order_key)
        if ahead is not None:
            position = sum(ahead.values()) + 1
            notes.append(f"position {position} in the federation's queue")
        if position and with_users:
            notes += self._describe_colleagues(task, position, ahead or {})
        return changed(wait, detail="; ".join(notes))

    def _describe_colleagues(self, task: Task, position: int, ahead: dict[str, int]) -> list[str]:
        """Say whose tasks wait before a task, and whose run. Other projects stay anonymous.

        `position` is in the queue of the task's region, or else in that of the federation.
        """
        live = self._tasks.live
        waiting: Counter[str] = Counter()
        running: Counter[str] = Counter()
        for task_id, count in ahead.items():
            if live[task_id].project == task.project:
                waiting[live[task_id].user] += count
        is_pending = task.state is TaskState.PENDING
        for region in self._tasks.at_region if is_pending else [task.region]:
            for task_id in self._tasks.at_region.get(region, ()):
                other = live[task_id]
                if other.project != task.project or other.run is None:
                    continue
                its_position = other.run.wait.position if other.run.wait else 0
                if its_position and (is_pending or its_position < position):
                    waiting[other.user] += 1
                elif other.run.state is RunState.RUNNING:
                    running[other.user] += 1
        notes = []
        for label, counts in (("ahead of it in its project", +waiting), ("running", running)):
            largest = sorted(counts.items(), key=lambda pair: (-pair[1], pair[0]))
            if names := [f"{count} of {user}" for user, count in largest]:
                notes.append(f"{label}: {abbreviated(names, _MAX_NAMED_USERS)}")
        return notes

    def explain(self, task: Task, now: Now, *, with_users: bool = False) -> Plan:
        """Return each region's verdict on a live task, and a remedy if the task cannot run.

        `with_users` names the colleagues for whom it waits.
        """
        scheduling_class = self._router.classes.of_task(task)
        verdicts = tuple(self._router.verdicts(scheduling_class, now))
        if (queue := self._queue.class_queue_of(task.id)) is not None:
            reserved = {r: offer.reservation for r, offer in queue.offers if not offer.units_now}
            verdicts = tuple(changed(v, reservation=reserved.get(v.region, "")) for v in verdicts)
        wait = self._explained_wait(task, now, with_users=with_users)
        remedy = ""
        if task.state is not TaskState.PENDING:
            # These predict a run that starts now, and this task is not about to start one.
            verdicts = tuple(changed(v, success_ms=0, cost=None, assumed=()) for v in verdicts)
            remedy = task.held.remedy if task.held is not None else ""
        elif wait and wait.reason is WaitReason.CHECKPOINT:
            remedy = _NO_CHECKPOINT.format(task=task.id)
        elif (wait and wait.reason in (WaitReason.NO_CAPACITY, WaitReason.STORAGE)) or not any(
            v.feasible and v.units_now for v in verdicts
        ):
            members, at_region = self._fleet.members, self._tasks.at_region
            if wait and wait.reason is WaitReason.STORAGE:
                remedy = _FREE_STORAGE
            elif not any(v.feasible and v.saturated for v in verdicts):
                remedy = remedy_for(scheduling_class, verdicts, members, at_region)
            reasons = {check.reason for v in verdicts for check in v.checks}
            is_unexplained = task.runs and CheckReason.UNAVAILABLE_NODES not in reasons
            if is_unexplained and wait and wait.reason is WaitReason.NO_MATCHING_REGION:
                remedy = f"{_RAN_BEFORE} {remedy}"
            verdicts = self._without_free_units(task, verdicts, now)
        is_waiting = task.state is TaskState.PENDING or waits_in_region(task)
        plan = Plan(
            verdicts=verdicts,
            chosen=task.region,
            remedy=remedy,
            state=task.state,
            wait=wait,
            progress=_progress(task, now),
            length=describe_length(scheduling_class) if is_waiting else "",
            placement_reasons=task.run.placement_reasons if task.run is not None else (),
            warnings=(
                *unknown_region_warnings(spec_of(task), self._registry.records),
                *checkpoint_warnings(spec_of(task)),
                *run_time_warnings(scheduling_class, verdicts, self._fleet.members),
                *(price_warnings(verdicts) if task.state is not TaskState.RUNNING else ()),
            ),
        )
        plan = self._with_scores(plan, task, scheduling_class, now)
        return with_move_pause(plan, scheduling_class, self._fleet.members, self._router.facts(now))

    def _without_free_units(
        self, task: Task, verdicts: tuple[Verdict, ...], now: Now
    ) -> tuple[Verdict, ...]:
        """Show the regions that were asked in vain as full, whatever their summaries say."""
        awaited: set[str] = set()
        if (queue := self._queue.class_queue_of(task.id)) is not None:
            facts, waited_ms = self._router.facts(now), self._moves.waited_ms(queue)
            members = self._fleet.members
            awaited = awaited_regions(queue.scheduling_class, verdicts, members, facts, waited_ms)
        return tuple(
            v if awaited and v.region not in awaited else changed(v, units_now=0) for v in verdicts
        )

    def _with_scores(
        self, plan: Plan, task: Task, scheduling_class: SchedulingClass, now: Now
    ) -> Plan:
        """Score the regions for a task that waits for capacity, with the last round's offers."""
        if task.members is not None:
            live = self._arrays.live_members(task)
            task = next((each for each in live if self._queue.class_queue_of(each.id)), task)
        queue = self._queue.class_queue_of(task.id)
        if queue is None or queue.blocked is not None:
            return plan
        feasible = {v.region for v in plan.verdicts if v.feasible}
        offers = {region: offer for region, offer in queue.offers if region in feasible}
        if waits_in_region(task) and task.region in self._fleet.members:
            run = task.runs[-1]
            wait_ms = max(1, expected_wait_ms(run, now.utc_ms))
            offers[run.region] = assumed_offer(run.variant, wait_ms)
        facts = self._router.facts(now)
        scorer = self._router.scorer(queue.scheduling_class, facts)
        waited_ms = self._moves.waited_ms(queue)
        members = self._fleet.members
        scored = with_scores(
            plan, scheduling_class, scorer, list(offers.items()), members, facts, waited_ms
        )
        if any(offer.units_now for offer in offers.values()) and scored.remedy == plan.remedy:
            scored = changed(scored, remedy="")  # It does not lack capacity, but prefers to wait.
        return changed(scored, chosen=plan.chosen)

    def with_decision(self, plan: Plan, task: Task, decision: Decision) -> Plan:
        """Add the scores with which a task's last run was placed."""
        parts, region = decision.offer_parts, task.runs[-1].region
        if not any(part.region == region and part.score.run_ms for part in parts):
            return plan  # Version 0.6 stored no scores.
        sentence = past_conclusion(parts, region, Objective(decision.objective))
        if not plan.verdicts:  # It has ended.
            regions = dict.fromkeys(part.region for part in parts)
            plan = changed(plan, verdicts=tuple(Verdict(region=r, feasible=True) for r in regions))
        length = f"{format_estimate(decision.work_ms)} was expected when it was placed"
        if parts[0].score.is_run_assumed:
            length = "unknown when it was placed, so the run times are guesses"
        if task.state in _ACTIVE and first_choice(parts).region == region:
            advice = slow_device_advice(parts, self._fleet.members)
            plan = changed(plan, warnings=tuple(dict.fromkeys((*plan.warnings, *advice))))
        return changed(with_parts(plan, parts), conclusion=sentence, length=length)

    def explain_decision(self, task: Task, decision: Decision) -> Plan:
        """Replay a stored routing decision, and list the inputs that have changed since."""
        runs = (run for run in task.runs if run.decision == decision.id)
        return Plan(
            verdicts=(),
            chosen=next((run.region for run in runs), ""),
            state=task.state,
            decision=decision,
            differences=replay_differences(decision),
            changed_inputs=changed_inputs(
                decision, self._fleet.members, self._router.input_revisions()
            ),
        )

    def _cancelling_wait(self, task: Task) -> Wait:
        """Describe a task whose region has not yet confirmed that its run has stopped."""
        run = task.run
        assert run is not None, "a task without a run is cancelled at once"
        if self._is_stranded(task):
            return _stranded_wait(task)
        if self._fleet.unreachable_since(task.region) is not None:
            return Wait(
                reason=WaitReason.STALE,
                detail=f"{task.region} is unreachable; it gets the cancellation when it reconnects",
                since_ms=task.updated_ms,
                next=f"waits until the region reconnects. {fence_advice(task)}",
            )
        if any(condition.kind in _MAY_STILL_RUN for condition in run.conditions):
            wait = Wait(
                reason=WaitReason.STALE,
                detail=f"the end of run {run.n} on {run.node_names} is not confirmed",
                since_ms=task.updated_ms,
                next="waits until the node reconnects or is confirmed dead",
            )
            return _with_fence_advice(task, wait)
        if run.wait is not None and run.wait.reason is WaitReason.STALE:
            return _with_fence_advice(task, run.wait)
        return _stopping_wait(task, run)

    def _unknown_wait(self, task: Task, now: Now) -> Wait:
        if self._is_stranded(task):
            return _stranded_wait(task)
        detail = f"{task.region} is unreachable; nothing was restarted"
        if self._fleet.unreachable_since(task.region) is None:
            # Its inventory is still to come, or its store was restored and the run may be alive.
            detail = (
                f"{task.region} is connected but does not report the run; nothing was restarted"
            )
        if not is_movable(task):
            return Wait(
                reason=WaitReason.STALE,
                detail=detail,
                since_ms=task.updated_ms,
                next=f"waits for {task.region}, so that it never runs twice. {fence_advice(task)}",
            )
        if obstacle := self._destinations.obstacle(task, now):
            return Wait(
                reason=WaitReason.STALE,
                detail=detail,
                since_ms=task.updated_ms,
                next=f"waits for {task.region}, because {obstacle}. {fence_advice(task)}",
            )
        due_ns = reschedule_at_ns(task, self._fleet, self._effects.now.boot_ns)
        return Wait(
            reason=WaitReason.STALE,
            detail=detail,
            since_ms=task.updated_ms,
            next="unless the region reports it, a new run starts elsewhere when its lease expires",
            next_ms=now.utc_ms + max(0, (due_ns - now.boot_ns) // NS_PER_MS),
        )

    def _is_stranded(self, task: Task) -> bool:
        """Return whether the run's region has left and no lease will stop the run."""
        record = self._registry.records.get(task.region)
        return not is_movable(task) and membership_error(record) is not None


def _with_fence_advice(task: Task, wait: Wait) -> Wait:
    # After a planned stop of its home, the lease of a lost node can last for a day.
    if not is_run_unreachable(task) or (wait.next_ms and not task.runs[-1].at_home):
        return wait
    return changed(wait, next=f"{wait.next}. {fence_advice(task)}")


def _stranded_wait(task: Task) -> Wait:
    return Wait(
        reason=WaitReason.STALE,
        detail=f"{task.region} is no longer a member, and the run there may still be running",
        since_ms=task.updated_ms,
        next=f"waits, so that it never runs twice. {fence_advice(task)}",
    )


def _progress(task: Task, now: Now) -> str:
    """Compare the time since the start of a running task with its estimate."""
    if task.members is not None:
        return format_summary(task.members, task.state)
    if task.held is not None:
        return task.held.reason
    run = task.run
    if task.state is not TaskState.RUNNING or run is None or not run.started_ms:
        return ""
    elapsed_ms = max(0, now.utc_ms - run.started_ms)
    started = f"started {_format_seconds(elapsed_ms)} ago"
    spec = spec_of(task)
    estimate = with_variant(spec, run.variant).estimate
    if estimate is None or not estimate.duration:
        return f"{started}; it has no estimate.duration"
    work_ms = sum(r.useful_ms * (declared_speed(spec, r.variant) or 1) for r in task.runs[:-1])
    saved_ms = round(work_ms / (declared_speed(spec, run.variant) or 1)) if run.resumed_step else 0
    left_ms = estimate.duration - saved_ms - elapsed_ms
    outlook = (
        f"overdue by {_format_seconds(-left_ms)}"
        if left_ms < 0
        else f"{_format_seconds(left_ms)} left"
    )
    return f"{started}; {outlook} (estimate: {format_millis(estimate.duration)})"


def _format_seconds(ms: int) -> str:
    return format_millis(round(ms, -3))


def _starting_wait(run: Run) -> Wait:
    reason, detail = WaitReason.STARTING, f"preparing the run on {run.node_names or run.region}"
    if run.state is RunState.ASSIGNED:
        reason, detail = WaitReason.QUEUED_IN_REGION, f"sent to {run.region}, not yet on a node"
    elif run.state is RunState.QUEUED:
        reason, detail = WaitReason.QUEUED_IN_REGION, f"waiting for a node at {run.region}"
    return Wait(reason=reason, detail=detail, since_ms=run.assigned_ms)


def _stopping_wait(task: Task, run: Run) -> Wait:
    return Wait(
        reason=WaitReason.STOPPING,
        detail=f"stopping run {run.n} at {run.region}",
        since_ms=task.updated_ms,
        next="it exits, or is killed at the end of its grace period",
    )
