"""Choose which runs are prepared, and on which nodes.

A queued run is prepared where it is likely to start. A run that moves here is prepared only where
it could start now. The choice reserves nothing, but the scheduler prefers these nodes.
"""

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.pool import ResourceRequest
from intertie.model.states import RunState
from regional.domain.effects import EffectBuffer
from regional.domain.federations import FederationSessions
from regional.domain.jobs.job import job_of
from regional.domain.jobs.node_reservations import closed_nodes
from regional.domain.lending.controller import Lender
from regional.domain.lending.residency import ResidencyPolicy
from regional.domain.moves.preparations import NodePreparations
from regional.domain.placement.placer import Placer, RankPlacement
from regional.domain.pool.nodes import NodePool
from regional.domain.pool.run_store import RunStore
from regional.domain.runs.checkpoints import is_local_checkpoint
from regional.domain.runs.run import RegionRank
from regional.domain.scheduler.start_estimates import StartEstimate
from regional.domain.terms.lending_rules import rejection_reason, restrict_to_lent_models
from serverlib.model.federation_session import PreparationRequest
from serverlib.model.preparations import MAX_PREPARATION_MS, has_slow_staging

MAX_PER_PROJECT = 4
MAX_PER_NODE = 2
"""Both count the queued runs that are prepared, or being prepared."""
_QUEUE_DEPTH = 32
_RETRY_MS = 20_000
_ARRIVAL_MS = 180_000
"""How long after its preparation a moving run is expected."""


@dataclass(slots=True)
class _Choice:
    """The nodes of a run. It counts against the limits until the run is placed, or `until_ns`."""

    run: RegionRank
    nodes: tuple[str, ...]
    is_relocation: bool
    until_ns: int
    retry_ns: float = math.inf


