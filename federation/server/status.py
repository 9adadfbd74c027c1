"""A replica's StatusService: its own conditions, then those of the regions."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from federation.domain.membership.registry import RegionRecord
from federation.domain.rows import REGION
from federation.server.billing.metering.billing import Billing
from federation.server.enrollment.credentials import CredentialKind, CredentialStore
from federation.server.etcd_conditions import members
from federation.server.region.conditions import RegionConditions
from federation.server.region.overview import home_overview
from federation.server.services import ServiceDeps
from federation.server.storage import federation_storage
from intertie.api.federation.v1.status_service_pb2_grpc import add_StatusServiceServicer_to_server
from intertie.base.interfaces import Now, StoreUnavailableError
from intertie.errors import IntertieError
from intertie.identity.spiffe import SPENDING_ROLES, Role, parse
from intertie.model.condition import Condition
from intertie.model.names import SHARDS
from serverlib.blobs.usage import space_conditions, storage_samples
from serverlib.config import EtcdSection
from serverlib.rpc.call import caller
from serverlib.rpc.conditions import sources
from serverlib.rpc.conditions.service import Source, StatusServicer
from serverlib.rpc.server import Server
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.store.backup.schedule import BackupSchedule
from serverlib.telemetry.registry import Metrics

_BILLING_TIMEOUT_S = 2


def add_status(
    server: Server,
    deps: ServiceDeps,
    *,
    backups: BackupSchedule,
    etcd: EtcdSection,
    metrics: Metrics,
    extra_sources: Sequence[Source],
) -> None:
    """Add StatusService to a server before it starts.

    Args:
        server: The replica's server.
        deps: The dependencies of the services.
        backups: Knows the last backup.
        etcd: The etcd connection settings.
        metrics: Provides the alarm counters.
        extra_sources: Conditions of the etcd session, other replicas and the enrollment listener.
    """
    id_ = deps.replica
    regions = RegionConditions(
        deps.commit_loop,
        deps.tasks,
        deps.sessions,
        deps.logs,
        deps.probes,
        deps.latencies,
        deps.trust_domain,
    )
    all_sources: Sequence[Source] = (
        sources.store(id_, deps.commit_loop),
        sources.disk(id_, backups.config.state_dir),
        partial(space_conditions, id_, deps.blob_access.uploads.space),
        partial(deps.blob_access.scrubber.conditions, id_),
        sources.restore_pause(id_, lambda: deps.tasks.core.generations.current.pause),
        _shards(id_, deps.commit_loop),
        *extra_sources,
        members(id_, etcd),
        sources.certificate(id_, server.identity),
        sources.clock(id_, server.clock_trust),
        sources.backup(id_, backups, deps.commit_loop.store),
        sources.circuit_breaker(id_, lambda: deps.tasks.core.circuit_breaker.status()),
        sources.alarms(id_, metrics),
        _warn_of_partners(regions, deps.commit_loop),
        _warn_of_partners(_billing(deps.billing), deps.commit_loop),
    )
    metrics.on_scrape(partial(storage_samples, deps.blob_access.references))
    metrics.on_scrape(deps.blob_access.scrubber.samples)
    storage = partial(federation_storage, deps)
    overview = partial(home_overview, deps.tasks, deps.relay)
    servicer = StatusServicer("federation", id_, deps.clock, all_sources, storage, overview)
    add_StatusServiceServicer_to_server(servicer, server)


def _warn_of_partners(source: Source, commit_loop: CommitLoop) -> Source:
    """A region that only lends belongs to another federation, so it cannot fail this one."""

    async def check(now: Now) -> Iterable[Condition]:
        conditions = await source(now)
        partners = {
            f"regions/{record.id}"
            for record in commit_loop.runtime.view.values(REGION)
            if isinstance(record, RegionRecord) and record.only_lends
        }
        return [each.as_warning() if each.subject in partners else each for each in conditions]

    return check


def _billing(billing: Billing) -> Source:
    async def check(_: Now) -> Iterable[Condition]:
        if caller().role is Role.PROJECT:
            return []
        try:
            async with asyncio.timeout(_BILLING_TIMEOUT_S):
                counts = await billing.store.count_open_disputes()
                forged = await billing.forged_usage()
        except TimeoutError, StoreUnavailableError:
            return []  # The store's own condition reports an outage.
        failed = [
            Condition(
                subject=f"regions/{region}",
                name="usage",
                need="no forged records",
                have=f"refused as {', '.join(sorted(reasons))}: see `intertie bill reconcile`",
                passed=False,
                runbook="A region reports forged state",
            )
            for region, reasons in sorted(forged.items())
            if caller().region in (None, region)
        ]
        return failed + [
            Condition(
                subject=f"regions/{region}",
                name="disputes",
                need="any",
                have=f"{count} open: see `intertie bill disputes --open`",
                passed=True,  # A tenant must not be able to fail a health check.
            )
            for region, count in sorted(counts.items())
            if caller().region in (None, region)
        ]

    return check


def spending_service_accounts(
    replica: str, trust_domain: str, store: Callable[[], CredentialStore | None]
) -> Source:
    """Return a condition for administrators that names each service account that can spend."""

    async def check(_: Now) -> Iterable[Condition]:
        credentials = store()
        if credentials is None or caller().role is not Role.ADMIN:
            return []
        try:
            async with asyncio.timeout(_BILLING_TIMEOUT_S):
                stored = await credentials.all()
        except TimeoutError, StoreUnavailableError, IntertieError:
            return []  # The condition of the store or of etcd reports an outage.
        identities = {
            credential.id: parse(credential.newest.subject, trust_domain)
            for credential in stored
            if credential.kind is CredentialKind.SERVICE
            and credentials.state(credential) == "active"
        }
        return [
            Condition(
                subject=replica,
                name="service account",
                need="any; a program that only reads needs the role billing-reader",
                have=f"{identity.path} can spend money (credential {id_})",
                passed=True,  # A program that closes each month needs this right.
            )
            for id_, identity in identities.items()
            if identity.role in SPENDING_ROLES
        ]

    return check


def _shards(id_: str, commit_loop: CommitLoop) -> Source:
    async def check(_: Now) -> Iterable[Condition]:
        epochs = {head.epoch for head in commit_loop.heads.values()}
        taken = f", acquired {max(epochs)} times" if epochs else ""
        return [
            Condition(
                subject=id_,
                name="shards",
                need="all are owned",
                have=f"{len(commit_loop.heads)} of {SHARDS}{taken}",
                passed=commit_loop.is_loaded and len(commit_loop.heads) == SHARDS,
                runbook="Store unavailable",
            )
        ]

    return check
