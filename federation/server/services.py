"""Create a replica's gRPC server and its services."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial

from federation.config import Config, OidcSection
from federation.domain.billing.ceiling import PriceCeiling
from federation.domain.tasks.residency_checks import check_against
from federation.server.accounts import AccountServicer
from federation.server.billing.disputes import DisputeServicer
from federation.server.billing.feed.service import FeedServicer
from federation.server.billing.metering.archiver import Archiver
from federation.server.billing.metering.billing import Billing
from federation.server.billing.metering.grants import Grants
from federation.server.billing.metering.logs import LogCatalog, MeteringLogs
from federation.server.billing.metering.price_lists import PriceLists
from federation.server.billing.metering.service import MeteringServicer
from federation.server.billing.reports.reconcile import Reconciler
from federation.server.billing.reports.service import ReportServicer
from federation.server.blob_access import FederationBlobAccess
from federation.server.debug import DebugServicer
from federation.server.enrollment.approvals import Admit, Approvals
from federation.server.enrollment.context import EnrollmentContext
from federation.server.enrollment.credential_service import CredentialServicer
from federation.server.enrollment.join import JoinHandler
from federation.server.enrollment.members import MemberAdmin
from federation.server.enrollment.service import EnrollmentServicer
from federation.server.links import LinkBroker
from federation.server.notifications import Notifier
from federation.server.ownership import (
    Ownership,
)
from federation.server.policy.egress import FederationEgress
from federation.server.policy.ingress import Ingress
from federation.server.policy.service import PolicyServicer
from federation.server.policy.store import PolicyStore
from federation.server.projects import ProjectServicer
from federation.server.region.admin_service import RegionAdminServicer
from federation.server.region.bans import BanPublisher
from federation.server.region.latency import LatencyTracker
from federation.server.region.probes import AddressProbes
from federation.server.region.session_service import FederationSessionServicer
from federation.server.region.sessions import RegionSessions
from federation.server.run_calls import RunCalls
from federation.server.secrets import Secrets
from federation.server.serving import ServingServicer
from federation.server.snapshot import FederationSnapshots
from federation.server.spending import SpendingReader
from federation.server.task.capabilities import Capabilities
from federation.server.task.checkpoints import CheckpointReader
from federation.server.task.deletion import TaskDeletion
from federation.server.task.event_feed import EventFeed
from federation.server.task.files import FileReader, RegionReader
from federation.server.task.lists import TaskLister
from federation.server.task.reader import TaskReader
from federation.server.task.recovery import ManualRecovery
from federation.server.task.service import TaskServicer
from federation.server.task.submit import Submissions
from federation.server.task.watch import TaskWatcher
from intertie.api.federation.v1.account_service_pb2_grpc import add_AccountServiceServicer_to_server
from intertie.api.federation.v1.blob_service_pb2_grpc import add_BlobServiceServicer_to_server
from intertie.api.federation.v1.credential_service_pb2_grpc import (
    add_CredentialServiceServicer_to_server,
)
from intertie.api.federation.v1.debug_service_pb2_grpc import add_DebugServiceServicer_to_server
from intertie.api.federation.v1.enrollment_service_pb2_grpc import (
    add_EnrollmentServiceServicer_to_server,
)
from intertie.api.federation.v1.notification_service_pb2_grpc import (
    add_NotificationServiceServicer_to_server,
)
from intertie.api.federation.v1.policy_service_pb2_grpc import add_PolicyServiceServicer_to_server
from intertie.api.federation.v1.project_service_pb2_grpc import add_ProjectServiceServicer_to_server
from intertie.api.federation.v1.region_service_pb2_grpc import add_RegionServiceServicer_to_server
from intertie.api.federation.v1.secret_service_pb2_grpc import add_SecretServiceServicer_to_server
from intertie.api.federation.v1.serving_service_pb2_grpc import add_ServingServiceServicer_to_server
from intertie.api.federation.v1.session_service_pb2_grpc import (
    add_FederationSessionServiceServicer_to_server,
)
from intertie.api.federation.v1.task_service_pb2_grpc import add_TaskServiceServicer_to_server
from intertie.api.metering.v1.dispute_service_pb2_grpc import add_DisputeServiceServicer_to_server
from intertie.api.metering.v1.feed_service_pb2_grpc import add_FeedServiceServicer_to_server
from intertie.api.metering.v1.metering_service_pb2_grpc import (
    add_MeteringServiceServicer_to_server,
)
from intertie.api.metering.v1.report_service_pb2_grpc import add_ReportServiceServicer_to_server
from intertie.base.interfaces import Clock, IdSource
from intertie.billing.metering.dsse import StatementSigner
from intertie.billing.pricing.prices import SignedPrices
from intertie.errors import Reason
from intertie.identity.identity import Identity
from intertie.identity.load import IdentityDirectory
from intertie.model.spec import Residency, RunSpec, TaskSpec
from intertie.rules.residency.trust import with_project_residency
from intertie.rules.scheduling.rehearsal import Change
from serverlib.blobs.outputs import OutputFiles
from serverlib.blobs.service import BlobServicer
from serverlib.enrollment.registry import Registry
from serverlib.gate.gate import ChangeGate
from serverlib.gate.service import ChangeServicer
from serverlib.gate.settings import RuntimeSettings
from serverlib.identity.bans import Bans
from serverlib.identity.peer_check import PeerCheck
from serverlib.model.federation_session import ByteChunk
from serverlib.rpc.audit_trail import AuditTrail
from serverlib.rpc.call import caller
from serverlib.rpc.layers.rate_limit import RateLimits
from serverlib.rpc.server import Server, ServerOptions
from serverlib.rpc.snapshots import SnapshotServicer
from serverlib.rpc.tunnels import Tunnels
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.telemetry.registry import Metrics
from serverlib.wire.tokens import Tokens


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceDeps:
    """The dependencies of the services.

    `on_chunk` receives the regions' responses to reads. `principal_of` returns a caller's
    pseudonym.
    """

    commit_loop: CommitLoop
    tasks: TaskReader
    clock: Clock
    ids: IdSource
    event_feed: EventFeed
    sessions: RegionSessions
    relay: RegionReader
    on_chunk: Callable[[str, ByteChunk], None]
    blob_access: FederationBlobAccess
    tokens: Tokens
    principal_of: Callable[[Identity], str]
    logs: MeteringLogs
    origins: LogCatalog
    billing: Billing
    prices: dict[str, SignedPrices]
    ceiling: PriceCeiling
    allow_simulated_devices: bool
    signer: StatementSigner
    grants: Grants
    archiver: Archiver
    replica: str
    generation: int
    trust_domain: str
    policies: PolicyStore
    enrollments: Registry
    egress: FederationEgress
    ingress: Ingress
    secrets: Secrets
    scrub: Callable[[], Awaitable[None]]
    idle_timeout_s: float
    latencies: LatencyTracker
    probes: AddressProbes
    bans: BanPublisher
    spending: SpendingReader
    notifier: Notifier
    snapshots: FederationSnapshots
    settings: RuntimeSettings[Config]
    gate: ChangeGate


async def _check_upload(deps: ServiceDeps, residency: Residency) -> None:
    """Refuse an upload if its own residency, or that of its project, excludes the federation."""
    if project := caller().project:
        policy, trust = deps.ingress.policy(), deps.tasks.core.projects.trust(project)
        spec = TaskSpec(run=RunSpec(), residency=residency)
        check_against(policy, spec)
        await deps.ingress.check(project, with_project_residency(spec, trust, policy))


def add_services(server: Server, deps: ServiceDeps, trail: AuditTrail) -> None:
    """Add all services except those for enrollment to a server before it starts."""
    tasks = deps.tasks
    blobs = BlobServicer(deps.blob_access.authorize, partial(_check_upload, deps))
    add_TaskServiceServicer_to_server(_task_servicer(deps, blobs, trail), server)
    add_SecretServiceServicer_to_server(deps.secrets, server)
    add_NotificationServiceServicer_to_server(deps.notifier, server)
    tunnels = Tunnels(deps.sessions.send, Reason.REGION_UNREACHABLE)
    capabilities = Capabilities(tasks, deps.egress, deps.signer, deps.clock, trail, deps.probes)
    links = LinkBroker(tasks, deps.egress, capabilities, tunnels)
    run_calls = RunCalls(tasks, deps.egress, trail, server.local_channel, deps.trust_domain)
    debug = DebugServicer(tasks, deps.egress, tunnels, trail, links, run_calls)
    add_DebugServiceServicer_to_server(debug, server)
    add_MeteringServiceServicer_to_server(_metering_servicer(deps), server)
    feed = FeedServicer(
        deps.billing,
        deps.origins,
        partial(_check_payer, tasks),
        lambda project: tasks.core.projects.get(project).payer,
    )
    add_FeedServiceServicer_to_server(feed, server)
    disputes = DisputeServicer(deps.billing, lambda: tasks.core.accounts, deps.commit_loop)
    add_DisputeServiceServicer_to_server(disputes, server)
    reconciler = Reconciler(deps.billing, deps.logs, deps.origins, tasks, deps.clock)
    reports = ReportServicer(deps.billing, tasks, reconciler, deps.clock, deps.origins, deps.relay)
    add_ReportServiceServicer_to_server(reports, server)
    add_BlobServiceServicer_to_server(blobs, server)
    projects = ProjectServicer(
        deps.commit_loop,
        tasks,
        deps.tokens,
        deps.clock,
        deps.spending,
        deps.blob_access.uploads.stored_bytes,
        partial(deps.enrollments.invited_regions, deps.trust_domain),
    )
    add_ProjectServiceServicer_to_server(projects, server)
    accounts = AccountServicer(deps.commit_loop, tasks, deps.tokens, deps.clock, deps.spending)
    add_AccountServiceServicer_to_server(accounts, server)
    serving = ServingServicer(deps.commit_loop, tasks, deps.clock)
    add_ServingServiceServicer_to_server(serving, server)
    SnapshotServicer(deps.snapshots.capture).add_to(server)
    ChangeServicer(deps.settings, _as_change, deps.gate, deps.clock).add_to(server)
    policy_servicer = PolicyServicer(deps.policies, deps.gate, deps.tokens)
    add_PolicyServiceServicer_to_server(policy_servicer, server)
    add_FederationSessionServiceServicer_to_server(
        FederationSessionServicer(
            deps.commit_loop,
            deps.sessions,
            deps.on_chunk,
            clock=deps.clock,
            replica=deps.replica,
            generation=deps.generation,
            trust_domain=deps.trust_domain,
            policy=deps.policies.update_message,
            latencies=deps.latencies,
            bans=deps.bans,
            idle_timeout_s=deps.idle_timeout_s,
            grant_keys=lambda: deps.signer.trusted,
            regions_trust_pem=lambda: server.identity.current.region_trust_pem,
            allow_simulated_devices=deps.allow_simulated_devices,
        ),
        server,
    )


def _as_change(config: Config) -> Change:
    return Change(router=config.router.as_weights())


def _metering_servicer(deps: ServiceDeps) -> MeteringServicer:
    prices = PriceLists(
        deps.prices,
        lambda: deps.tasks.core.router.prices,
        deps.commit_loop,
        deps.signer,
        deps.ceiling,
    )
    return MeteringServicer(
        deps.logs,
        deps.origins,
        deps.billing,
        deps.grants,
        prices,
        deps.signer,
        deps.archiver,
        partial(_check_payer, deps.tasks),
    )


def _check_payer(tasks: TaskReader, payer: str, caller: Identity) -> None:
    if not tasks.core.accounts.exists(payer):
        tasks.check_project(payer, caller, what="payer")


def _task_servicer(deps: ServiceDeps, blobs: BlobServicer, trail: AuditTrail) -> TaskServicer:
    tasks = deps.tasks
    ownership = Ownership(tasks, trail)
    checkpoints = CheckpointReader(tasks, ownership, deps.relay, deps.egress, deps.commit_loop)
    submissions = Submissions(
        deps.commit_loop,
        tasks,
        ownership,
        deps.blob_access,
        checkpoints,
        deps.clock,
        deps.ids,
        deps.ingress,
        deps.secrets.admit,
        deps.secrets.check_writers,
    )
    return TaskServicer(
        deps.commit_loop,
        deps.clock,
        tasks=tasks,
        ownership=ownership,
        submissions=submissions,
        ingress=deps.ingress,
        egress=deps.egress,
        recovery=ManualRecovery(
            deps.commit_loop,
            tasks,
            ownership,
            deps.blob_access,
            checkpoints,
            deps.secrets.check_writers,
            submissions.check_start_inputs,
            submissions.checked_code,
        ),
        deletion=TaskDeletion(deps.commit_loop, tasks, deps.blob_access, deps.secrets, deps.scrub),
        checkpoints=checkpoints,
        capabilities=Capabilities(tasks, deps.egress, deps.signer, deps.clock, trail, deps.probes),
        lists=TaskLister(tasks, deps.commit_loop.store, deps.tokens),
        watches=TaskWatcher(deps.event_feed, tasks, deps.tokens, deps.clock),
        file_reader=FileReader(
            tasks, ownership, deps.event_feed, deps.relay, deps.egress, OutputFiles(deps.tokens)
        ),
        principal_of=deps.principal_of,
        blobs=blobs,
    )


def open_server(
    config: Config,
    bans: Bans,
    clock: Clock,
    ids: IdSource,
    metrics: Metrics,
    trail: AuditTrail,
    project_rate: Callable[[str], float] | None = None,
) -> Server:
    """Create the gRPC server of a leader or a standby, without services and not started."""
    limits = config.limits
    return Server(
        IdentityDirectory(config.identity_path, config.trust_domain),
        PeerCheck(config.trust_domain, bans),
        clock=clock,
        ids=ids,
        metrics=metrics,
        options=ServerOptions(
            limits=RateLimits(
                limits.calls_per_second,
                max(1, round(2 * limits.calls_per_second)),
                limits.streams,
                project_rate,
            )
        ),
        trail=trail,
    )


def add_enrollment(
    servers: Sequence[Server],
    deps: ServiceDeps,
    context: EnrollmentContext,
    admit: Admit,
    oidc: OidcSection,
) -> None:
    """Add the services for enrollment, credentials and regions to servers before they start."""
    members = MemberAdmin(context, deps.commit_loop, deps.tasks, deps.secrets)
    credentials = CredentialServicer(context, members, oidc, deps.tokens)
    approvals = Approvals(context, admit)
    regions = RegionAdminServicer(
        deps.commit_loop, deps.tasks, deps.tokens, deps.latencies, context, approvals, deps.gate
    )
    enrollment = EnrollmentServicer(
        context, JoinHandler(context, approvals, members), members, deps.tokens
    )
    for server in servers:
        add_RegionServiceServicer_to_server(regions, server)
        add_CredentialServiceServicer_to_server(credentials, server)
        add_EnrollmentServiceServicer_to_server(enrollment, server)
