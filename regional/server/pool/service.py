"""PoolService, the API of a region's operator (docs/operate/run-a-region.md).

Mutations carry a request_id, and a repeated request returns the original result.
"""

import asyncio
import hashlib
import unicodedata
from collections.abc import Mapping
from functools import partial
from typing import Any

from intertie.api.regional.v1 import partners_pb2, queue_pb2
from intertie.api.regional.v1 import pool_service_pb2 as pb
from intertie.api.regional.v1 import pool_service_pb2_grpc as pb_grpc
from intertie.base.codec import decoder
from intertie.base.interfaces import IdSource
from intertie.billing.metering import records
from intertie.billing.metering.schema import MAX_TEXT
from intertie.errors import Reason, error, invalid
from intertie.identity.identity import Identity
from intertie.model.dependencies import upstreams_of
from intertie.model.inputs import digest_of, items_of
from intertie.model.lending import Lending
from intertie.model.names import TaskName, shard_of, task_id
from intertie.model.partners import qualified_project
from intertie.model.secrets import secret_names
from intertie.model.spec import Kind, TaskSpec
from intertie.model.token import Token
from intertie.model.validate import validation_steps, with_defaults
from intertie.model.validate.credentials import credential_steps
from intertie.wire.canonical import check_request_id
from intertie.wire.pool import FORECAST, PARTNER_STATUS, PROVIDER_STATUS, QUEUE_STATUS
from intertie.wire.tasks import requested_spec
from regional.domain.core import RegionCore
from regional.domain.events import AdjustUsage, CreateNative, EvictRun, RemoveNode
from regional.domain.pool.nodes import node_not_found_error
from regional.domain.rows import DONE, LISTED, RUN, SHARD
from regional.domain.runs.run import RegionRank, key_of
from regional.metering.store import LogStore
from regional.server.memberships import MembershipFinder, MembershipView, PartnerControl
from regional.server.pool.failures import FailureMethods, node_id
from regional.server.pool.lending import LendingMethods
from regional.server.pool.messages import missing_node_to_pb, node_to_pb, run_to_pb
from regional.server.pool.requests import submit_request
from regional.server.pool.reservations import ReservationMethods
from regional.server.validation import check_reason, page_size
from serverlib.blobs.client_uploads import ClientUploads
from serverlib.config import UPLOAD_TIMEOUT_MS
from serverlib.gate.gate import ChangeGate
from serverlib.model.store import Store
from serverlib.rpc.call import Context, caller
from serverlib.rpc.outbox import take_batch
from serverlib.rpc.slices import Slices
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.effects import Replayed
from serverlib.wire.tokens import Tokens

MAX_ADJUSTMENTS = 10_000
MAX_QUANTITY = 1 << 53

_decode = decoder(RegionRank)


