"""Handle the requests of clients: create, cancel, retry and fence.

Each request ID is stored in the same commit as the change that it causes, so a repeated request
has no second effect.
"""

from federation.domain.effects import EffectBuffer
from federation.domain.events import CancelTask, CreateTask, FenceRun, RetryTask, TaskRequest
from federation.domain.restore.generation import Generations
from federation.domain.routing.router import Router
from federation.domain.rows import REQUESTS
from federation.domain.tasks import lifecycle
from federation.domain.tasks.admission import Admission
from federation.domain.tasks.assignment import send_cancel
from federation.domain.tasks.fence import FenceCheck
from federation.domain.tasks.resume import resume_from
from federation.domain.tasks.retries import apply_retry
from federation.domain.tasks.store import TaskStore
from intertie.errors import IntertieError, Reason, error
from intertie.model.failure import Attestation
from intertie.model.names import shard_of_id
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.runtime.effects import Reserve

_STATES_WITH_RUN = frozenset({TaskState.ASSIGNED, TaskState.RUNNING, TaskState.UNKNOWN})


class TaskRequests:
    """Validates client requests against the current state, applies them and replies."""

    def __init__(
        self,
        effects: EffectBuffer,
        tasks: TaskStore,
        admission: Admission,
        fence_check: FenceCheck,
        generations: Generations,
        router: Router,
    ) -> None:
        self._effects = effects
        self._tasks = tasks
        self._admission = admission
        self._fence_check = fence_check
        self._generations = generations
        self._router = router

    def create(self, event: CreateTask) -> None:
        """Create a task, or all members of an array."""
        rejection = self._admission.check(
            event.project, event.spec, len(event.ids), must_match=event.fail_if_unmatched
        )
        if rejection is not None:
            self._effects.fail(event.correlation_id, rejection)
            return
        assert len(event.ids) == max(1, event.spec.array), "each task needs exactly one ID"
        tasks = [self._new_task(event, index, id_) for index, id_ in enumerate(event.ids)]
        if event.source is not None:
            tasks = resume_from(tasks, event.source, self._router, self._effects.now)
        self._tasks.add(tasks, event.actor)
        self._reserve_request_id(event, tasks[0])
        self._effects.reply(event.correlation_id, tasks[0])

    def cancel(self, event: CancelTask) -> None:
        """Cancel a task. If it has a run, it stays CANCELLING until the region reports the end."""
        task = self._find_or_fail(event)
        if task is None:
            return
        self._reserve_request_id(event, task)
        if task.state is TaskState.CANCELLING:
            self._effects.reply(event.correlation_id, task)
            return
        state = TaskState.CANCELLING if task.state in _STATES_WITH_RUN else TaskState.CANCELLED
        now_ms = self._effects.now.utc_ms
        after = lifecycle.transition(task, state, now_ms, cancel_reason=event.reason)
        self._tasks.update(task, after, "CANCEL", event.reason, actor=event.actor)
        for region in task.regions:
            send_cancel(self._effects, after, region)
        self._effects.reply(event.correlation_id, after)

    def retry(self, event: RetryTask) -> None:
        """Queue a failed, held or excluded task again."""
        task = self._find_or_fail(event, event.failed)
        if task is None:
            return
        try:
            after = apply_retry(task, event, self._effects.now.utc_ms)
            if task.is_final:
                self._admission.check_reopen(after)
        except IntertieError as rejection:
            self._effects.fail(event.correlation_id, rejection)
            return
        self._reserve_request_id(event, task)
        if task.is_final:
            self._tasks.reopen(task, after, event.reason, actor=event.actor)
        else:
            self._tasks.update(task, after, "RETRY", event.reason, actor=event.actor)
        self._effects.reply(event.correlation_id, after)

    def fence(self, event: FenceRun) -> None:
        """Mark the primary run as lost on an administrator's attestation, which the run keeps."""
        task, now = self._find_or_fail(event), self._effects.now
        if task is None:
            return
        rejection = self._fence_check.check(task, now)
        if rejection is not None:
            self._effects.fail(event.correlation_id, rejection)
            return
        self._reserve_request_id(event, task)
        attestation = Attestation(by=event.actor, at_ms=now.utc_ms, reason=event.reason)
        message = f"{event.actor} attests that it is dead: {event.reason}"
        after = lifecycle.lose_run(task, now.utc_ms, message, attestation)
        assert any(run.attestation == attestation for run in after.runs), "attestation was dropped"
        assert after.is_final or after.region != task.region, "a lost run must release its region"
        self._tasks.update(task, after, "FENCED", event.reason, actor=event.actor)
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

    def _new_task(self, event: CreateTask, index: int, id_: str) -> Task:
        is_array, now_ms = event.spec.array > 0, self._effects.now.utc_ms
        return Task(
            epoch=self._generations.first_epoch,
            project=event.project,
            id=id_,
            spec=event.spec,
            spec_ref=f"{event.ids[0]}/{event.spec_sha256}" if is_array else "",
            group=event.ids[0] if is_array else "",
            index=index,
            principal=event.principal,
            relays=event.relays,
            request_id=event.request_id,
            created_ms=now_ms,
            updated_ms=now_ms,
        )


def _etag_mismatch(task: Task) -> IntertieError:
    return error(
        Reason.ETAG_MISMATCH,
        f"{task.name} has changed since it was read.",
        remedy="Read it again, then repeat the request if it still applies.",
        metadata={"etag": str(task.version)},
    )
