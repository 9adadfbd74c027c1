"""Start preparations, and find the destinations of runs that must move (ADR 40).

Only `Run.prepared_in` is stored, because a preparation ends with its region's session.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from federation.domain.effects import EffectBuffer
from federation.domain.routing.ranking import REROUTE_MS
from federation.domain.routing.router import Router
from federation.domain.routing.score import assumed_offer
from federation.domain.task_state import lifecycle
from federation.domain.task_state.lifecycle import is_moving_soon
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.assignment import Assigner
from federation.domain.tasks.blobs import digests_of
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.codes import EventReason
from intertie.model.decision import OfferPart
from intertie.model.names import TaskName
from intertie.model.states import RunState, TaskState
from intertie.model.task import CheckpointRef, Task
from intertie.model.token import Epoch
from serverlib.model.federation_session import (
    PreparationEnded,
    PreparationRequest,
    StartMove,
    StopPreparation,
)
from serverlib.model.preparations import MAX_PREPARATION_MS, MAX_PREPARATIONS

_REVIEW_NS = 1_000 * NS_PER_MS
_LIFETIME_NS = MAX_PREPARATION_MS * NS_PER_MS
_MAX_WHILE_QUEUED = 2
_BUILD_LIMITED = "; the run builds its software, because this hour's free build time is used up"


@dataclass(slots=True)
class _Preparation:
    """A preparation of the run `epoch`. `cause` is the epoch of the run that asked for it."""

    region: str
    epoch: Epoch
    number: int
    cause: Epoch
    expires_ns: int
    digests: set[str]
    is_cancelled: bool = False


@dataclass(slots=True)
class _Move:
    """The search for a run's destination. `region` is preparing, or is ready if `is_decided`."""

    epoch: Epoch
    expires_ns: int
    tried: set[str] = field(default_factory=set)
    region: str = ""
    is_decided: bool = False
    on_decided: Callable[[str], None] | None = None
    snapshot: CheckpointRef | None = None
    """The last snapshot of the stopped run. It is not committed, so only a preparation gets it."""


