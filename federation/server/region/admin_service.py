"""The administrative methods of RegionService: join requests, region states and drains."""

from functools import partial
from hashlib import sha256
from uuid import UUID

from google.protobuf.duration_pb2 import Duration

from federation.domain.events import CancelDrain, ChangeRegion, CreateDrain
from federation.domain.membership.registry import RegionRecord, region_not_found
from federation.domain.regions.drains import DRAIN, RegionDrain, RegionDrainState, newest_first
from federation.domain.rows import REGION
from federation.server.enrollment.approvals import Approvals
from federation.server.enrollment.context import EnrollmentContext
from federation.server.enrollment.service import check_reason
from federation.server.region.latency import LatencyTracker
from federation.server.region.service import RegionServicer
from federation.server.task.lists import page_size
from federation.server.task.reader import TaskReader
from intertie.api.federation.v1 import join_pb2
from intertie.api.federation.v1 import region_service_pb2 as pb
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.requests import JoinState
from intertie.identity.spiffe import Role
from intertie.model.names import parse_region
from intertie.model.states import RegionState
from intertie.model.validate.limits import MAX_DURATION_MS
from intertie.rules.scheduling.rehearsal import Change, RehearsalReport, StrandedTasks
from intertie.wire.scalars import FieldError, fill_timestamp, ms_of_duration
from serverlib.gate.gate import ChangeGate, Rules
from serverlib.rpc.call import Context, caller
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.wire.join import request_to_pb
from serverlib.wire.tokens import Tokens

MAX_DRAIN_ID = 64
_ADD_LEAVE = "Add --leave. A drain without it keeps all data in the region."

_log = logger(__name__)