@dataclass(eq=False)
class PreparationPlanner:
    """Requests preparations for the head of the queue, and starts those that it is sent."""

    effects: EffectBuffer
    runs: RunStore
    pool: NodePool
    sessions: FederationSessions
    lender: Lender
    residency: ResidencyPolicy

    def __post_init__(self) -> None:
        self.active = NodePreparations(
            self.residency.site.region,
            self.effects,
            self.pool,
            self.sessions,
            self.residency.zone_paths,
            self._is_allowed,
            self._on_failed,
        )
        self._choices: dict[str, _Choice] = {}

    def on_run_change(self, run: RegionRank) -> None:
        """Free the place of a run that gets its nodes.

        A cancelled run keeps it for a while. Otherwise a tenant could flush the caches for free.
        """
        self.active.on_run_change(run)
        if run.state is RunState.STAGING:
            self._choices.pop(run.task, None)
        elif run.state is RunState.QUEUED and (choice := self._choices.get(run.task)):
            self.pool.locality.prefer(run.task, choice.nodes)  # Its last snapshot preferred others.

    def prepare_queue(self, estimates: Sequence[StartEstimate]) -> None:
        """Prepare the next runs of the queue, within the limits."""
        self._expire()
        for estimate in estimates[:_QUEUE_DEPTH]:
            run = self.runs.by_key[estimate.job.key]
            choice = self._choices.get(run.task)
            if choice is not None and choice.retry_ns <= self.effects.now.boot_ns:
                del self._choices[run.task]
            if run.task in self._choices or run.task in self.active:
                continue
            if not (run.native or self.sessions.of(run).id):
                continue
            if not has_slow_staging(run.variant_spec, run.checkpoint):
                continue
            if not (nodes := self._likely_nodes(run, estimate)):
                continue
            self._choose(run, nodes, is_relocation=False)
            if run.native:
                self.active.start(self._with_checkpoint_of(run, changed(run, preparation=1)), nodes)
            else:
                self.sessions.send(PreparationRequest(task=run.task, epoch=run.token.epoch))

    def start(self, head: RegionRank) -> None:
        """Start or refuse a preparation that the federation has sent."""
        self._expire()
        run = self.runs.latest(head.task)
        choice = self._choices.get(head.task)
        nodes: tuple[str, ...] = ()
        if run is None or not run.is_live or run.stop or run.placement.delayed_stop:
            self._choices.pop(head.task, None)
            if nodes := self._free_nodes(head):
                self._choose(head, nodes, is_relocation=True)
        elif run.state is RunState.QUEUED and choice is not None:
            head = self._with_checkpoint_of(run, head)
            nodes = choice.nodes
        if nodes and head.task not in self.active and self._may_use(head, nodes):
            self.active.start(head, nodes)
        else:
            self.active.refuse(head)

    def has_other_nodes(self, run: RegionRank) -> bool:
        """Return whether a stopped run is being prepared on other nodes here, or could be."""
        choice = self._choices.get(run.task)
        return (choice is not None and choice.is_relocation) or bool(self._free_nodes(run))

    def free_place(self, run: RegionRank, nodes: Sequence[str]) -> tuple[RankPlacement, ...]:
        """Return where a run that holds only its disk could start again on its nodes, if at all."""
        request: ResourceRequest | None = run.resources
        if run.is_guest:
            quota = self.lender.quota()
            if quota and quota.units(run.project, run.resources, 1) < 1:
                return ()
            request = restrict_to_lent_models(self.lender.policy, run.resources)
        if request is None or not self._may_use(run, nodes):
            return ()
        return self.pool.available().find(changed(request, disk=0), run.project, only=nodes)

    def _on_failed(self, task: str) -> None:
        """Expect no move, or ask again later. The federation limits the number of tries."""
        choice = self._choices.get(task)
        if choice is not None and choice.is_relocation:
            del self._choices[task]
        elif choice is not None and not choice.run.native:
            choice.retry_ns = self.effects.now.boot_ns + _RETRY_MS * NS_PER_MS

    def _with_checkpoint_of(self, run: RegionRank, head: RegionRank) -> RegionRank:
        """A queued run has already fetched its checkpoint, or has written a newer one here."""
        imported = run.imported
        if run.checkpoint is not None and is_local_checkpoint(run, self.residency.site.region):
            imported = run.checkpoint.snapshots[0]
        return changed(head, checkpoint=run.checkpoint, imported=imported)

    def _choose(self, run: RegionRank, nodes: tuple[str, ...], *, is_relocation: bool) -> None:
        lasts_ms = _ARRIVAL_MS if is_relocation else MAX_PREPARATION_MS
        until_ns = self.effects.now.boot_ns + lasts_ms * NS_PER_MS
        self._choices[run.task] = _Choice(run, nodes, is_relocation, until_ns)
        self.pool.locality.prefer(run.task, nodes)

    def _expire(self) -> None:
        now_ns = self.effects.now.boot_ns
        for task, choice in list(self._choices.items()):
            if task in self.active or self._is_queued(task):
                choice.until_ns = max(choice.until_ns, now_ns + _ARRIVAL_MS * NS_PER_MS)
            elif choice.until_ns <= now_ns:
                del self._choices[task]

    def _is_queued(self, task: str) -> bool:
        run = self.runs.latest(task)
        return run is not None and run.state is RunState.QUEUED

    def _likely_nodes(self, run: RegionRank, estimate: StartEstimate) -> tuple[str, ...]:
        queued = [choice for choice in self._choices.values() if not choice.is_relocation]
        if sum(choice.run.project == run.project for choice in queued) >= MAX_PER_PROJECT:
            return ()
        reserved = estimate.reservation.nodes if estimate.reservation else ()
        if reserved and self._may_use(run, reserved):
            return reserved
        waiting = (choice for choice in queued if self._is_queued(choice.run.task))
        counts = Counter(node for choice in waiting for node in choice.nodes)
        for limit in range(1, MAX_PER_NODE + 1):
            full = {node for node, count in counts.items() if count >= limit}
            if nodes := self._find(self.pool.capacity(), run, full):
                return nodes
        return ()

    def _free_nodes(self, run: RegionRank) -> tuple[str, ...]:
        """Return where a run could start after the others that are moving here."""
        placer = self.pool.available()
        quota = self.lender.quota() if run.is_guest else None
        with placer.what_if():
            for choice in (each for each in self._choices.values() if each.is_relocation):
                other = choice.run
                taken = placer.find(other.resources, other.project, only=choice.nodes)
                placer.allocate(other.resources, other.project, taken)
                if quota and other.is_guest:
                    quota = quota.charge(other.project, other.resources)
            old = self.runs.latest(run.task)
            is_counted = old is not None and old.is_live and not old.holds_only_disk
            if quota and not is_counted and quota.units(run.project, run.resources, 1) < 1:
                return ()
            ranks = self.runs.ranks(old) if old is not None else ()
            return self._find(placer, run, {rank.node for rank in ranks if rank.holds_only_disk})

    def _find(self, placer: Placer, run: RegionRank, excluded: set[str]) -> tuple[str, ...]:
        excluded = excluded.union(run.attempts.excluded, self._closed_nodes(run))
        excluded.update(node for node in self.pool.pilots if not self._may_use(run, [node]))
        locality, _ = self.pool.locality.preferences(run)
        request = (
            restrict_to_lent_models(self.lender.policy, run.resources)
            if run.is_guest
            else run.resources
        )
        if request is None:
            return ()
        ranks = placer.find(request, run.project, excluded=excluded, locality=locality)
        nodes = tuple(rank.node for rank in ranks)
        return nodes if self._may_use(run, nodes) else ()

    def _may_use(self, run: RegionRank, nodes: Sequence[str]) -> bool:
        if not self._closed_nodes(run).isdisjoint(nodes):
            return False
        return all(self.pool.connected(node) and self._is_allowed(run, node) for node in nodes)

    def _closed_nodes(self, run: RegionRank) -> set[str]:
        pool = self.pool
        job = job_of([run], self.lender.timing.notice_ms)
        return closed_nodes(pool.reservations, job, self.effects.now.utc_ms, pool.nodes)

    def _is_allowed(self, run: RegionRank, node: str) -> bool:
        pilot = self.pool.pilots.get(node)
        if pilot is not None and not pilot.is_sandboxed and pilot.project != run.project:
            return False
        site = self.pool.nodes[node].hello.site or self.residency.site.jurisdiction
        if not self.residency.check_run(run, site).allowed:
            return False
        if run.native:
            return True
        if self.pool.nodes[node].load.is_paused:
            return False
        if run.request.principal in self.lender.policy.banned_users:
            return False
        if run.request.at_home:
            return True
        if rejection_reason(self.lender.policy, run.variant_spec, run.project):
            return False
        quota = self.lender.quota()
        return quota is None or quota.could_admit(run.project, run.resources)