@dataclass(eq=False)
class TaskPreparations:
    """A task has at most one preparation. Both tables are by task ID."""

    effects: EffectBuffer
    tasks: TaskStore
    router: Router
    assigner: Assigner

    def __post_init__(self) -> None:
        self.deadline: int | None = None
        """When the preparations are next reviewed (boot_ns)."""
        self._started: dict[str, _Preparation] = {}
        self._moves: dict[str, _Move] = {}

    # --- queries ---------------------------------------------------------------------------------

    def is_active(self, task_id: str, region: str) -> bool:
        """Return whether a region is preparing a task, and so may read its data."""
        started = self._started.get(task_id)
        return started is not None and not started.is_cancelled and started.region == region

    def tasks_needing(self, region: str, sha256: str) -> Iterator[Task]:
        """Yield the tasks with an uploaded blob that a region is preparing."""
        for task_id, started in self._started.items():
            if sha256 in started.digests and self.is_active(task_id, region):
                yield self.tasks.live[task_id]

    def destination_of(self, task: Task) -> str:
        """Return the region that is prepared for the run after the one that has ended, or ""."""
        move = self._moves.get(task.id)
        return move.region if move is not None and task.live_run is None else ""

    # --- requests --------------------------------------------------------------------------------

    def on_request(self, region: str, request: PreparationRequest) -> None:
        """Prepare a queued run in its own region, or a running one's next run in a suitable one."""
        task = self.tasks.live.get(TaskName.parse(request.task).id)
        run = task.live_run if task is not None else None
        if task is None or run is None or (run.region, run.token.epoch) != (region, request.epoch):
            self.effects.send(region, StartMove(task=request.task, epoch=request.epoch))
        elif request.snapshot is not None:
            if run.state is RunState.STOPPING and request.snapshot.token == run.token:
                self._on_last_upload(task, request)
        elif request.for_move and is_moving_soon(task):
            move = self._move_of(task)
            if move.on_decided is not None:  # It was for a saving. Any region will do now.
                move.on_decided = None
                move.is_decided &= bool(move.region)
            if not request.may_stay:
                move.tried.add(region)
            self._advance(task, move)
        elif run.state is RunState.QUEUED and len(run.prepared_in) < _MAX_WHILE_QUEUED:
            self._start(task, region, run.variant)

    def _on_last_upload(self, task: Task, request: PreparationRequest) -> None:
        """Let the destination fetch a snapshot during its upload. The request is repeated."""
        move = self._move_of(task)
        move.expires_ns = self.effects.now.boot_ns + _LIFETIME_NS
        if move.snapshot is None:
            move.snapshot = request.snapshot
            move.tried.clear()
            move.is_decided = False
            move.on_decided = None
            if started := self._started.get(task.id):  # It fetches an older snapshot.
                self._cancel(task, started)
        if move.is_decided or task.id in self._started:
            return
        if not request.may_stay:
            move.tried.add(task.region)
        chosen = task.runs[-1].move_to or move.region
        candidates = self._candidates(self._as_prepared(task), move.tried)
        for region, variant in sorted(candidates, key=lambda each: each[0] != chosen):
            if task.runs[-1].move_to in ("", region) and self._start(task, region, variant):
                move.tried.add(region)
                move.region = region
                return
        move.region = ""
        move.is_decided = True

    def _as_prepared(self, task: Task) -> Task:
        """Return the task with the checkpoint that a preparation fetches."""
        move = self._moves.get(task.id)
        if move is None or move.snapshot is None:
            return task
        return changed(task, checkpoint=move.snapshot)

    def prepare_in(
        self, task: Task, region: str, variant: int, on_decided: Callable[[str], None]
    ) -> bool:
        """Prepare a move to one region. Return whether to wait for `on_decided(task.id)`."""
        move = self._move_of(task)
        move.expires_ns = self.effects.now.boot_ns + _LIFETIME_NS
        if region not in task.runs[-1].prepared_in and self._start(task, region, variant):
            move.tried.add(region)
            move.region = region
            move.is_decided = False
            move.on_decided = on_decided
        return task.id in self._started

    def _move_of(self, task: Task) -> _Move:
        now_ns = self.effects.now.boot_ns
        self.deadline = self.deadline or now_ns + _REVIEW_NS
        new = _Move(task.runs[-1].token.epoch, now_ns + _LIFETIME_NS)
        return self._moves.setdefault(task.id, new)

    def _advance(self, task: Task, move: _Move) -> None:
        """Ask the next region, or let the run stop if one is ready or none is left."""
        if task.id in self._started:
            return
        if move.on_decided is not None:
            move.is_decided = True
            move.on_decided(task.id)
            return
        for region, variant in () if move.is_decided else self._candidates(task, move.tried):
            move.tried.add(region)
            if self._start(task, region, variant):
                move.region = region
                return
        move.is_decided = True
        self.effects.send(task.region, StartMove(task=str(task.name), epoch=move.epoch))

    def _candidates(self, task: Task, tried: set[str]) -> Iterator[tuple[str, int]]:
        """Yield regions that pass all routing filters, each with its best variant."""
        router = self.router
        now = self.effects.now
        placement = lifecycle.spec_of(task).placement
        scheduling_class = router.classes.of_task(changed(task, attempts=task.attempts - 1))
        with_copy = {copy.region for copy in task.copies}

        facts = router.facts(now)
        free = router.candidate_set(scheduling_class, now).free
        scorer = router.scorer(scheduling_class, facts)

        def sort_key(part: OfferPart) -> tuple[bool, bool, float]:
            """A region with a copy is assumed to have half of the last snapshot."""
            is_full = not free[router.regions.index(part.region)]
            saved_ms = part.score.transfer_ms / 2 + REROUTE_MS if part.region in with_copy else 0
            return (
                is_full and not part.is_home,
                not part.is_preferred,
                part.score.total_ms - saved_ms,
            )

        for is_preferred in (True, False):
            sample = router.sample(scheduling_class, now, preferred=is_preferred, busy=tried)
            offers = [
                (region, assumed_offer(router.variants_to_ask(scheduling_class, region, facts)[0]))
                for region in sample.asked
                if region not in tried
            ]
            for part in sorted(scorer.rank(offers), key=sort_key):
                # With `spill_after`, the task would rather wait than go to another region.
                if part.region in placement.prefer or not placement.spill_after:
                    yield part.region, part.variant

    def _may_prepare(self, task: Task, region: str) -> bool:
        router = self.router
        task = self._as_prepared(task)
        return router.may_store(task, region, self.effects.now) and not router.approval_error(task)

    def _start(self, task: Task, region: str, variant: int) -> bool:
        run = task.runs[-1]
        now = self.effects.now
        is_active = task.state in (TaskState.ASSIGNED, TaskState.RUNNING)
        if not is_active or task.id in self._started or len(run.prepared_in) >= MAX_PREPARATIONS:
            return False
        if self.assigner.is_paused or not self._may_prepare(task, region):
            return False
        number = 1 + sum(len(each.prepared_in) for each in task.runs)
        epoch = self.assigner.prepare(self._as_prepared(task), region, variant, number)
        digests = digests_of(lifecycle.spec_of(task))
        expires_ns = now.boot_ns + _LIFETIME_NS
        self._started[task.id] = _Preparation(
            region, epoch, number, run.token.epoch, expires_ns, digests
        )
        self.deadline = self.deadline or now.boot_ns + _REVIEW_NS
        runs = (*task.runs[:-1], changed(run, prepared_in=(*run.prepared_in, region)))
        after = changed(task, runs=runs, version=task.version + 1)
        self.tasks.update(task, after, EventReason.PREPARING)
        self.tasks.record_event(after, after, EventReason.PREPARING, f"staging ahead in {region}")
        return True

    # --- ends ------------------------------------------------------------------------------------

    def on_ended(self, region: str, ended: PreparationEnded) -> None:
        """Finish a preparation that has ended or was refused."""
        task_id = TaskName.parse(ended.task).id
        started = self._started.get(task_id)
        reported = (region, ended.epoch, ended.number)
        if started is not None and (started.region, started.epoch, started.number) == reported:
            note = _BUILD_LIMITED if ended.is_build_limited else ""
            self._finish(task_id, is_ready=ended.is_ready, note=note)

    def on_session_close(self, region: str) -> None:
        """Let the next tick finish the preparations of a region."""
        for started in self._started.values():
            if started.region == region:
                self.deadline = started.expires_ns = self.effects.now.boot_ns

    def on_task_change(self, before: Task | None, task: Task) -> None:
        """Cancel the preparation of a task that ends, may stay, or is assigned elsewhere."""
        if task.id not in self._moves and task.id not in self._started:
            return
        is_over = task.is_final or task.state in (TaskState.CANCELLING, TaskState.HELD)
        if before is not None and is_moving_soon(before) and not is_moving_soon(task):
            is_over |= task.runs[-1].state is RunState.RUNNING  # The reclaim was withdrawn.
        epoch = task.run.token.epoch if task.run else None
        move = self._moves.get(task.id)
        if move is not None and move.snapshot is not None and epoch == move.epoch:
            is_over |= task.runs[-1].token != move.snapshot.token  # It has resumed on its node.
        if move is not None and (is_over or epoch != move.epoch):
            del self._moves[task.id]
        started = self._started.get(task.id)
        if started and (is_over or (epoch != started.cause and task.region != started.region)):
            self._cancel(task, started)

    def tick(self) -> None:
        """Finish what has expired, and review the rest."""
        now_ns = self.effects.now.boot_ns
        if self.deadline is None or now_ns < self.deadline:
            return
        for task_id, started in list(self._started.items()):
            if started.expires_ns <= now_ns:
                self._finish(task_id, is_ready=False)
        self.review()
        self._moves = {id_: move for id_, move in self._moves.items() if move.expires_ns > now_ns}
        self.deadline = now_ns + _REVIEW_NS if self._started or self._moves else None

    def review(self) -> None:
        """Cancel the preparations in regions that their tasks may no longer use."""
        for task_id, started in self._started.items():
            task = self.tasks.live.get(task_id)
            if task is not None and not self._may_prepare(task, started.region):
                self._cancel(task, started)

    def _cancel(self, task: Task, started: _Preparation) -> None:
        if not started.is_cancelled:
            started.is_cancelled = True
            started.expires_ns = self.effects.now.boot_ns
            stop = StopPreparation(task=str(task.name), epoch=started.epoch, number=started.number)
            self.effects.send(started.region, stop)

    def _finish(self, task_id: str, *, is_ready: bool, note: str = "") -> None:
        started = self._started.pop(task_id)
        task = self.tasks.live.get(task_id)
        if task is None or started.is_cancelled:
            is_ready = False
        else:
            result = "is prepared" if is_ready else "was not prepared"
            reason = EventReason.PREPARED if is_ready else EventReason.NOT_PREPARED
            self.tasks.record_event(task, task, reason, f"{started.region} {result}{note}")
        move = self._moves.get(task_id)
        if task is None or move is None or move.region != started.region:
            return
        move.is_decided = is_ready
        if move.snapshot is not None and started.expires_ns <= self.effects.now.boot_ns:
            # An upload can outlast a preparation. The next one finds what this one has fetched.
            self._cancel(task, started)
            move.tried.discard(started.region)
            return
        if not is_ready:
            move.region = ""
        if move.on_decided or is_moving_soon(task):
            self._advance(task, move)