class RegionAdminServicer(RegionServicer):
    """Adds the administrative methods to the read-only servicer. See docs/reference/protocol.md."""

    def __init__(
        self,
        commit_loop: CommitLoop,
        tasks: TaskReader,
        tokens: Tokens,
        latencies: LatencyTracker,
        enrollment: EnrollmentContext,
        approvals: Approvals,
        gate: ChangeGate,
    ) -> None:
        super().__init__(commit_loop, tasks, tokens, enrollment.clock, latencies)
        self._enrollment = enrollment
        self._approvals = approvals
        self._gate = gate

    async def ListJoinRequests(
        self, request: pb.ListJoinRequestsRequest, context: Context
    ) -> pb.ListJoinRequestsResponse:
        size, bound = page_size(request.page_size, 100), (str(request.show_decided),)
        joins = [
            join
            for join in await self._enrollment.registry.requests()
            if request.show_decided or join.state is JoinState.REQUESTED
        ]
        page, next_token = self._tokens.paginate("joins", bound, request.page_token, joins, size)
        return pb.ListJoinRequestsResponse(
            joins=map(request_to_pb, page), next_page_token=next_token
        )

    async def ApproveJoinRequest(
        self, request: pb.ApproveJoinRequestRequest, context: Context
    ) -> join_pb2.Join:
        id_ = _join_id(request.name)
        reason = request.reason or "approved"
        return request_to_pb(await self._approvals.approve(id_, str(caller()), reason))

    async def RejectJoinRequest(
        self, request: pb.RejectJoinRequestRequest, context: Context
    ) -> join_pb2.Join:
        id_, reason = _join_id(request.name), check_reason(request.reason)
        return request_to_pb(await self._approvals.reject(id_, str(caller()), reason))

    # --- states ----------------------------------------------------------------------------------

    async def CordonRegion(self, request: pb.CordonRegionRequest, context: Context) -> pb.Region:
        for_ms = _millis("until", request.until)
        return await self._change_state(request.name, RegionState.CORDONED, request.reason, for_ms)

    async def UncordonRegion(
        self, request: pb.UncordonRegionRequest, context: Context
    ) -> pb.Region:
        return await self._change_state(request.name, RegionState.ACTIVE, request.reason)

    async def RemoveRegion(self, request: pb.RemoveRegionRequest, context: Context) -> pb.Region:
        return await self._change_state(request.name, RegionState.REMOVED, request.reason)

    # --- drains ----------------------------------------------------------------------------------

    async def CreateDrain(self, request: pb.CreateDrainRequest, context: Context) -> pb.Drain:
        region, actor = parse_region(request.parent, "parent"), str(caller())
        reason, wait_ms = check_reason(request.reason), _millis("deadline", request.deadline)
        id_ = drain_id(request.request_id)
        if request.discard_data and not request.leave:
            raise invalid("discard_data", "applies only to a region that leaves", remedy=_ADD_LEAVE)

        def make_event(correlation_id: int) -> CreateDrain:
            return CreateDrain(
                correlation_id=correlation_id,
                region=region,
                id=id_,
                reason=reason,
                actor=actor,
                wait_ms=wait_ms,
                leave=request.leave,
                discard_data=request.discard_data,
                immediate=request.immediate,
            )

        async def apply(states: str) -> pb.Drain:
            # Two drains that are harmless alone may strand tasks together.
            if states and states != self._region_states() and not request.gate.force_reason:
                message = "The state of a region changed during the rehearsal."
                raise error(Reason.ETAG_MISMATCH, message, remedy="Try again.")
            drain = await self._commit_loop.call(make_event)
            assert isinstance(drain, RegionDrain), "expected a Drain"
            _log.warning("drain started", region=region, id=id_, by=actor, reason=reason)
            return self._drain_to_pb(drain)

        core = self._tasks.core
        is_forcing = request.discard_data and core.drains.departure_of(region) is not None
        if is_forcing or f"{region}/{id_}" in core.drains.by_key:
            return await apply("")
        if rejection := core.drains.check_drainable(region):
            raise rejection
        rules = None
        if caller().role is Role.OPERATOR:
            is_mandatory = core.registry.records[region].gates_drains
            rules = Rules(is_mandatory=is_mandatory, review=partial(_seen_by_operator, region))
        change = Change(drains={region: wait_ms})
        drain = await self._gate.run(request, change, self._region_states(), apply, rules)
        return drain or self._drain_to_pb(RegionDrain(region=region, id=id_, reason=reason))

    def _region_states(self) -> str:
        records = self._tasks.core.registry.records.values()
        return sha256(repr(sorted((r.id, r.state) for r in records)).encode()).hexdigest()

    async def GetDrain(self, request: pb.GetDrainRequest, context: Context) -> pb.Drain:
        region, id_ = parse_drain(request.name)
        drain = self._commit_loop.runtime.view.get(DRAIN, f"{region}/{id_}")
        if not isinstance(drain, RegionDrain):
            is_known = self._commit_loop.runtime.view.get(REGION, region) is not None
            raise (
                not_found(request.name)
                if is_known
                else region_not_found(region, self._region_ids())
            )
        return self._drain_to_pb(drain)

    async def ListDrains(
        self, request: pb.ListDrainsRequest, context: Context
    ) -> pb.ListDrainsResponse:
        region = parse_region(request.parent, "parent")
        if self._commit_loop.runtime.view.get(REGION, region) is None:
            raise region_not_found(region, self._region_ids())
        size = page_size(request.page_size, 100)
        known = (
            d for d in self._commit_loop.runtime.view.values(DRAIN) if isinstance(d, RegionDrain)
        )
        drains = newest_first(d for d in known if d.region == region)
        page, next_token = self._tokens.paginate(
            "drains", (region,), request.page_token, drains, size
        )
        return pb.ListDrainsResponse(
            drains=map(self._drain_to_pb, page), next_page_token=next_token
        )

    async def CancelDrain(self, request: pb.CancelDrainRequest, context: Context) -> pb.Drain:
        region, id_ = parse_drain(request.name)
        reason, actor = check_reason(request.reason), str(caller())

        def make_event(correlation_id: int) -> CancelDrain:
            return CancelDrain(
                correlation_id=correlation_id, region=region, id=id_, reason=reason, actor=actor
            )

        drain = await self._commit_loop.call(make_event)
        assert isinstance(drain, RegionDrain), "expected a Drain"
        _log.warning("drain cancelled", region=region, id=id_, by=actor, reason=reason)
        return self._drain_to_pb(drain)

    def _drain_to_pb(self, drain: RegionDrain) -> pb.Drain:
        core = self._tasks.core
        is_running = drain.state is RegionDrainState.RUNNING
        message = pb.Drain(
            name=f"regions/{drain.region}/drains/{drain.id}",
            state=f"DRAIN_STATE_{drain.state.name}",
            guests=drain.guests,
            guests_left=len(core.tasks.at_region.get(drain.region, ())) if is_running else 0,
            guests_waited_for=core.drains.count_blocking_runs(drain) if is_running else 0,
            leave=drain.leave,
            reason=drain.reason,
            creator=drain.creator,
            discard_data=drain.discard_data,
        )
        if is_running and drain.leave:
            left = core.copies.departures.progress(drain.region)
            message.handover_tasks = left.tasks
            message.handover_secrets = left.secrets
            message.handover_bytes = left.size
            message.handover_problem = left.problem
        fill_timestamp(drain.created_ms, message.create_time)
        if drain.deadline_ms:
            fill_timestamp(drain.deadline_ms, message.deadline)
        if drain.ended_ms:
            fill_timestamp(drain.ended_ms, message.end_time)
        return message

    async def _change_state(
        self, name: str, to: RegionState, reason: str, for_ms: int = 0
    ) -> pb.Region:
        region, actor = parse_region(name), str(caller())
        check_reason(reason)

        def make_event(correlation_id: int) -> ChangeRegion:
            return ChangeRegion(
                correlation_id=correlation_id,
                region=region,
                to=to,
                reason=reason,
                actor=actor,
                for_ms=for_ms,
            )

        record = await self._commit_loop.call(make_event)
        assert isinstance(record, RegionRecord), "expected a RegionRecord"
        _log.warning("region state changed", region=region, state=to, by=actor, reason=reason)
        return self._region_to_pb(record)

    def _region_to_pb(self, record: RegionRecord) -> pb.Region:
        message = super()._region_to_pb(record)
        message.state_reason, message.state_actor = record.state_reason, record.state_actor
        return message


