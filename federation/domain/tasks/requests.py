"""Handle the requests of clients: create, cancel, update, retry and fence.

Each request ID is stored in the same commit as the change that it causes, so a repeated request
has no second effect.
"""

from federation.domain.billing.ledger import ReservationLedger
from federation.domain.copies.fallback import CopyFallback
from federation.domain.effects import EffectBuffer
from federation.domain.events import (
    CancelTask,
    CreateTask,
    FenceRun,
    RetryTask,
    ShareTask,
    TaskRequest,
    UpdateTask,
)
from federation.domain.restore.generation import Generations
from federation.domain.restore.resync_tracker import ResyncTracker
from federation.domain.routing.router import Router
from federation.domain.rows import REQUESTS
from federation.domain.task_state import lifecycle
from federation.domain.task_state.descendants import child_lineage, task_of_run, with_submit_limit
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.admission import Admission
from federation.domain.tasks.arrays import Arrays
from federation.domain.tasks.assignment import send_cancel, send_idle_timeout
from federation.domain.tasks.checkpoint_waits import explain_restart
from federation.domain.tasks.dependencies import Dependencies
from federation.domain.tasks.fence import RunFences
from federation.domain.tasks.provenance import missing_consent_error, untrusted_input_error
from federation.domain.tasks.resume import resume_from
from federation.domain.tasks.retries import (
    apply_retry,
    change_workspace,
    has_options,
    retry_applies_to,
    retry_array,
    retry_member,
    with_budget_of,
    with_disk_for_home,
)
from federation.domain.tasks.update_requests import UpdateRequests
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.arrays import new_array_id
from intertie.model.code import CODE_FIELDS, is_same_code
from intertie.model.codes import EventReason
from intertie.model.dependencies import counterpart_arrays, whole_upstreams, with_counterparts
from intertie.model.names import shard_of_id
from intertie.model.run_record import git_commit
from intertie.model.schedules import is_repeated, start_time_ms, times_from
from intertie.model.snapshot_choice import resume_notice
from intertie.model.spec import TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import ArrayStatus, Task, WorkspaceChanges
from intertie.model.workspaces import Workspace
from serverlib.model.federation_session import CancelRun
from serverlib.runtime.effects import Reserve

_STATES_WITH_RUN = frozenset({TaskState.ASSIGNED, TaskState.RUNNING, TaskState.UNKNOWN})


