"""RegionService: regions, round-trip times and the circuit breaker."""

from federation.domain.core import FederationCore
from federation.domain.events import AcknowledgeCircuitBreaker, ConfirmFederationRestore
from federation.domain.membership.registry import RegionRecord, region_not_found
from federation.domain.membership.rtt_matrix import RttMeasurement
from federation.domain.rows import REGION
from federation.server.region.homes import home_agreements
from federation.server.region.latency import LatencyTracker
from federation.server.task.lists import page_size
from federation.server.task.reader import TaskReader
from federation.server.task.submit import MAX_REASON
from intertie.api.federation.v1 import failure_pb2, restore_pb2
from intertie.api.federation.v1 import region_service_pb2 as pb
from intertie.api.federation.v1 import region_service_pb2_grpc as pb_grpc
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.base.values import changed
from intertie.errors import Reason, error, invalid
from intertie.model.circuit_breaker import CircuitBreakerStatus
from intertie.model.names import parse_region
from intertie.model.states import Reachability, RegionState
from intertie.wire.canonical import check_request_id
from intertie.wire.failures import circuit_breaker_to_pb
from intertie.wire.pool import summary_to_pb
from intertie.wire.projects import HOME_AGREEMENT
from intertie.wire.scalars import fill_timestamp
from intertie.wire.status import RESTORE_PAUSE
from serverlib.rpc.call import Context, caller
from serverlib.rpc.outbox import take_batch
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.wire.tokens import Tokens