def _seen_by_operator(region: str, report: RehearsalReport) -> RehearsalReport:
    """Keep the verdict and the region's own figures, but no projects or other regions."""
    count = sum(group.count for group in report.stranded)
    reason = "no other region can run them"
    stranded = (StrandedTasks(project="", reason=reason, count=count, names=()),) if count else ()
    metrics = tuple(m for m in report.metrics if m.region == region or m.name == "migrations")
    note = "An operator's report leaves out task names, projects and other regions."
    return changed(report, metrics=metrics, stranded=stranded, series=(), notes=(note,))


def parse_drain(name: str) -> tuple[str, str]:
    """Return the region and ID in `regions/{region}/drains/{id}`. Raises INVALID_FIELD."""
    region, _, id_ = name.partition("/drains/")
    if not id_ or "/" in id_ or len(id_) > MAX_DRAIN_ID:
        raise invalid("name", f"{name[:120]!r} is not regions/ID/drains/ID.")
    return parse_region(region), id_


def drain_id(request_id: str) -> str:
    """Derive a drain's ID from the request ID, so that a retry finds the same drain."""
    try:
        return str(UUID(request_id))
    except ValueError:
        raise invalid("request_id", f"{request_id[:60]!r} is not a UUID.") from None


def not_found(name: str) -> IntertieError:
    """Return the NOT_FOUND error for a drain."""
    return error(
        Reason.NOT_FOUND,
        f"There is no {name}.",
        remedy="List them (intertie region show ID).",
        metadata={"resource": name},
    )


def _millis(field: str, given: Duration) -> int:
    """Convert a duration to milliseconds. Raises INVALID_FIELD unless it is 0 to 366 days."""
    try:
        ms = ms_of_duration(given)
    except FieldError as exc:
        raise invalid(field, exc.text) from None
    if not 0 <= ms <= MAX_DURATION_MS:
        raise invalid(field, "must be between 0 and 366 days")
    return ms


def _join_id(name: str) -> str:
    collection, _, id_ = name.partition("/")
    if collection != "joins" or not id_ or "/" in id_:
        raise invalid("name", f"{name[:120]!r} is not joins/ID.")
    return id_