class TaskRequests:
    """Validates client requests against the current state, applies them and replies."""

    def __init__(
        self,
        effects: EffectBuffer,
        tasks: TaskStore,
        admission: Admission,
        fences: RunFences,
        generations: Generations,
        resync: ResyncTracker,
        router: Router,
        arrays: Arrays,
        dependencies: Dependencies,
        ledger: ReservationLedger,
        updates: UpdateRequests,
        fallback: CopyFallback,
    ) -> None:
        self._effects = effects
        self._tasks = tasks
        self._admission = admission
        self._fences = fences
        self._generations = generations
        self._resync = resync
        self._router = router
        self._arrays = arrays
        self._dependencies = dependencies
        self._ledger = ledger
        self._updates = updates
        self._fallback = fallback

    def create(self, event: CreateTask) -> Task | None:
        """Create a task, an array or the revision of a service. Return it, unless it is refused."""
        must_match = event.fail_if_unmatched
        spec = self._router.with_default_sizes(event.spec, event.project, self._effects.now)
        event = changed(event, spec=spec)
        try:
            if refusal := self._admission.check(
                event.project, _user_of(event), event.spec, 1, must_match=must_match
            ):
                raise refusal
            self._admission.check_new_payload(spec.payload)
            task = with_submit_limit(self._new_task(event), self._router.prices)
            task = self._dependencies.link(task, event.upstream)
            if problem := untrusted_input_error(task, self._router, is_new=True):
                raise problem
            if task.lineage is not None and spec.allow_submit:
                self._ledger.add_submitters(task.lineage.root, spec.array or 1)
        except IntertieError as rejection:
            self._effects.fail(event.correlation_id, rejection)
            return None
        notice = ""
        if event.source is not None:
            task = resume_from(task, event.source, self._router, self._effects.now)
            if "@" not in spec.resume_from:  # Otherwise the user has chosen an earlier snapshot.
                notice = resume_notice(event.source)
            if task.is_workspace:
                task = with_disk_for_home(task)
        if task.members is not None:
            task = self._tasks.share_spec(task)
        self._tasks.add(task, event.actor, notice)
        self._reserve_request_id(event, task)
        self._effects.reply(event.correlation_id, self._dependencies.check(task, event.upstream))
        return task

    def cancel(self, event: CancelTask) -> None:
        """Cancel a task. If it has a run, it stays CANCELLING until the region reports the end."""
        try:
            self._arrays.create_early(event.project, event.id)
        except IntertieError as rejection:
            self._effects.fail(event.correlation_id, rejection)
            return
        task = self._find_or_fail(event)
        if task is None:
            return
        is_stopped = task.is_workspace and task.state is TaskState.HELD
        if event.discard and task.is_workspace and task.state is TaskState.CANCELLING:
            if task.live_run is not None:
                send_cancel(self._effects, task, discard=True)
        elif event.discard and not is_stopped:
            message = f"{task.name} is not a stopped workspace."
            refusal = error(Reason.WRONG_STATE, message, remedy="Stop it first.")
            self._effects.fail(event.correlation_id, refusal)
            return
        self._reserve_request_id(event, task)
        if event.discard or not is_stopped:
            task = self._cancel(task, event.reason, event.actor)
        self._effects.reply(event.correlation_id, task)

    def cancel_as(
        self, controller: str, task_id: str, reason: str, with_target: bool = False
    ) -> None:
        """Cancel a task on behalf of a controller, unless it has ended or is being cancelled."""
        task = self._tasks.live.get(task_id)
        if task is not None and task.state is not TaskState.CANCELLING:
            self._cancel(task, reason, controller, with_target)

    def _cancel(self, task: Task, reason: str, actor: str, with_target: bool = False) -> Task:
        if task.members is not None:
            for member in self._arrays.live_members(task):
                self._cancel(member, reason, actor, with_target)
            return self._arrays.cancel(task, reason, actor, ends_with_target=with_target)
        if task.state is TaskState.CANCELLING:
            return task
        state = TaskState.CANCELLING if task.state in _STATES_WITH_RUN else TaskState.CANCELLED
        now_ms = self._effects.now.utc_ms
        after = lifecycle.transition(
            task, state, now_ms, cancel_reason=reason, ends_with_target=with_target
        )
        self._tasks.update(task, after, EventReason.CANCEL, reason, actor=actor)
        if task.region:
            send_cancel(self._effects, after)
        return after

    def update(self, event: UpdateTask) -> None:
        """Change the settings of a task. The reply can have a pending update."""
        task = self._find_or_fail(event)
        if task is None:
            return
        try:
            after = self._updates.apply(task, event)
        except IntertieError as rejection:
            self._effects.fail(event.correlation_id, rejection)
            return
        self._reserve_request_id(event, task)
        self._effects.reply(event.correlation_id, after)

    def retry(self, event: RetryTask) -> None:
        """Queue a failed, held or excluded task again, or such members of an array."""
        task = self._find_or_fail(event, event.failed)
        if task is None:
            return
        try:
            if event.from_older_copy:
                after = self._use_older_copy(task, event)
            elif event.accept_outputs:
                after = self._accept_outputs(task, event)
            elif self._only_approves(task, event):
                after = self._approve(task, event)
            elif lifecycle.spec_of(task).service is not None:
                message = f"{task.name} belongs to a service, which replaces its own replicas."
                raise error(Reason.WRONG_STATE, message, remedy="See: intertie service show")
            elif task.members is None:
                after = self._retry(task, event)
            else:
                after = self._retry_array(task, event)
        except IntertieError as rejection:
            self._effects.fail(event.correlation_id, rejection)
            return
        if task.is_final and not after.is_final:
            after = self._dependencies.check(self._tasks.live[after.id], event.upstream)
        self._reserve_request_id(event, task)
        self._effects.reply(event.correlation_id, after)

    def _use_older_copy(self, task: Task, event: RetryTask) -> Task:
        if has_options(event) or event.accept_outputs:
            raise invalid("from_older_copy", "must be the only option")
        self._fallback.use_older_copy(task, event.actor)
        return self._tasks.live[task.id]

    def _accept_outputs(self, task: Task, event: RetryTask) -> Task:
        if has_options(event):
            raise invalid("accept_outputs", "starts no run", remedy="Remove the other options.")
        after = lifecycle.accept_outputs(task, self._effects.now.utc_ms)
        if after is None:
            raise error(
                Reason.WRONG_STATE,
                f"{task.name} is not held for a result that can be accepted.",
                remedy="Name one member: NAME[INDEX]." if task.members else "Retry it as usual.",
            )
        self._tasks.update(
            task, after, EventReason.OUTPUTS_ACCEPTED, event.reason, actor=event.actor
        )
        return after

    def _only_approves(self, task: Task, event: RetryTask) -> bool:
        """Return whether a retry names work of a removed user that has nothing to restart."""
        if not self._router.approval_error(task) or task.is_final or has_options(event):
            return False
        is_held = any(t.state is TaskState.HELD for t in (task, *self._arrays.live_members(task)))
        return task.is_service or not (is_held or event.members)

    def _with_approval(self, task: Task, event: RetryTask) -> Task:
        """Record a retry as the actor's consent, after a restore or the removal of its user."""
        task = self._resync.with_rerun_allowed(task)
        if event.is_dependent or not self._router.approval_error(task):
            return task
        return changed(task, approved_by=event.actor, version=task.version + 1)

    def _approve(self, task: Task, event: RetryTask) -> Task:
        """Store the consent in a live task and its live members. Later members inherit it."""
        for each in (task, *self._arrays.live_members(task)):
            if (after := self._with_approval(each, event)) is not each:
                self._tasks.update(each, after, EventReason.APPROVED)
                self._tasks.record_event(
                    each, after, EventReason.APPROVED, event.reason, actor=event.actor
                )
        return self._tasks.live[task.id]

    def _change_workspace(self, task: Task, event: RetryTask) -> Task:
        after = change_workspace(task, event, self._effects.now.utc_ms)
        restarted = changed(after, spec=Workspace(after).next_spec)
        self._admission.check_start(with_submit_limit(restarted, self._router.prices))
        self._tasks.update(task, after, EventReason.WORKSPACE_CHANGED)
        self._tasks.record_event(task, after, EventReason.WORKSPACE_CHANGED, actor=event.actor)
        send_idle_timeout(self._effects, after)
        return after

    def _retry(self, task: Task, event: RetryTask) -> Task:
        is_started = task.is_workspace and task.state is not TaskState.HELD
        if is_started and event.workspace != WorkspaceChanges():
            return self._change_workspace(task, event)
        after = apply_retry(self._with_approval(task, event), event, self._effects.now.utc_ms)
        if task.is_workspace:
            if task.state is TaskState.HELD:
                after = with_disk_for_home(after)
            after = with_submit_limit(after, self._router.prices)
            self._admission.check_start(after)
            if (payload := lifecycle.spec_of(after).payload) != lifecycle.spec_of(task).payload:
                self._admission.check_new_payload(payload)
            after = self._dependencies.relink(after, event.upstream)
        if problem := missing_consent_error(after, self._router):
            raise problem
        if task.is_final:
            self._admission.check_reopen(after)
            after = self._dependencies.link(after, event.upstream, must_not_fail=True)
            if task.group:
                self._arrays.reopen_for(task, event.array, event.actor)
        self._store_retry(task, after, event)
        if event.from_start and task.checkpoint is not None:
            message = explain_restart(task, "it was retried with --from-start")
            self._tasks.record_event(
                task, after, EventReason.CHECKPOINT_ABANDONED, message, actor=event.actor
            )
        if after.run is not None and after.state is TaskState.ASSIGNED:
            reason = "the task starts from the beginning instead"
            cancel = CancelRun(task=str(task.name), epoch=after.run.token.epoch, reason=reason)
            self._effects.send(after.region, changed(cancel, evict=True))
        return after

    def _retry_array(self, array: Task, event: RetryTask) -> Task:
        """Check everything first, so that a rejected request changes nothing."""
        now_ms = self._effects.now.utc_ms
        members = [member for member in event.members if member.id not in self._tasks.live]
        live = [m for m in self._arrays.live_members(array) if retry_applies_to(m, event)]
        after = retry_array(array, event, now_ms, has_members=bool(members or live))
        after = self._with_approval(after, event)
        self._admission.check_reopen(after, len(members))
        if array.is_final:
            after = self._dependencies.link(after, event.upstream, must_not_fail=True)
        retried = [
            (m, retry_member(self._with_approval(m, event), after, event, now_ms))
            for m in (*members, *live)
        ]
        for _, member in retried:
            if problem := missing_consent_error(member, self._router):
                raise problem
        if after.spec != array.spec:
            after = self._tasks.share_spec(after)
        self._store_retry(array, after, event)
        for member, pending in retried:
            ref = after.spec_ref if pending.spec is after.spec else ""
            if member.is_final:  # An upstream task may have been repeated.
                pending = changed(pending, waits_for=after.waits_for, producers=after.producers)
                pending = with_counterparts(pending)
            self._store_retry(member, changed(pending, spec_ref=ref), event)
        return self._arrays.refresh(self._approve(self._tasks.live[after.id], event))

    def _store_retry(self, task: Task, after: Task, event: RetryTask) -> None:
        array = self._tasks.live.get(task.group)
        if array is not None and array.update is not None and event.limits.budget is None:
            after = with_budget_of(array, after)
        old, new = lifecycle.spec_of(task), lifecycle.spec_of(after)
        has_new_code = not (task.is_workspace or is_same_code(old, new))
        if has_new_code:
            after = changed(after, code_changed_run=task.epoch.n)
        if task.is_final:
            self._tasks.reopen(task, after, event.reason, actor=event.actor)
            if task.group:
                self._arrays.on_member_reopened(task)
        else:
            self._tasks.update(task, after, EventReason.RETRY, event.reason, actor=event.actor)
        if has_new_code:
            self._arrays.on_code_changed(after)
            message = _describe_code_change(old, new)
            self._tasks.record_event(
                after, after, EventReason.CODE_CHANGED, message, actor=event.actor
            )

    def fence(self, event: FenceRun) -> None:
        """Give up the unreachable run of a task."""
        task = self._find_or_fail(event, event.ended)
        if task is None:
            return
        try:
            after = self._fences.fence(task, event)
        except IntertieError as rejection:
            self._effects.fail(event.correlation_id, rejection)
            return
        self._reserve_request_id(event, task)
        self._effects.reply(event.correlation_id, after)

    def share(self, event: ShareTask) -> None:
        """Replace the members who may enter a task."""
        if task := self._find_or_fail(event):
            after = changed(task, shared_with=event.users, version=task.version + 1)
            self._tasks.update(task, after, EventReason.SHARED)
            self._tasks.record_event(
                task, after, EventReason.SHARED, event.reason, actor=event.actor
            )
            self._effects.reply(event.correlation_id, after)

    def _find_or_fail(self, event: TaskRequest, final: Task | None = None) -> Task | None:
        """Return the live task of a request, or else `final`. Fail the request on a mismatch."""
        task = self._tasks.live.get(event.id, final)
        if task is None or task.project != event.project:
            # The server finds out whether the task has ended or does not exist.
            message = f"projects/{event.project}/tasks/{event.id} is not live."
            self._effects.fail(event.correlation_id, error(Reason.NOT_FOUND, message))
            return None
        if event.etag and event.etag != str(task.version):
            self._effects.fail(event.correlation_id, _etag_mismatch(task))
            return None
        return task

    def _reserve_request_id(self, event: CreateTask | TaskRequest, task: Task) -> None:
        self._generations.advance_mark()
        name = f"{event.project}/{event.request_id}"
        shard = shard_of_id(task.id)
        self._effects.emit(Reserve(shard, REQUESTS, name, event.request_digest, str(task.name)))

    def _new_task(self, event: CreateTask) -> Task:
        spec, now_ms = event.spec, self._effects.now.utc_ms
        has_members = bool(spec.array) or spec.service is not None or is_repeated(spec)
        id_ = new_array_id(event.id) if has_members else event.id
        start_ms = start_time_ms(spec.start_at, now_ms) if spec.start_at else 0
        lineage = None
        if event.run is not None:
            parent = task_of_run(self._tasks.live, event.run, self._ledger.is_submit_withdrawn)
            lineage = child_lineage(parent, event.run)
        return Task(
            epoch=self._generations.first_epoch,
            project=event.project,
            id=id_,
            spec=spec,
            members=_new_status(id_, event, max(start_ms, now_ms)) if has_members else None,
            waits_for=whole_upstreams(spec),
            scheduled_ms=start_ms,
            queued_ms=start_ms if start_ms > now_ms else 0,
            principal=event.principal,
            user=_user_of(event),
            relays=event.relays,
            lineage=lineage,
            price_epoch=self._router.prices.epoch,
            request_id=event.request_id,
            created_ms=now_ms,
            updated_ms=now_ms,
        )


def _new_status(id_: str, event: CreateTask, start_ms: int) -> ArrayStatus:
    spec = event.spec
    if spec.schedule is not None:
        return ArrayStatus(size=0, schedule=id_, next_ms=next(times_from(spec.schedule, start_ms)))
    followed = (each.members for each in event.upstream if each.id in counterpart_arrays(spec))
    schedule = next((status.schedule for status in followed if status is not None), "")
    return ArrayStatus(size=spec.array, pending=spec.array, schedule=schedule)


def _describe_code_change(old: TaskSpec, new: TaskSpec) -> str:
    paths = [f"run.{n}" for n in CODE_FIELDS if getattr(old.run, n) != getattr(new.run, n)]
    text = f"later runs get new values of {', '.join(paths)}"
    commit = git_commit(old)[:80]
    return f"{text}; earlier ones had the git commit {commit}" if commit else text


def _etag_mismatch(task: Task) -> IntertieError:
    return error(
        Reason.ETAG_MISMATCH,
        f"{task.name} has changed since it was read.",
        remedy="Read it again, then repeat the request if it still applies.",
        metadata={"etag": str(task.version)},
    )


def _user_of(event: CreateTask) -> str:
    return event.actor.rpartition("/")[2]  # The name ends a SPIFFE ID.
