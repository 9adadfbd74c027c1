"""Keep the sources of links in step with their targets (docs/tasks/links.md).

A source is never billed for long without a target that it can reach: it is evicted and waits in the
queue, or it ends. The timers are in memory, so they start again when another replica takes over.
"""

from collections.abc import Callable

from federation.domain.effects import EffectBuffer
from federation.domain.task_state import lifecycle
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.dependencies import name_of
from federation.domain.tasks.links import TaskLinks, has_run, is_up
from intertie.base.interfaces import NS_PER_S
from intertie.base.values import changed
from intertie.model.codes import EventReason
from intertie.model.links import targets_of
from intertie.model.spec import Link
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import CheckReason, Task
from intertie.rules.residency import constraints_of
from serverlib.model.federation_session import CancelRun

REVIEW_S = 5
"""Interval of the reviews, which also repeat the evictions that a region has missed."""
END_GRACE_S = 30
"""How long a source has to finish by itself after its target has ended."""
MAX_ABSENCE_S = 300
"""How long a source keeps its resources while its target is restarting, waiting or unreachable."""


class LinkController:
    """Requeues, evicts and ends sources.

    Args:
        effects: Provides the time, and receives the evictions.
        tasks: The live tasks.
        links: The index of links.
        reclassify: Queues a task again under its current constraints, if it is queued.
        cancel: Cancels a task or an array, given its ID, a reason and `Task.ends_with_target`.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        tasks: TaskStore,
        links: TaskLinks,
        reclassify: Callable[[str], None],
        cancel: Callable[[str, str, bool], None],
    ) -> None:
        self._effects = effects
        self._tasks = tasks
        self._links = links
        self._reclassify = reclassify
        self._cancel = cancel
        self._review_ns = 0
        self._stale: dict[str, None] = {}
        """Tasks whose place in the queue depends on a peer that has changed."""
        self._changed_ns: dict[str, int] = {}
        """When each target last came up, went down or ended."""
        self._results: dict[str, Task] = {}
        """The ended targets that still have sources."""

    @property
    def deadline(self) -> int | None:
        """When the next review is due (boot_ns)."""
        return self._review_ns if self._links.sources else None

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Note the changes that affect a task's peers. `reconcile` acts on them."""
        spec = spec_of(after)
        if spec.connect and not after.group:
            comes_or_goes = before is None or after.is_final
            if comes_or_goes or constraints_of(spec).is_restricted:
                self._stale |= dict.fromkeys(targets_of(spec))
        sources = self._links.sources.get(after.id)
        if sources is None:
            return
        if after.is_final:
            self._results[after.id] = after
        if before is None or after.is_final or is_up(before) != is_up(after):
            self._changed_ns[after.id] = self._effects.now.boot_ns
        elif (before.state, before.region) == (after.state, after.region) and (
            before.shared_with == after.shared_with
        ):
            return
        self._stale |= sources

    def reconcile(self) -> None:
        """Requeue the pending tasks whose peers have changed."""
        if self._stale:
            stale, self._stale = self._stale, {}
            for task_id in stale:
                self._reclassify(task_id)

    def tick(self) -> None:
        """Review every link, if that is due."""
        now_ns = self._effects.now.boot_ns
        if now_ns < self._review_ns:
            return
        self._review_ns = now_ns + REVIEW_S * NS_PER_S
        sources = self._links.sources
        self._changed_ns = {id_: self._changed_ns.get(id_, now_ns) for id_ in sources}
        self._results = {id_: task for id_, task in self._results.items() if id_ in sources}
        for target_id, changed_ns in list(self._changed_ns.items()):
            for source_id in list(sources.get(target_id, ())):
                self._review(source_id, target_id, (now_ns - changed_ns) / NS_PER_S)

    def _review(self, source_id: str, target_id: str, age_s: float) -> None:
        source = self._tasks.live.get(source_id)
        if source is None or source.state is TaskState.CANCELLING:
            return
        links = [link for link in spec_of(source).connect if link.task == target_id]
        keeps_running = all(link.keep_running for link in links)
        target = self._links.target(source.project, target_id)
        if target is None and keeps_running:
            if source.members.uncreated if source.members else not has_run(source):
                self._fail(source, target_id)
        elif target is None:
            self._end(source, target_id, age_s)
        elif not self._links.may_connect(source, target):
            # A region connects two of its own runs without asking the federation.
            reason = f"{target.user} no longer shares {name_of(target)}, which it connects to"
            self._cancel(source.id, reason, False)
        elif self._links.is_borrowing(target):
            # It was assigned there just before its first source was submitted.
            self._evict(target, f"a task connects to it, and {target.region} only lends")
        elif not is_up(target):
            if age_s >= MAX_ABSENCE_S and not keeps_running:
                self._evict(source, f"{name_of(target)}, which it connects to, is not running")
        elif source.region:
            for link in links:
                self._follow(source, link, target, age_s)

    def _follow(self, source: Task, link: Link, target: Task, age_s: float) -> None:
        """Evict a source that may not reach its target from its present region."""
        failed = self._links.failed_check(source, link, target)
        if failed is None or source.run is None or target.run is None:
            return
        if failed.name == "latency":
            if target.run.assigned_ms <= source.run.assigned_ms:
                return  # Routing has checked this pair. Congestion is no reason to lose work.
            if failed.reason is CheckReason.LINK_UNMEASURED and age_s < MAX_ABSENCE_S:
                return  # A replica that has just started has no measurements.
        self._evict(source, f"it needs {failed.need}, but {source.region} has {failed.have}")

    def _end(self, source: Task, target_id: str, age_s: float) -> None:
        """End a source like its target."""
        has_started = has_run(self._tasks.live[source.group or source.id])
        if has_started and age_s < END_GRACE_S:
            return
        result = self._results.get(target_id)
        if result is None or result.state is TaskState.CANCELLED:
            self._cancel(source.id, self._describe_end(target_id), False)
        elif result.state is TaskState.SUCCEEDED and has_started:
            self._cancel(source.id, "the task that it connects to has succeeded", True)
        else:
            self._fail(source, target_id)

    def _fail(self, source: Task, target_id: str) -> None:
        """Fail a source so that it can be retried. If it has a run, that is evicted first."""
        message = self._describe_end(target_id)
        if source.members is None and source.state is not TaskState.PENDING:
            self._evict(source, message)
        elif source.members is None or not source.failure_class:
            now_ms = self._effects.now.utc_ms
            after = lifecycle.fail_pending(source, FailureClass.UPSTREAM, message, now_ms)
            result = self._results.get(target_id)
            if result is not None and result.state is TaskState.FAILED:
                after = changed(after, failed_upstream=target_id)
            self._tasks.update(source, after, EventReason.UPSTREAM_FAILED, message)

    def _describe_end(self, target_id: str) -> str:
        result = self._results.get(target_id)
        subject = f"{name_of(result) if result else target_id}, which it connects to,"
        if result is None or result.state is TaskState.SUCCEEDED:
            return f"{subject} has ended"
        if result.state is TaskState.CANCELLED:
            return f"{subject} was cancelled"
        return f"{subject} failed. To continue both: intertie task retry {target_id}"

    def _evict(self, task: Task, reason: str) -> None:
        if (run := task.live_run) is not None:
            request = CancelRun(
                task=str(task.name),
                epoch=run.token.epoch,
                reason=reason,
                evict=True,
                for_task=True,
            )
            self._effects.send(run.region, request)
