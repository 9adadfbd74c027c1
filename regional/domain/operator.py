"""What the region's operator orders: native tasks, evictions, corrections, lending, dead nodes.

Each order is remembered under its request_id in the commit of its effect.
"""

from typing import TYPE_CHECKING

from intertie.errors import IntertieError, Reason, error
from intertie.metering import records
from intertie.model.states import Outcome
from intertie.model.token import Epoch, Token
from intertie.model.validate import resource_requests
from intertie.runtime.effects import Fail, Reply
from regional.domain.events import (
    AcknowledgeCircuitBreaker,
    AdjustUsage,
    CreateNative,
    CreateReclaim,
    EvictRun,
    FenceRun,
    OperatorRequest,
    QuarantineNode,
    ReleaseNode,
    RemoveNode,
    ReturnReclaim,
    SetLending,
)
from regional.domain.nodes.force_fence import fence
from regional.domain.runs.adjustments import adjustment_error, apply_adjustment
from regional.domain.runs.run import RegionRun, StopRequest, ranks_of

if TYPE_CHECKING:
    from regional.domain.core import RegionCore


class Operator:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core

    def ordered(self, event: OperatorRequest) -> None:
        """Carry out one order."""
        match event:
            case CreateNative():
                self._native(event)
            case EvictRun():
                self._evict(event)
            case AdjustUsage():
                self._adjust(event)
            case RemoveNode():
                self._core.removal.ordered(event)
            case QuarantineNode() | ReleaseNode():
                self._core.quarantine.ordered(event)
            case FenceRun():
                fence(self._core, event)
            case AcknowledgeCircuitBreaker():
                self._core.breaker.acknowledge(event)
            case SetLending() | CreateReclaim() | ReturnReclaim():
                self._core.lender.ordered(event)

    def _native(self, event: CreateNative) -> None:
        assert event.task not in self._core.by_task, "a new task has a new name"
        run = RegionRun(
            task=event.task,
            project=self._core.site.region,
            token=Token(Epoch(1, 1), 0),
            native=True,
            spec=event.spec,
            resources=resource_requests(event.spec)[0],
            principal=event.principal,
            payer=self._core.site.region,
            request_id=event.request_id,
            local_retries=event.spec.tolerance.max_attempts,
            queued_ms=self._core.now.utc_ms,
        )
        for rank in ranks_of(run):
            self._core.change(None, rank)
        self._core.reserve(event.request_id, event.request_digest, run.key)
        self._core.emit(Reply(event.correlation_id, run))

    def _evict(self, event: EvictRun) -> None:
        run = self._core.run_of(event.task)
        if run is None or not self._core.lives(run):
            self._core.emit(
                Fail(
                    event.correlation_id,
                    error(Reason.NOT_FOUND, f"{event.task} has no live run here."),
                )
            )
            return
        order = StopRequest(outcome=Outcome.EVICTED, reason=event.reason, cause="owner")
        after = self._core.downward.stop(run, order)
        self._core.reserve(event.request_id, event.request_digest, run.key)
        self._core.emit(Reply(event.correlation_id, after))

    def _adjust(self, event: AdjustUsage) -> None:
        live = self._core.runs.get(event.run)
        run = live or event.closed
        if run is None:
            self._core.emit(Fail(event.correlation_id, _no_run(event.run)))
            return
        assert run.key == event.run, "a record is corrected with the sums of its own run"
        original = records.parse_record(event.original)
        refused = adjustment_error(run, original, event.quantity, self._core.now.utc_ms)
        if refused is not None:
            self._core.emit(Fail(event.correlation_id, refused))
            return
        body = records.adjustment(
            event.original, n=event.n, quantity=event.quantity, reason=event.reason
        )
        after = apply_adjustment(run, body["meter"], event.quantity)
        if live is not None and after is not run:
            self._core.change(run, after)
        elif after is not run:
            self._core.rewrite(after)
        self._core.pend(body)
        self._core.reserve(event.request_id, event.request_digest, body["rid"])
        self._core.emit(Reply(event.correlation_id, body["rid"]))


def _no_run(key: str) -> IntertieError:
    return error(
        Reason.NOT_FOUND,
        f"The run {key} of this record is not known here, so its sums are not.",
        remedy="Try again; a run that was just closed is found the second time.",
    )
