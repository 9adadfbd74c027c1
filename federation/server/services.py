"""Create a replica's gRPC server and its services."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from federation.config import Config
from federation.domain.routing.prices import Prices
from federation.server.blob_access import Rights
from federation.server.enrollment.approvals import Admit, Approvals
from federation.server.enrollment.context import Office
from federation.server.enrollment.join import Joining
from federation.server.enrollment.service import EnrollmentServicer
from federation.server.metering.grants import Grants
from federation.server.metering.logs import MeteringLogs, Origins
from federation.server.metering.price_lists import PriceLists
from federation.server.metering.service import MeteringServicer
from federation.server.metering.statements import Statements
from federation.server.policy.egress import Egress
from federation.server.policy.ingress import Ingress
from federation.server.policy.service import PolicyServicer
from federation.server.policy.store import PolicyBook
from federation.server.region.admin_service import RegionAdminServicer
from federation.server.region.bans import BanNews
from federation.server.region.latency import Distances
from federation.server.region.session_service import FederationSessionServicer
from federation.server.region.sessions import Links
from federation.server.task.checkpoints import Checkpoints
from federation.server.task.event_feed import Changes
from federation.server.task.files import Files, Relay
from federation.server.task.lists import Lists
from federation.server.task.reader import Tasks
from federation.server.task.recovery import AfterFailure
from federation.server.task.service import TaskServicer
from federation.server.task.submit import Submissions
from federation.server.task.watch import Watches
from intertie.api.federation.v1.blob_service_pb2_grpc import add_BlobServiceServicer_to_server
from intertie.api.federation.v1.enrollment_service_pb2_grpc import (
    add_EnrollmentServiceServicer_to_server,
)
from intertie.api.federation.v1.policy_service_pb2_grpc import add_PolicyServiceServicer_to_server
from intertie.api.federation.v1.region_service_pb2_grpc import add_RegionServiceServicer_to_server
from intertie.api.federation.v1.session_service_pb2_grpc import (
    add_FederationSessionServiceServicer_to_server,
)
from intertie.api.federation.v1.task_service_pb2_grpc import add_TaskServiceServicer_to_server
from intertie.api.metering.v1.metering_service_pb2_grpc import (
    add_MeteringServiceServicer_to_server,
)
from intertie.audit.trail import Trail
from intertie.billing.prices import SignedPrices
from intertie.blobs.service import BlobServicer
from intertie.blobs.store import BlobStore
from intertie.metering.dsse import StatementSigner
from intertie.metering.log.note import Key
from intertie.model.federation_session import ByteChunk
from intertie.pki.bans import Bans
from intertie.pki.check import PeerCheck
from intertie.pki.identity import Identity
from intertie.pki.load import IdentityDirectory
from intertie.ports import Clock, IdSource
from intertie.runtime.commit_loop import CommitLoop
from intertie.telemetry.registry import Metrics
from intertie.transport.layers.rate_limit import Limits
from intertie.transport.server import Server, ServerOptions
from intertie.wire.tokens import Tokens


@dataclass(frozen=True, slots=True, kw_only=True)
class Needs:
    """The dependencies of the services.

    `on_chunk` receives the regions' responses to reads. `principal_of` returns a caller's
    pseudonym.
    """

    pump: CommitLoop
    tasks: Tasks
    clock: Clock
    ids: IdSource
    changes: Changes
    links: Links
    relay: Relay
    answered: Callable[[str, ByteChunk], None]
    blobs: BlobStore
    rights: Rights
    tokens: Tokens
    principal_of: Callable[[Identity], str]
    logs: MeteringLogs
    origins: Origins
    prices: Mapping[str, SignedPrices]
    held_prices: Prices
    signer: StatementSigner
    witness: Key
    replica: str
    generation: int
    trust_domain: str
    book: PolicyBook
    egress: Egress
    ingress: Ingress
    silence_s: float
    distances: Distances
    bans: BanNews


def add_services(server: Server, needs: Needs) -> None:
    """Add the task, metering, blob, policy and session services to a server before it starts."""
    tasks = needs.tasks
    add_TaskServiceServicer_to_server(_tasks(needs, tasks), server)
    add_MeteringServiceServicer_to_server(_metering(needs), server)
    add_BlobServiceServicer_to_server(BlobServicer(needs.blobs, needs.rights), server)
    here = needs.egress.relay
    policies = PolicyServicer(needs.book, needs.pump, needs.tokens, needs.clock, here)
    add_PolicyServiceServicer_to_server(policies, server)
    add_FederationSessionServiceServicer_to_server(
        FederationSessionServicer(
            needs.pump,
            needs.links,
            needs.answered,
            replica=needs.replica,
            generation=needs.generation,
            trust_domain=needs.trust_domain,
            policy=needs.book.update,
            distances=needs.distances,
            bans=needs.bans,
            silence_s=needs.silence_s,
            grant_key=needs.signer.key,
        ),
        server,
    )


def _metering(needs: Needs) -> MeteringServicer:
    lists = {version: signed.prices for version, signed in needs.prices.items()}
    statements = Statements(needs.logs, needs.origins, needs.pump.store, lists, needs.clock)
    grants = Grants(needs.pump.store, needs.signer, needs.clock)
    prices = PriceLists(needs.prices, needs.held_prices)
    return MeteringServicer(
        needs.logs,
        needs.origins,
        statements,
        grants,
        prices,
        needs.signer,
        needs.witness,
        partial(needs.tasks.check_project, what="payer"),
    )


def _tasks(needs: Needs, tasks: Tasks) -> TaskServicer:
    checkpoints = Checkpoints(tasks, needs.relay, needs.egress)
    return TaskServicer(
        needs.pump,
        needs.clock,
        tasks=tasks,
        submissions=Submissions(
            needs.pump, tasks, needs.rights, checkpoints, needs.clock, needs.ids, needs.ingress
        ),
        ingress=needs.ingress,
        after_failure=AfterFailure(needs.pump, tasks, needs.rights, checkpoints),
        checkpoints=checkpoints,
        lists=Lists(tasks, needs.pump.store, needs.tokens),
        watches=Watches(needs.changes, tasks, needs.tokens, needs.clock),
        files=Files(tasks, needs.changes, needs.relay, needs.egress),
        principal_of=needs.principal_of,
    )


def open_server(
    config: Config, bans: Bans, clock: Clock, ids: IdSource, metrics: Metrics, trail: Trail
) -> Server:
    """Create the gRPC server of a leader or a standby, without services and not started."""
    limits = config.limits
    return Server(
        IdentityDirectory(config.identity_path, config.trust_domain),
        PeerCheck(config.trust_domain, bans),
        clock=clock,
        ids=ids,
        metrics=metrics,
        options=ServerOptions(limits=Limits(limits.calls_per_second, limits.burst, limits.streams)),
        trail=trail,
    )


def add_enrollment(
    servers: Sequence[Server],
    pump: CommitLoop,
    tasks: Tasks,
    tokens: Tokens,
    office: Office,
    admit: Admit,
    distances: Distances,
) -> None:
    """Add EnrollmentService and RegionService to servers that have not started yet."""
    approvals = Approvals(office, admit)
    regions = RegionAdminServicer(pump, tasks, tokens, office.clock, distances, office, approvals)
    enrollment = EnrollmentServicer(office, Joining(office, approvals), tokens)
    for server in servers:
        add_RegionServiceServicer_to_server(regions, server)
        add_EnrollmentServiceServicer_to_server(enrollment, server)
