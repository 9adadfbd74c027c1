"""Use the time in which an interrupted run uploads its last snapshot (ADR 61).

The node announces that snapshot as soon as it has hashed it. If the run may have its own node again
meanwhile, it resumes there from the local files. Otherwise its destination prepares with the
announced snapshot. Announcements are not stored, because losing one costs only time.
"""

from collections.abc import Callable
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.states import Outcome, Party
from intertie.model.task import CheckpointRef
from regional.domain.effects import EffectBuffer
from regional.domain.federations import FederationSessions
from regional.domain.jobs.job import job_of
from regional.domain.moves.planner import PreparationPlanner
from regional.domain.placement.placer import RankPlacement
from regional.domain.pool.run_store import RunStore
from regional.domain.runs import local_resumes, usage
from regional.domain.runs.checkpoints import choose_snapshot
from regional.domain.runs.run import PinnedSnapshot, RegionRank, key_of
from regional.domain.scheduler.interface import PlaceRun
from regional.domain.scheduler.loop import SchedulingLoop
from regional.domain.settings import Timing
from serverlib.model.agent_session import CheckpointOffer
from serverlib.model.federation_session import PreparationRequest

_REVIEW_MS = 1_000
_INTERRUPTIONS = frozenset({Outcome.EVICTED, Outcome.PREEMPTED, Outcome.RECLAIMED})


@dataclass(eq=False)
class LastUploads:
    """The runs with an announced snapshot. `place` is `PlanApplier.place`."""

    region: str
    timing: Timing
    effects: EffectBuffer
    runs: RunStore
    sessions: FederationSessions
    planner: PreparationPlanner
    loop: SchedulingLoop
    place: Callable[[RegionRank, PlaceRun, PinnedSnapshot], None]

    def __post_init__(self) -> None:
        self.deadline: int | None = None
        """When the runs are next reviewed (boot_ns)."""
        self._announced: dict[str, CheckpointOffer] = {}
        """By the key of the rank."""

    def on_announced(self, node_id: str, offer: CheckpointOffer) -> None:
        """Remember the snapshot that a rank is uploading."""
        run = self.runs.find_on_node(node_id, offer.task, offer.token)
        if run is not None and offer.step <= self.effects.now.utc_ms:
            self._announced[run.key] = offer
            self.deadline = self.effects.now.boot_ns

    def tick(self) -> None:
        """Resume the runs that can stay, and ask for the destinations of the others."""
        now_ns = self.effects.now.boot_ns
        if self.deadline is None or now_ns < self.deadline:
            return
        uploading: dict[str, RegionRank] = {}
        for key, offer in list(self._announced.items()):
            rank = self.runs.get(key)
            if rank is not None and _is_uploading(rank, offer):
                uploading[key_of(rank.task, rank.token.epoch)] = rank
            else:
                del self._announced[key]
        for rank in sorted(uploading.values(), key=lambda rank: (rank.priority, rank.ord)):
            if rank.holds_only_disk and (snapshot := self._snapshot_of(rank)):
                self._review(rank, snapshot)
        self.deadline = now_ns + _REVIEW_MS * NS_PER_MS if self._announced else None

    def _snapshot_of(self, run: RegionRank) -> CheckpointRef | None:
        """Return what the run will commit, once all of its ranks have said so."""
        offers = []
        for rank in self.runs.ranks(run):
            offer = self._announced.get(rank.key) or rank.placement.offer
            if offer is None or not offer.final:
                return None
            offers.append(offer)
        return choose_snapshot(run, offers, self.region, self.effects.now.utc_ms).checkpoint

    def _review(self, run: RegionRank, snapshot: CheckpointRef) -> None:
        assert run.stop is not None, "only an interrupted run is reviewed"
        may_stay = run.stop.cause in (Party.OWNER, Party.REGION)
        targets = self._own_nodes(run) if may_stay else ()
        is_in_bucket = run.spec.checkpoint is not None and bool(run.spec.checkpoint.uri)
        if targets:
            # A run that cannot resume now will probably return, and find its snapshot cached.
            offer = self._announced[run.key]
            if offer.is_pinned and not snapshot.is_torn and self._may_resume(run):
                self._resume(run, snapshot, offer, targets)
        elif not is_in_bucket:
            request = PreparationRequest(
                task=run.task,
                epoch=run.token.epoch,
                for_move=True,
                may_stay=may_stay and self.planner.has_other_nodes(run),
                snapshot=changed(snapshot, previous=None),
            )
            self.sessions.send(request)

    def _own_nodes(self, run: RegionRank) -> tuple[RankPlacement, ...]:
        """Return the run's place on its own nodes, if that is free and no queued run can use it."""
        nodes = [rank.node for rank in self.runs.ranks(run)]
        targets = self.planner.free_place(run, nodes)
        if not targets:
            return ()
        state = self.loop.cluster_state()
        for group in state.queue.classes:
            one_rank = changed(group.resources, nodes=1)
            is_placeable = state.capacity.fits(group.resources, excluded=group.excluded)
            if is_placeable and state.capacity.find(one_rank, group.project, only=nodes):
                return ()
        return targets

    def _may_resume(self, run: RegionRank) -> bool:
        if not local_resumes.may_resume(run) or run.restore.in_doubt:
            return False
        return self.loop.cluster_state().may_start(job_of([run], self.timing.notice_ms))

    def _resume(
        self,
        run: RegionRank,
        snapshot: CheckpointRef,
        offer: CheckpointOffer,
        targets: tuple[RankPlacement, ...],
    ) -> None:
        placement = run.placement
        covered_ms = usage.covered_ms(run, offer.written_boot_ms, self.effects.now, self.timing)
        saved_ms = max(placement.checkpointed_ms, covered_ms)
        queued = local_resumes.requeued(run.with_placement(checkpointed_ms=saved_ms))
        committed_ms = run.billing.useful_ms + placement.useful_ms(placement.unsaved_ms)
        pinned = PinnedSnapshot(
            token=run.token, checkpoint=snapshot, useful_ms=queued.billing.useful_ms - committed_ms
        )
        # Both changes are in one commit, so the run cannot leave its only copy behind.
        self.runs.save(run, queued)
        self.place(queued, PlaceRun(run.key, targets), pinned)


def _is_uploading(rank: RegionRank, announced: CheckpointOffer) -> bool:
    stop = rank.stop
    if stop is None or stop.outcome not in _INTERRUPTIONS or stop.failure_class is not None:
        return False
    offer = rank.placement.offer
    is_offered = offer is not None and offer.step >= announced.step
    return rank.token == announced.token and not (is_offered or rank.is_cancelled)
