"""Recover runs, results and grants from regions after the federation's store was restored.

A grant that the federation signed proves an assignment. The grant is stored again, and a run that
is newer than its task in the backup becomes the task's run (ADR 10). The server has verified the
signatures. `resync_tracker.py` tracks the progress.
"""

from collections.abc import Callable

from federation.domain.billing.ledger import ReservationLedger
from federation.domain.effects import EffectBuffer
from federation.domain.membership.registry import RegionRegistry
from federation.domain.regions.runs import RunTracker
from federation.domain.restore.resync_tracker import ResyncTracker
from federation.domain.routing.router import Router
from federation.domain.task_state import lifecycle
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.assignment import store_grant
from intertie.billing.metering.grant import grant_sha256, parse_grant
from intertie.model.codes import EventReason
from intertie.model.names import TaskName
from intertie.model.run_update import RunUpdate
from intertie.model.states import Outcome
from intertie.model.task import Run, Task
from intertie.model.token import Token
from intertie.model.validate import resource_requests
from serverlib.model.federation_session import ResyncPage, ResyncRun


class FederationResync:
    """Applies resync pages. `request_next` asks a region for its next page or its inventory.

    `recover_member` creates the array member with a given ID, if the backup predates it.
    `check_saves` compares the saves of a run that its task does not have now with the stored items.
    It also gets the run that the grant proves, in case the task does not list it.
    """

    def __init__(
        self,
        effects: EffectBuffer,
        registry: RegionRegistry,
        tasks: TaskStore,
        ledger: ReservationLedger,
        router: Router,
        runs: RunTracker,
        tracker: ResyncTracker,
        request_next: Callable[[str], None],
        recover_member: Callable[[str], None],
        check_saves: Callable[[str, RunUpdate, Run | None], None],
    ) -> None:
        self._effects = effects
        self._registry = registry
        self._tasks = tasks
        self._ledger = ledger
        self._router = router
        self._runs = runs
        self._tracker = tracker
        self._request_next = request_next
        self._recover_member = recover_member
        self._check_saves = check_saves
        self._early_saves: dict[str, list[tuple[str, RunUpdate, Run]]] = {}
        """By task, the saves of superseded runs whose successor no region has reported yet."""

    def on_page(self, region: str, page: ResyncPage) -> None:
        """Recover the runs of a page that predate the restore, and request what comes next."""
        if not self._tracker.expects_page(region, page.page):
            return
        for reported in page.runs:
            if self._tracker.predates_restore(reported.update.token.epoch.generation):
                self._recover(region, reported)
        self._tracker.advance(region, page.next)
        self._request_next(region)

    def _recover(self, region: str, reported: ResyncRun) -> None:
        update, epoch = reported.update, reported.update.token.epoch
        task_id = TaskName.parse(update.task).id
        if reported.grant:
            self._recover_member(task_id)
        task = self._tasks.live.get(task_id)
        if reported.grant:
            store_grant(self._effects, task_id, reported.grant)
            unpaid = task if task is not None and epoch > task.epoch else None
            grant = parse_grant(reported.grant)
            prices = self._router.prices.of(region, unpaid.price_epoch if unpaid else None)
            self._ledger.resync(unpaid, grant, epoch, prices, self._effects.now)
        if task is not None and reported.grant and epoch > task.epoch:
            self._adopt(task, region, reported)
        is_current = self._runs.is_current(region, update)
        if task is None:
            self._runs.settle(region, update, is_current=False)
        else:
            self._runs.on_update(region, update)
        if not is_current and (update.checkpoint or update.last_disk):
            run = self._run_of(region, reported) if reported.grant else None
            self._check_saves(region, update, run)  # They may have replaced those of the backup.
            if run is not None and task is not None and epoch > task.epoch:
                self._early_saves.setdefault(task_id, []).append((region, update, run))
        if is_current:
            for early in self._early_saves.pop(task_id, ()):
                self._check_saves(*early)

    def _adopt(self, task: Task, region: str, reported: ResyncRun) -> None:
        """Make a reported run the task's run, and stop the runs that it replaced."""
        grant = parse_grant(reported.grant)
        assert (grant.task, grant.region) == (task.id, region), "the server checks the grant"
        is_valid_variant = -1 <= reported.variant < len(resource_requests(lifecycle.spec_of(task)))
        if reported.update.outcome is Outcome.SUPERSEDED or not is_valid_variant:
            return
        run = self._run_of(region, reported)
        after = lifecycle.adopt_run(task, run, self._effects.now.utc_ms)
        message = "assigned after the restored backup was taken"
        self._tasks.update(task, after, EventReason.RESYNCED, message, actor=region)
        if (old := task.live_run) is not None:
            self._runs.stop_stale_run(old.region, str(task.name), old.token)

    def _run_of(self, region: str, reported: ResyncRun) -> Run:
        epoch, grant = reported.update.token.epoch, parse_grant(reported.grant)
        return Run(
            n=epoch.n,
            token=Token(epoch, 0),
            region=region,
            jurisdiction=self._registry.records[region].jurisdiction,
            variant=reported.variant,
            at_home=reported.at_home,
            reclaimable=reported.reclaimable,
            default_on_disconnect=reported.default_on_disconnect,
            assigned_ms=grant.assigned_ms,
            grant_sha256=grant_sha256(reported.grant),
        )
