"""After a restore of our store, regions tell what it has forgotten: runs, results and grants.

Once in a generation each region is asked for all runs that it keeps, before its first digest. A
grant that we signed proves an assignment: it is stored again, and a run that is newer than what the
copy knows of its task becomes the task's run. Until all have told, a task of the copy may live or
have ended anywhere, so it is not given out; one that may move by silence waits no longer than a
lease. No run of before begins meanwhile (ADR 10). Must not verify signatures: the shell has.
"""

from typing import TYPE_CHECKING

from federation.domain.events import Send
from federation.domain.regions.leases import TIMES
from federation.domain.regions.registry import RegionRecord
from federation.domain.regions.states import membership_error
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.tasks import lifecycle
from federation.domain.tasks.assignment import stored
from federation.domain.tasks.queue import NEVER, DelayedTask
from intertie.metering.grant import grant_sha256, parse_grant
from intertie.model.federation_session import (
    RESTORES,
    RegionHello,
    ResyncPage,
    ResyncRequest,
    ResyncRun,
    RunUpdate,
)
from intertie.model.names import TaskName, order_of_id
from intertie.model.states import OnDisconnect, Outcome, RegionState, TaskState, WaitReason
from intertie.model.task import Run, Task, Wait
from intertie.model.token import Epoch, Token
from intertie.model.validate import resource_requests
from intertie.values import changed

if TYPE_CHECKING:
    from federation.domain.core import FederationCore

_NAMED = 5
"""Regions that a task names as those it waits for."""


