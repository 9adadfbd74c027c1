"""Operator requests that act on runs: submit a native task, evict a run and correct usage."""

from dataclasses import dataclass

from intertie.base.values import changed
from intertie.billing.metering import records
from intertie.errors import Reason, error
from intertie.model.states import Outcome, Party
from intertie.model.token import Epoch, Token
from intertie.model.validate import resource_requests
from intertie.model.variants import declared_speed
from regional.domain import metering_records
from regional.domain.effects import EffectBuffer
from regional.domain.events import AdjustUsage, CreateNative, EvictRun
from regional.domain.pool.named import unknown_nodes_warning
from regional.domain.pool.nodes import NodePool
from regional.domain.pool.run_store import RunStore
from regional.domain.runs.adjustments import adjustment_error, apply_adjustment
from regional.domain.runs.run import (
    PlacementHistory,
    RegionRank,
    RunRequest,
    RunStopper,
    StopIntent,
    ranks_of,
)
from regional.domain.terms.partner_rules import reason_for
from serverlib.rules.capability.sizing import with_sizes


@dataclass(eq=False)
class RunRequests:
    """Handles operator requests on runs. Each request ID commits together with its change."""

    region: str
    effects: EffectBuffer
    runs: RunStore
    stop_run: RunStopper
    pool: NodePool

    def create_native(self, request: CreateNative) -> None:
        """Queue a native task, as the fastest variant that is free, or else that fits the pool."""
        assert self.runs.latest(request.task) is None, "a new task has a new name"
        spec = with_sizes(request.spec, lambda _: self.pool.classes())
        requests = [changed(each, native=True) for each in resource_requests(spec, self.region)]
        if problem := unknown_nodes_warning(self.pool, requests[0]):
            self.effects.fail(request, error(Reason.INVALID_FIELD, problem))
            return
        variant = max(
            range(len(spec.run.variants)),
            key=lambda index: (
                self.pool.available().fits(requests[index]),
                self.pool.capacity().fits(requests[index]),
                declared_speed(spec, index) or 1,
            ),
            default=-1,
        )
        run = RegionRank(
            task=request.task,
            project=self.region,
            token=Token(Epoch(1, 1), 0),
            native=True,
            request=RunRequest(
                spec=spec,
                resources=requests[max(variant, 0)],
                variant=variant,
                principal=request.principal,
                payer=self.region,
                request_id=request.request_id,
                queued_ms=self.effects.now.utc_ms,
            ),
            attempts=PlacementHistory(retries_left=request.spec.tolerance.max_attempts),
        )
        for rank in ranks_of(run):
            self.runs.save(None, rank)
        self.effects.reply(request, run, result=run.key)

    def evict(self, request: EvictRun) -> None:
        """Stop the active run of a task."""
        run = self.runs.latest(request.task)
        if run is None or not self.runs.has_live_rank(run):
            message = f"{request.task} has no active run in this region."
            self.effects.fail(request, error(Reason.NOT_FOUND, message))
            return
        reason = reason_for(run.project, request.reason)
        stop = StopIntent(outcome=Outcome.EVICTED, reason=reason, cause=Party.OWNER)
        self.effects.reply(request, self.stop_run(run, stop), result=run.key)

    def adjust_usage(self, request: AdjustUsage) -> None:
        """Add an adjustment record, and update the billed totals of its run."""
        open_run = self.runs.get(request.run)
        run = open_run or request.closed
        if run is None:
            message = f"The run {request.run} of this record was not found."
            remedy = "Try again. The run may have been closed during this request."
            self.effects.fail(request, error(Reason.NOT_FOUND, message, remedy=remedy))
            return
        assert run.key == request.run, "an adjustment applies to the run of its record"
        original = records.parse_record(request.original)
        rejection = adjustment_error(run, original, request.quantity, self.effects.now.utc_ms)
        if rejection is not None:
            self.effects.fail(request, rejection)
            return
        body = metering_records.adjustment(
            request.original, n=request.n, quantity=request.quantity, reason=request.reason
        )
        after = apply_adjustment(run, body["meter"], request.quantity)
        if open_run is not None and after is not run:
            self.runs.save(run, after)
        elif after is not run:
            self.runs.save_closed(after)
        self.effects.add_usage(body, run.federation)
        self.effects.reply(request, body["rid"], result=body["rid"])