class PoolServicer(LendingMethods, FailureMethods, ReservationMethods, pb_grpc.PoolServiceServicer):
    """Implements PoolService. See docs/reference/protocol.md for the methods.

    Args:
        commit_loop: Submits requests to the core.
        store: Holds the runs.
        uploads: Holds the files of native tasks.
        memberships: Have the metering logs and their keys.
        tokens: Creates and verifies page tokens.
        ids: Generates the IDs of native tasks and reclaims.
        region: ID of this region.
        kill_ms: Maximum time to kill a task.
        initial_lending: The lending policy until an operator sets one.
        gate: Rehearses changes of the lending policy.
        partners: Adds and removes partners.
    """

    def __init__(
        self,
        commit_loop: CommitLoop,
        store: Store,
        uploads: ClientUploads,
        memberships: MembershipFinder,
        tokens: Tokens,
        ids: IdSource,
        region: str,
        kill_ms: int,
        initial_lending: Lending,
        gate: ChangeGate,
        partners: PartnerControl,
    ) -> None:
        self._partners = partners
        super().__init__(commit_loop, store, tokens, ids, kill_ms, initial_lending, gate)
        self._uploads = uploads
        self._memberships = memberships
        self._region = region
        self._adjusting = asyncio.Lock()

    # --- nodes -----------------------------------------------------------------------------------

    async def ListNodes(
        self, request: pb.ListNodesRequest, context: Context
    ) -> pb.ListNodesResponse:
        """List nodes, sorted by ID."""
        size = page_size(request.page_size)
        after = self._tokens.open_page("nodes", (), request.page_token)
        core = self._core()
        nodes = [*core.pool.nodes, *core.removal.absent_nodes()]
        names = sorted(name for name in nodes if name > after)
        page = take_batch(
            self._node(name) if name in core.pool.nodes else missing_node_to_pb(core, name)
            for name in names[:size]
        )
        more = names[len(page) - 1] if len(names) > len(page) else ""
        return pb.ListNodesResponse(
            nodes=page,
            next_page_token=self._tokens.seal_page("nodes", (), more),
        )

    async def GetNode(self, request: pb.GetNodeRequest, context: Context) -> pb.Node:
        """Return one node."""
        return self._node(node_id(request.name))

    def _node(self, name: str) -> pb.Node:
        core = self._core()
        if name not in core.pool.nodes and name in core.removal.absent_nodes():
            return missing_node_to_pb(core, name)
        if name not in core.pool.nodes:
            raise node_not_found_error(name)
        return node_to_pb(core, core.pool.nodes[name])

    async def RemoveNode(
        self, request: pb.RemoveNodeRequest, context: Context
    ) -> pb.RemoveNodeResponse:
        """Declare a node dead."""
        check_request_id(request.request_id)
        check_reason(request.reason)
        node = node_id(request.name)
        if not request.dead:
            raise invalid(
                "dead",
                (
                    "must be true. The node's runs may then start elsewhere, and run twice if "
                    "the node is alive"
                ),
                remedy="Power off or reboot the machine before you declare it dead.",
            )
        make_event = partial(RemoveNode, node=node, reason=request.reason)
        reply = await submit_request(self._commit_loop, request, make_event)
        runs = int(reply.result) if isinstance(reply, Replayed) else reply
        assert isinstance(runs, int), f"expected a run count, got {type(runs).__name__}"
        return pb.RemoveNodeResponse(runs=runs)

    # --- runs ------------------------------------------------------------------------------------

    async def ListRuns(self, request: pb.ListRunsRequest, context: Context) -> pb.ListRunsResponse:
        """List native and guest runs, newest first."""
        size = page_size(request.page_size)
        bound = (str(request.live_only),)
        before = self._tokens.open_page("runs", bound, request.page_token)
        kinds = (RUN,) if request.live_only else (RUN, DONE)
        by_order: dict[str, RegionRank] = {}
        for kind in kinds:
            rows = await self._store.list_rows(
                kind, LISTED, before=before, limit=size + 1, descending=True
            )
            by_order |= {row.ord: _decode(row.body) for row in rows}
        page = sorted(by_order, reverse=True)
        runs = take_batch(run_to_pb(self._core(), by_order[order]) for order in page[:size])
        more = page[len(runs) - 1] if len(page) > len(runs) else ""
        return pb.ListRunsResponse(
            runs=[run for run in runs if not (request.live_only and run.outcome)],
            next_page_token=self._tokens.seal_page("runs", bound, more),
        )

    async def GetQueue(
        self, request: pb.GetQueueRequest, context: Context
    ) -> queue_pb2.QueueStatus:
        """Return the queue, the reservations and the shares."""
        return QUEUE_STATUS.to_pb(self._core().queue_reporter.status())

    async def ListForecasts(
        self, request: pb.ListForecastsRequest, context: Context
    ) -> pb.ListForecastsResponse:
        """Return the forecasts of the pool or of its nodes."""
        forecasts = self._core().forecasts
        found = forecasts.describe_nodes() if request.nodes else forecasts.describe()
        return pb.ListForecastsResponse(forecasts=map(FORECAST.to_pb, found))

    async def ListProviders(
        self, request: pb.ListProvidersRequest, context: Context
    ) -> pb.ListProvidersResponse:
        """Return the providers and their pilots."""
        providers = self._core().pilot_controller.status()
        return pb.ListProvidersResponse(providers=map(PROVIDER_STATUS.to_pb, providers))

    async def CreateNativeTask(
        self, request: pb.CreateNativeTaskRequest, context: Context
    ) -> pb.PoolRun:
        """Queue a native task."""
        check_request_id(request.request_id)
        spec = await self._spec(request)
        id_ = task_id(shard_of(self._region, request.request_id), self._ids.uuid7())
        principal = _principal(caller())
        make_event = partial(
            CreateNative, task=str(TaskName(self._region, id_)), spec=spec, principal=principal
        )
        return await self._run(await submit_request(self._commit_loop, request, make_event))

    async def EvictRun(self, request: pb.EvictRunRequest, context: Context) -> pb.PoolRun:
        """Stop one run."""
        check_request_id(request.request_id)
        TaskName.parse(request.task, "task")
        check_reason(request.reason)
        make_event = partial(EvictRun, task=request.task, reason=request.reason)
        return await self._run(await submit_request(self._commit_loop, request, make_event))

    async def _spec(self, request: pb.CreateNativeTaskRequest) -> TaskSpec:
        slices = Slices()
        spec = await requested_spec(request.spec, slices.pause)
        await slices.run(validation_steps(spec))
        await slices.run(credential_steps(spec))
        if spec.project and spec.project != self._region:
            raise invalid("spec.project", f"native tasks belong to {self._region} itself")
        if secret_names(spec.run):
            raise invalid("spec.run.secrets", "works only for tasks submitted to the federation")
        if spec.kind is Kind.WORKSPACE:
            remedy = "Run: intertie workspace create"
            raise invalid("kind", "a workspace needs the federation", remedy=remedy)
        if spec.kind is Kind.SERVICE:
            raise invalid("spec.kind", "a service must be deployed through the federation")
        for name in ("resume_from", "connect", "allow_submit", "start_at", "schedule"):
            if getattr(spec, name):
                raise invalid(f"spec.{name}", "works only for tasks submitted to the federation")
        if spec.max_requeues:
            problem = "works only for tasks submitted to the federation"
            raise invalid("spec.checkpoint.max_requeues", problem)
        if upstreams_of(spec):
            raise invalid("spec.depends_on", "works only for tasks submitted to the federation")
        if spec.array or spec.indexes or spec.matrix:
            raise invalid("spec.array", "native tasks must be submitted individually")
        named = [(f"run.files[{i}].sha256", f.sha256) for i, f in enumerate(spec.run.files)]
        named += [(f"{field}.uri", digest_of(item)) for field, item in items_of(spec)]
        missing = await self._uploads.keep(self._region, [spec], UPLOAD_TIMEOUT_MS)
        for field, sha256 in named:
            if sha256 in missing:
                raise invalid(
                    f"spec.{field}",
                    f"the region has no blob {sha256}",
                    remedy="Upload it to the region first.",
                )
        return with_defaults(spec)

    async def _run(self, reply: object) -> pb.PoolRun:
        if isinstance(reply, Replayed):
            return run_to_pb(self._core(), await self._load_run(reply.result))
        assert isinstance(reply, RegionRank), f"expected a RegionRank, got {type(reply).__name__}"
        return run_to_pb(self._core(), reply)

    async def _load_run(self, key: str) -> RegionRank:
        """Load the run that the original request returned, live or finished."""
        for kind in (RUN, DONE):
            body = await self._store.get(0, kind, key)
            if body is not None:
                return _decode(body)
        raise error(Reason.NOT_FOUND, f"The run {key} of this request has been purged.")

    # --- partners --------------------------------------------------------------------------------

    async def AddPartner(
        self, request: partners_pb2.AddPartnerRequest, context: Context
    ) -> partners_pb2.PartnerStatus:
        """Join another federation."""
        return PARTNER_STATUS.to_pb(await self._partners.add(request.name, request.token))

    async def ListPartners(
        self, request: partners_pb2.ListPartnersRequest, context: Context
    ) -> partners_pb2.ListPartnersResponse:
        """List the partners, sorted by name."""
        statuses = await self._partners.statuses(request.month)
        return partners_pb2.ListPartnersResponse(partners=map(PARTNER_STATUS.to_pb, statuses))

    async def RemovePartner(
        self, request: partners_pb2.RemovePartnerRequest, context: Context
    ) -> partners_pb2.PartnerStatus:
        """Start to leave a partner."""
        status = await self._partners.remove(request.name, discard=request.discard)
        return PARTNER_STATUS.to_pb(status)

    # --- the metering log ------------------------------------------------------------------------

    async def RotateLogKey(
        self, request: pb.RotateLogKeyRequest, context: Context
    ) -> pb.RotateLogKeyResponse:
        """Replace the key of the own log, or of a partner's."""
        return pb.RotateLogKeyResponse(vkey=self._membership(request.partner).rotate_log_key())

    async def CreateAdjustment(
        self, request: pb.CreateAdjustmentRequest, context: Context
    ) -> pb.CreateAdjustmentResponse:
        """Correct a usage record by appending an adjustment."""
        check_request_id(request.request_id)
        check_reason(request.reason)
        reason = unicodedata.normalize("NFC", request.reason)  # Records must be in NFC.
        if len(reason) > MAX_TEXT:
            raise invalid("reason", f"is over {MAX_TEXT} characters, the limit of a record")
        if not 0 < abs(request.quantity) < MAX_QUANTITY:
            raise invalid("quantity", f"{request.quantity} is zero or too large")
        log = self._membership(request.partner).log.store
        async with self._adjusting:  # Otherwise two adjustments of one record could get one number.
            original, record = await self._usage(log, request.seq)
            n = await self._next_number(log, record["rid"])
            key = _run_key(record, log.federation)
            body = await self._store.get(SHARD, DONE, key)
            closed = _decode(body) if body is not None else None
            make_event = partial(
                AdjustUsage,
                original=original,
                run=key,
                closed=closed,
                n=n,
                quantity=request.quantity,
                reason=reason,
            )
            reply = await submit_request(self._commit_loop, request, make_event)
        rid = reply.result if isinstance(reply, Replayed) else reply
        assert isinstance(rid, str), f"expected a record ID, got {type(rid).__name__}"
        return pb.CreateAdjustmentResponse(rid=rid)

    def _membership(self, partner: str) -> MembershipView:
        membership = self._memberships.get(partner)
        if membership is None:
            raise error(
                Reason.NOT_FOUND,
                f"This region has no metering log for a partner named {partner[:80]!r}.",
                remedy="List the partners with: intertie pool partner list",
            )
        return membership

    async def _usage(self, log: LogStore, seq: int) -> tuple[bytes, Mapping[str, Any]]:
        leaf = await log.leaf(seq) if seq >= 0 else None
        if leaf is None:
            raise error(
                Reason.NOT_FOUND,
                f"The metering log has no record {seq}.",
                remedy="Use the seq of a record of this region's log. An archived record cannot be "
                "corrected after retention.records.",
            )
        record = records.parse_record(leaf)
        if record["kind"] != "usage":
            raise invalid(
                "seq", f"record {seq} is a {record['kind']}; only usage records can be corrected"
            )
        return leaf, record

    async def _next_number(self, log: LogStore, rid: str) -> int:
        for n in range(1, MAX_ADJUSTMENTS):
            if not await log.is_taken(f"{rid}/adj/{n}"):
                return n
        raise error(
            Reason.QUOTA_EXCEEDED,
            f"{rid} was corrected {MAX_ADJUSTMENTS} times.",
            remedy="Correct another record.",
        )

    def _core(self) -> RegionCore:
        core = self._commit_loop.runtime.core
        if core is None:
            raise error(
                Reason.STORE_UNAVAILABLE,
                "The store is unavailable.",
                remedy="Try again.",
                retry_after_ms=1_000,
            )
        assert isinstance(core, RegionCore), "expected a RegionCore"
        return core


def _run_key(record: Mapping[str, Any], federation: str) -> str:
    """Return the store key of a record's run and rank. All placements of a run share it."""
    task = str(TaskName(qualified_project(record["project"], federation), record["task"]))
    return key_of(task, Token.parse(record["run"]).epoch, record["rank"])


def _principal(identity: Identity) -> str:
    """Return the pseudonym that represents an operator in usage records."""
    return f"op-{hashlib.sha256(str(identity).encode()).hexdigest()[:24]}"