class RegionServicer(pb_grpc.RegionServiceServicer):
    """Implements the read and circuit breaker methods of RegionService.

    See docs/reference/protocol.md.
    """

    def __init__(
        self,
        commit_loop: CommitLoop,
        tasks: TaskReader,
        tokens: Tokens,
        clock: Clock,
        latencies: LatencyTracker,
    ) -> None:
        self._commit_loop = commit_loop
        self._tasks = tasks
        self._tokens = tokens
        self._clock = clock
        self._latencies = latencies

    async def GetRegion(self, request: pb.GetRegionRequest, context: Context) -> pb.Region:
        id_ = parse_region(request.name)
        record = self._commit_loop.runtime.view.get(REGION, id_)
        if not isinstance(record, RegionRecord):
            raise region_not_found(id_, self._region_ids())
        return self._region_to_pb(record)

    async def ListRegions(
        self, request: pb.ListRegionsRequest, context: Context
    ) -> pb.ListRegionsResponse:
        size = page_size(request.page_size, 100)
        after = self._tokens.open_page("regions", (), request.page_token)
        known = sorted(
            (
                r
                for r in self._commit_loop.runtime.view.values(REGION)
                if isinstance(r, RegionRecord)
            ),
            key=lambda record: record.id,
        )
        remaining = [record for record in known if record.id > after]
        page = take_batch(map(self._region_to_pb, remaining[:size]))
        more = remaining[len(page) - 1].id if len(remaining) > len(page) else ""
        return pb.ListRegionsResponse(
            regions=page,
            next_page_token=self._tokens.seal_page("regions", (), more),
        )

    def _region_ids(self) -> list[str]:
        known = self._commit_loop.runtime.view.values(REGION)
        return [record.id for record in known if isinstance(record, RegionRecord)]

    async def ListRtts(self, request: pb.ListRttsRequest, context: Context) -> pb.ListRttsResponse:
        size = page_size(request.page_size, 1_000)
        origin, _, region = self._tokens.open_page("rtts", (), request.page_token).partition("/")
        after = (origin, region)
        known = [
            r for r in self._commit_loop.runtime.view.values(REGION) if isinstance(r, RegionRecord)
        ]
        members = [r.id for r in known if r.state not in (RegionState.LEFT, RegionState.REMOVED)]
        remaining = [pair for pair in self._latencies.pairs(members) if pair[:2] > after]
        page = remaining[:size]
        more = "/".join(page[-1][:2]) if len(remaining) > size else ""
        return pb.ListRttsResponse(
            rtts=[self._rtt_to_pb(*pair) for pair in page],
            next_page_token=self._tokens.seal_page("rtts", (), more),
            revision=self._latencies.revision,
        )

    async def GetCircuitBreaker(
        self, request: pb.GetCircuitBreakerRequest, context: Context
    ) -> failure_pb2.CircuitBreakerStatus:
        """Return whether the circuit breaker is holding back rescheduling."""
        return circuit_breaker_to_pb(self._loaded_core().circuit_breaker.status())

    async def GetRestorePause(
        self, request: pb.GetRestorePauseRequest, context: Context
    ) -> restore_pb2.RestorePause:
        """Return whether the federation is paused after a restore."""
        return RESTORE_PAUSE.to_pb(self._loaded_core().generations.current.pause)

    async def ConfirmRestore(
        self, request: pb.ConfirmRestoreRequest, context: Context
    ) -> restore_pb2.RestorePause:
        """End the pause after a restore."""
        pause = RESTORE_PAUSE.from_pb(request.pause)
        await self._commit_loop.call(
            lambda id_: ConfirmFederationRestore(correlation_id=id_, pause=pause)
        )
        return restore_pb2.RestorePause()

    def _loaded_core(self) -> FederationCore:
        core = self._commit_loop.runtime.core
        if core is None:
            raise error(Reason.STORE_UNAVAILABLE, "The store is unavailable.", remedy="Try again.")
        assert isinstance(core, FederationCore), "expected a FederationCore"
        return core

    async def AcknowledgeCircuitBreaker(
        self, request: pb.AcknowledgeCircuitBreakerRequest, context: Context
    ) -> failure_pb2.CircuitBreakerStatus:
        """Release the held runs. The breaker is not persisted, so a retry after a restart fails."""
        check_request_id(request.request_id)
        if not 0 < len(request.reason) <= MAX_REASON:
            raise invalid(
                "reason",
                f"must explain how the failure was confirmed, in 1 to {MAX_REASON} characters",
            )
        actor = str(caller())
        status = await self._commit_loop.call(
            lambda correlation_id: AcknowledgeCircuitBreaker(
                correlation_id=correlation_id, reason=request.reason, actor=actor
            )
        )
        assert isinstance(status, CircuitBreakerStatus), "expected a circuit breaker status"
        return circuit_breaker_to_pb(status)

    def _rtt_to_pb(self, origin: str, region: str, measurement: RttMeasurement | None) -> pb.Rtt:
        if measurement is None:
            return pb.Rtt(origin=origin, region=region)
        return pb.Rtt(
            origin=origin,
            region=region,
            measured=True,
            p50_us=measurement.stats.p50_us,
            p95_us=measurement.stats.p95_us,
            samples=measurement.stats.samples,
            lost=measurement.stats.lost,
            age_ms=measurement.age_ms(self._clock.now().boot_ns),
        )

    def _region_to_pb(self, record: RegionRecord) -> pb.Region:
        core, now = self._tasks.core, self._clock.now()
        member = core.fleet.members.get(record.id)
        reachability = member.reachability if member is not None else Reachability.UNKNOWN
        seen_ms = record.seen_ms
        message = pb.Region(
            name=f"regions/{record.id}",
            state=f"REGION_STATE_{record.state.name}",
            reachability=f"REACHABILITY_{reachability.name}",
            jurisdiction=record.jurisdiction,
            software=record.software,
            coordinates=record.coordinates,
            only_lends=record.only_lends,
            assigned_runs=len(core.tasks.at_region.get(record.id, ())),
            homes=map(HOME_AGREEMENT.to_pb, home_agreements(core, record.id, caller())),
        )
        if member is not None:
            seen_ms = now.utc_ms - (now.boot_ns - member.last_seen_ns) // NS_PER_MS
            if member.session:
                message.beacon = member.hello.beacon
            if member.summary is not None:
                terms = member.summary.lending and changed(
                    member.summary.lending, limits=(), booked_projects=(), booked_users=()
                )
                public = changed(member.summary, profile="", lending=terms)
                message.summary.CopyFrom(summary_to_pb(public))
        measured = self._latencies.measured_bandwidth(record.id)
        message.bandwidth = round(self._latencies.bandwidth(record.id) or 0)
        message.bandwidth_age_ms = (now.boot_ns - measured.at_ns) // NS_PER_MS if measured else -1
        fill_timestamp(seen_ms, message.seen_time)
        if record.until_ms:
            fill_timestamp(record.until_ms, message.until_time)
        if record.gateway is not None:
            message.gateway = record.gateway.address
        return message