class Recalling:
    """See the module's text."""

    def __init__(self, core: "FederationCore") -> None:
        self._core = core
        self._pages: dict[str, str] = {}
        """The page that each region which is telling was last asked for."""
        self._held: set[str] = set()
        self._awaited: list[str] | None = None

    def with_lost_leases(self, record: RegionRecord) -> RegionRecord:
        """A stored record, with the lease that a planned stop may have granted since the copy."""
        if not self._is_earlier(record.resynced_generation):
            return record
        return changed(record, lease_ms=max(record.lease_ms, TIMES * self._core.timing.lease_ms))

    # --- asking ----------------------------------------------------------------------------------

    def attached(self, hello: RegionHello) -> None:
        """A region came: it begins to tell, unless it has in this generation, or cannot."""
        if not self._is_earlier(self._core.records[hello.region].resynced_generation):
            return
        self._pages[hello.region] = ""
        if RESTORES not in hello.features:
            self._has_told(hello.region)
        self.look_again(hello.region)

    def ask(self, region: str) -> bool:
        """Ask for the next page, or for it again; False if the region has told all."""
        if region in self._pages:
            self._core.emit(Send(region=region, message=ResyncRequest(page=self._pages[region])))
        return region in self._pages

    def heard(self, region: str, told: ResyncPage) -> None:
        """A page has come."""
        if self._pages.get(region) != told.page:
            return
        for run in told.runs:
            if self._is_earlier(run.update.token.epoch.generation):
                self._take(region, run)
        self._pages[region] = told.next
        if not told.next:
            self._has_told(region)
        self._core.regions.ask_digest(region)

    def _has_told(self, region: str) -> None:
        core = self._core
        del self._pages[region]
        number = core.recovery.generations.current.number
        assert core.records[region].resynced_generation < number, (
            "a region tells once in a generation"
        )
        core.write_region(changed(core.records[region], resynced_generation=number))

    def _is_earlier(self, generation: int) -> bool:
        return generation < self._core.recovery.generations.current.number

    # --- runs ------------------------------------------------------------------------------------

    @property
    def min_generation(self) -> int:
        """Of the runs that may begin: an earlier one may have a successor that nobody told of."""
        return self._core.recovery.generations.current.number if self._who() else 0

    def may_count(self, region: str, name: str, epoch: Epoch) -> bool:
        """Whether a run that we do not know may yet turn out to be that of its task."""
        task = self._core.tasks.get(TaskName.parse(name).id) if region in self._pages else None
        return task is not None and epoch > task.epoch

    def as_it_was(self, task: Task, end: RunUpdate) -> Task:
        """A task whose run has ended, with a cancellation that only this end still tells of."""
        is_cancel = end.outcome is Outcome.CANCELLED and end.cause == "submitter"
        if not is_cancel or not self._is_earlier(end.token.epoch.generation):
            return task
        reason = task.cancel_reason or end.message
        return changed(task, state=TaskState.CANCELLING, cancel_reason=reason)

    def _take(self, region: str, told: ResyncRun) -> None:
        core, update = self._core, told.update
        id_ = TaskName.parse(update.task).id
        if told.grant:
            core.emit(stored(id_, told.grant))
        task = core.tasks.get(id_)
        if told.grant:
            epoch, prices = update.token.epoch, core.router.prices.of(region)
            unpaid = task if task is not None and epoch > task.epoch else None
            core.ledger.resync(unpaid, parse_grant(told.grant), epoch, prices, core.now)
        if task is None:
            core.regions.settle(region, update, is_current=False)
            return
        if told.grant and update.token.epoch > task.epoch:
            self._adopt(task, region, told)
        core.regions.updated(region, update)

    def _adopt(self, task: Task, region: str, told: ResyncRun) -> None:
        core, epoch, grant = self._core, told.update.token.epoch, parse_grant(told.grant)
        assert (grant.task, grant.region) == (task.id, region), "the shell has checked the grant"
        assert task.spec is not None, "a live task holds its spec"
        is_variant = -1 <= told.variant < len(resource_requests(task.spec))
        if told.update.outcome is Outcome.SUPERSEDED or not is_variant:
            return
        run = Run(
            n=epoch.n,
            token=Token(epoch, 0),
            region=region,
            jurisdiction=core.records[region].jurisdiction,
            variant=told.variant,
            assigned_ms=grant.assigned_ms,
            grant_sha256=grant_sha256(told.grant),
        )
        after = lifecycle.adopt_run(task, run, core.now.utc_ms)
        core.change(task, after, "RECALLED", region, "assigned after the restored copy was made")
        for before in filter(None, map(task.run_at, task.regions)):
            core.regions.not_ours(before.region, str(task.name), before.token, before.state)

    # --- tasks that wait -------------------------------------------------------------------------

    def holds(self, task: Task) -> bool:
        """Whether a region that has not told yet may know more of a task than we do."""
        if not self._is_earlier(task.epoch.generation):
            return False
        return bool(self._who()) and self._core.now.boot_ns < self._until_ns(task)

    def hold(self, task: Task, scheduling_class: SchedulingClass) -> None:
        """Let such a task wait apart."""
        assert self._who(), "it waits for somebody"
        self._held.add(task.id)
        who = ", ".join(self._who()[:_NAMED])
        wait = Wait(
            reason=WaitReason.STALE,
            detail=f"the federation was restored, and it may have run since at {who}",
            since_ms=self._core.recovery.generations.current.since_ms,
            next="each region tells what it was assigned, or an administrator removes it",
        )
        self._core.queue.add_delayed(
            task.id, DelayedTask(scheduling_class, self._until_ns(task), wait)
        )

    def look_again(self, region: str) -> None:
        """Something is new of a region: tasks may wait for others now, or for none."""
        if region not in self._pages and region not in (self._awaited or ()):
            return
        core, self._awaited = self._core, None
        held, self._held = self._held, set()
        waiting = [task for task in core.tasks.values() if task.id in core.queue]
        # Also those that were let go: a region may come late, or be unknown to the copy.
        ids = [task.id for task in waiting if task.id in held or self.holds(task)]
        for id_ in sorted(ids, key=order_of_id):
            core.seek(core.tasks[id_], core.queue.pop(id_))

    def _who(self) -> list[str]:
        """Regions that may have been assigned something before the restore, and have not told."""
        if self._awaited is None:
            self._awaited = sorted(
                record.id
                for record in self._core.records.values()
                if self._is_earlier(record.resynced_generation)
                and record.state is not RegionState.REQUESTED
                and membership_error(record) is None
                and (self._is_earlier(record.admitted_generation) or record.seen_ms)
            )
        return self._awaited

    def _until_ns(self, task: Task) -> int:
        assert task.spec is not None, "a live task holds its spec"
        is_stay = task.spec.tolerance.on_disconnect is OnDisconnect.STAY
        if is_stay or any(map(self._core.fleet.session_of, self._who())):
            return NEVER  # a region that is telling gets leases meanwhile
        return max(map(self._core.fleet.lease_expiry_ns, self._who()))
