"""The links between live tasks, and what they require of admission and routing.

A task can only connect to an older one, which rules out cycles. `link_controller.py` acts when a
target moves, is absent or ends.
"""

from collections.abc import Hashable, Iterator
from itertools import islice

from federation.domain.effects import EffectBuffer
from federation.domain.membership.registry import RegionRegistry
from federation.domain.ownership import shared_users
from federation.domain.routing.links import LinkPeer, failed_latency, failed_residency
from federation.domain.routing.router import Router
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.dependencies import find_live, name_of
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.inputs import FEDERATION
from intertie.model.links import link_references, target_error, targets_of
from intertie.model.spec import Link, TaskSpec
from intertie.model.states import TaskState, WaitReason
from intertie.model.task import Check, Task, Wait
from intertie.rules.residency import Hop, constraints_of, day_of
from intertie.rules.residency.evaluator import compile_policy
from intertie.rules.residency.links import LinkEnd, shared_residency

_MAX_SOURCE_PEERS = 64
"""The routing of a target considers this many kinds of source. Any others have to follow it."""


class TaskLinks:
    """Indexes the sources of each target, and answers queries. It changes no task."""

    def __init__(
        self, effects: EffectBuffer, tasks: TaskStore, registry: RegionRegistry, router: Router
    ) -> None:
        self._effects = effects
        self._tasks = tasks
        self._registry = registry
        self._router = router
        self.sources: dict[str, dict[str, None]] = {}
        """The IDs of live sources by target ID, each array before its members. Read only."""
        self._kinds: dict[str, dict[Hashable, dict[str, None]]] = {}
        """The same IDs, grouped by `_kind_of`, so that a large array hides no other source."""

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Update the index."""
        for target_id in targets_of(after.spec):
            kinds = self._kinds.setdefault(target_id, {})
            old = None if before is None else _kind_of(before)
            new = None if after.is_final else _kind_of(after)
            if new is not None:
                kinds.setdefault(new, {})[after.id] = None
            if old not in (None, new):
                del kinds[old][after.id]
                if not kinds[old]:
                    del kinds[old]
            if before is None:
                self.sources.setdefault(target_id, {})[after.id] = None
            elif after.is_final:
                del self.sources[target_id][after.id]
                if not self.sources[target_id]:
                    del self.sources[target_id]
                    del self._kinds[target_id]

    def target(self, project: str, task_id: str) -> Task | None:
        """Return a task of the project that has not ended, or None."""
        task = find_live(self._tasks.live, task_id)
        return task if task and task.project == project and not task.is_final else None

    def may_connect(self, source: Task, target: Task) -> bool:
        """Return whether the source's user owns the target, or it is still shared with them."""
        return source.user == target.user or source.user in shared_users(self._tasks.live, target)

    def admission_error(self, project: str, spec: TaskSpec) -> IntertieError | None:
        """Return why the links of a new or retried task can never work, or None."""
        for field, task_id in link_references(spec):
            target = self.target(project, task_id)
            if target is None:
                return error(
                    Reason.WRONG_STATE,
                    f"{field}: {task_id} has ended, or is not the ID of a task of {project}.",
                    remedy="Submit or retry the target first.",
                )
            problem = target_error(field, spec_of(target), is_member=bool(target.group))
            if problem := problem or self._residency_error(field, spec, target):
                return problem
            if target.state is TaskState.RUNNING and self.is_borrowing(target):
                return error(
                    Reason.WRONG_STATE,
                    f"{field}: {name_of(target)} runs in {target.region}, which belongs to another "
                    "federation and only lends, so no task can connect to it.",
                    remedy=f"Submit the target again, with {target.region} in `placement.never`.",
                )
        return None

    def is_borrowing(self, task: Task) -> bool:
        """Return whether a task is in a region that only lends, which carries no links."""
        record = self._registry.records.get(task.region)
        return record is not None and record.only_lends

    def _residency_error(self, field: str, spec: TaskSpec, target: Task) -> IntertieError | None:
        policy = self._router.policy
        try:
            shared_residency(field, spec, spec_of(target), policy)
        except IntertieError as conflict:
            return conflict
        path = self._router.places.get(target.region)
        if not path or compile_policy(policy).check_bounds(constraints_of(spec), path).allowed:
            return None
        return error(
            Reason.RESIDENCY_VIOLATION,
            f"{field}: {name_of(target)} runs in {path}, which this task's residency excludes.",
            remedy="Submit the target with the same residency, or both tasks in one file.",
        )

    def wait_of(self, task: Task) -> Wait | None:
        """Return what a pending task waits for if one of its targets is not running."""
        for link in spec_of(task).connect:
            target = self.target(task.project, link.task)
            if target is None and link.keep_running and has_run(task):
                continue
            is_ready = target is not None and is_up(target) and not self.is_borrowing(target)
            if target is None or not is_ready or not self.may_connect(task, target):
                named = f"{name_of(target)} ({target.state})" if target else f"{link.task} (ended)"
                return Wait(
                    reason=WaitReason.DEPENDENCY,
                    detail=f"connects to {named}",
                    since_ms=task.updated_ms,
                    next="looks for a region when that task is running",
                )
        return None

    def peers(self, project: str, spec: TaskSpec, task_id: str) -> tuple[LinkPeer, ...]:
        """Return the peers that limit the regions of a task. Sources can move; targets do not."""
        if not spec.connect and task_id not in self.sources:
            return ()
        peers = [
            self._target_peer(link, target)
            for link in spec.connect
            if (target := self.target(project, link.task))
        ]
        sources = (self._peer(link, source) for source, link in self._links_to(task_id))
        peers += [
            LinkPeer(name=source.name, constraints=source.constraints)
            for source in sources
            if source.constraints.is_restricted
        ]
        return tuple(dict.fromkeys(peers))

    def regions_near_sources(self, task: Task) -> tuple[str, ...]:
        """Return the regions that a target prefers, because none of its sources has to move."""
        if task.id not in self.sources:
            return ()
        regions = sorted(self._registry.records)
        near = tuple(region for region in regions if self.keeps_sources(task, region))
        return near if len(near) < len(regions) else ()

    def keeps_sources(self, target: Task, region: str) -> bool:
        """Return whether no source would be evicted if its target ran in a region."""
        if target.id not in self.sources:
            return True
        moved = changed(target, region=region)
        return not any(
            source.region and self.failed_check(source, link, moved)
            for source, link in self._links_to(target.id)
        )

    def failed_check(self, source: Task, link: Link, target: Task) -> Check | None:
        """Return the check that a link fails in the current regions of both tasks, or None."""
        router = self._router
        region = source.region
        peers = [self._target_peer(link, target)]
        own = LinkEnd(constraints_of(spec_of(source)), router.places.get(region, ""))
        day = day_of(self._effects.now.utc_ms)
        failed = failed_residency(peers, own, region, router.policy, day)
        return failed or failed_latency(peers, region, router.latencies)

    def _links_to(self, target_id: str) -> Iterator[tuple[Task, Link]]:
        """Yield one source of each kind, with each of its links to a target."""
        for source_ids in islice(self._kinds.get(target_id, {}).values(), _MAX_SOURCE_PEERS):
            source = self._tasks.live[next(iter(source_ids))]
            for link in spec_of(source).connect:
                if link.task == target_id:
                    yield source, link

    def _target_peer(self, link: Link, target: Task) -> LinkPeer:
        peer = self._peer(link, target)
        record = self._registry.records.get(target.region)
        if record is None or record.gateway is not None:
            return peer
        return changed(peer, relays=(Hop("relay", self._router.places.get(FEDERATION, "")),))

    def _peer(self, link: Link, task: Task) -> LinkPeer:
        return LinkPeer(
            name=spec_of(task).name or task.group or task.id,
            constraints=constraints_of(spec_of(task)),
            region=task.region,
            path=self._router.places.get(task.region, ""),
            max_rtt_ms=link.max_rtt,
        )


def _kind_of(source: Task) -> Hashable:
    """Return everything about a source that limits the regions of its targets."""
    spec = spec_of(source)
    return source.region, spec.connect, constraints_of(spec)


def is_up(task: Task) -> bool:
    """Return whether a task runs on a node that can be reached."""
    wait = task.run.wait if task.run is not None else None
    is_unreachable = wait is not None and wait.reason is WaitReason.STALE
    return task.state is TaskState.RUNNING and not is_unreachable


def has_run(task: Task) -> bool:
    """Return whether the program of a task, or of any member of an array, has started."""
    return task.state is TaskState.RUNNING or any(run.started_ms for run in task.runs)
