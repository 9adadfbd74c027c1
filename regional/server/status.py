"""A region's StatusService: its own conditions, its federation session and its nodes."""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple, Protocol

from intertie.api.federation.v1.status_service_pb2_grpc import add_StatusServiceServicer_to_server
from intertie.base.interfaces import NS_PER_MS, Clock, Now
from intertie.base.values import changed
from intertie.model.condition import Condition
from intertie.model.inputs import VOLUME
from intertie.model.partners import OWN_FEDERATION
from intertie.model.pool_overview import (
    PoolOverview,
)
from intertie.model.providers import ProviderStatus
from intertie.model.states import Reachability
from regional.config import Config
from regional.domain.core import RegionCore
from regional.domain.pool.classes import classes_for_summary
from regional.domain.pool.nodes import SIMULATION_REFUSED, PoolNode
from regional.domain.runs.restore_status import RestoreMarker, RestoreStatus
from regional.server.partner_health import PartnerHealth
from serverlib.blobs.data_server.process import DataServer
from serverlib.blobs.scrub import Scrubber
from serverlib.blobs.space import StoreSpace
from serverlib.blobs.usage import space_conditions, storage_report, storage_samples
from serverlib.rpc.conditions import sources
from serverlib.rpc.conditions.service import StatusServicer
from serverlib.rpc.server import Server
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.runtime import commit_unconfirmed_error
from serverlib.store.backup.schedule import BackupSchedule
from serverlib.telemetry.registry import Metrics

_MAX_LISTED = 10
"""Maximum number of nodes listed in one line."""


class FederationClientStatus(Protocol):
    """See `regional.adapters.federation_client`."""

    @property
    def number(self) -> int:
        """The number of the current session, or 0 while disconnected."""
        ...


class PublisherStatus(Protocol):
    """See `regional.metering.publisher`."""

    @property
    def is_forked(self) -> bool:
        """Whether the log has forked."""
        ...

    @property
    def cosigned_size(self) -> int:
        """Number of records covered by a cosigned checkpoint."""
        ...

    @property
    def sequenced_size(self) -> int:
        """Number of records in the log."""
        ...


class FederationState(NamedTuple):
    """The components that connect the region to the federation. A standalone region has none."""

    sessions: Sequence[FederationClientStatus]
    publisher: PublisherStatus | None


def add_status(
    server: Server,
    config: Config,
    commit_loop: CommitLoop,
    clock: Clock,
    metrics: Metrics,
    backups: BackupSchedule,
    federation_state: Callable[[], FederationState],
    partners: PartnerHealth,
    service_ports: Callable[[Iterable[str]], Iterable[Condition]],
    refusals: Callable[[], Mapping[str, str]],
    space: StoreSpace,
    scrubber: Scrubber,
    data_server: DataServer,
    overview: Callable[[], Awaitable[PoolOverview]],
) -> None:
    """Add StatusService to a server before it starts."""
    id_ = config.region
    core = partial(_loaded_core, commit_loop)

    async def federation(_: Now) -> Iterable[Condition]:
        state = federation_state()
        return [*_sessions(id_, state.sessions), *_log(id_, state.publisher)]

    async def restored(_: Now) -> Iterable[Condition]:
        conditions = _restored(id_, core().restore)
        return conditions if federation_state().sessions else []

    async def nodes(now: Now) -> Iterable[Condition]:
        all_nodes = sorted(core().pool.nodes.values(), key=lambda node: node.id)
        return [
            *_node_versions(all_nodes),
            *(_node(node, now) for node in all_nodes),
            *(condition for node in all_nodes for condition in _shortages(node)),
            *_left_out(core(), refusals()),
            *map(_missing, core().removal.absent_nodes()),
            *service_ports(node.id for node in all_nodes),
        ]

    async def grid(now: Now) -> Iterable[Condition]:
        return sources.grid_conditions(id_, core().grid, now)

    async def providers(_: Now) -> Iterable[Condition]:
        return map(_provider, core().pilot_controller.status())

    all_sources: Sequence[Callable[[Now], Awaitable[Iterable[Condition]]]] = (
        sources.store(id_, commit_loop),
        sources.disk(id_, config.state_dir),
        partial(space_conditions, id_, space),
        partial(scrubber.conditions, id_),
        partial(_data_server, id_, data_server),
        sources.certificate(id_, server.identity),
        sources.clock(id_, server.clock_trust),
        sources.backup(id_, backups, commit_loop.store),
        sources.circuit_breaker(id_, lambda: core().breaker.status()),
        sources.alarms(id_, metrics),
        sources.restore_pause(id_, lambda: core().restore.pause),
        restored,
        federation,
        partners.conditions,
        providers,
        grid,
        nodes,
    )
    metrics.on_scrape(partial(storage_samples, space.references))
    metrics.on_scrape(scrubber.samples)
    metrics.on_scrape(partners.samples)
    storage = partial(storage_report, space.references)
    servicer = StatusServicer("regional", id_, clock, all_sources, storage, overview)
    add_StatusServiceServicer_to_server(servicer, server)


def _loaded_core(commit_loop: CommitLoop) -> RegionCore:
    loaded = commit_loop.runtime.core
    if loaded is None:
        raise commit_unconfirmed_error()
    assert isinstance(loaded, RegionCore), "expected a RegionCore"
    return loaded


async def _data_server(id_: str, server: DataServer, _: Now) -> Iterable[Condition]:
    condition = Condition(
        subject=id_,
        name="data server",
        need="serving",
        have=server.problem,
        passed=False,
        runbook="Transfers are slow",
    )
    return [condition] if server.problem else []


def _restored(id_: str, restore: RestoreStatus) -> list[Condition]:
    """Return one condition for the region, and one for each partner that has not resynced."""
    nodes = sorted(restore.awaited_nodes)
    awaited = ", ".join(nodes[:_MAX_LISTED]) + (" and more" if nodes[_MAX_LISTED:] else "")
    if (own := restore.markers.get(OWN_FEDERATION)) is not None:
        awaited = "the federation" if own.is_replayed else "the metering log"
    region = Condition(
        subject=id_,
        name="runs",
        need="the state of every run is known",
        have=f"restored from a backup; runs wait for {awaited}" if awaited else "known",
        passed=not awaited,
        runbook="A restored region",
    )
    warning = changed(region, passed=True, is_warning=True)
    partners = (
        changed(warning, name=f"runs of {name}", have=_late_partner(name, marker))
        for name, marker in sorted(restore.markers.items())
        if name != OWN_FEDERATION
    )
    return [region, *partners]


def _late_partner(name: str, marker: RestoreMarker) -> str:
    if marker.is_overdue:
        return f"restored from a backup; {name} has not resynced, so its newer guests were stopped"
    return f"restored from a backup; the guests of {name} wait for it to resync"


def _provider(provider: ProviderStatus) -> Condition:
    pilots = sum(pilot.state != "ended" for pilot in provider.pilots)
    return Condition(
        subject=f"providers/{provider.name}",
        name="provider",
        need="pilots can start",
        have=provider.problem or f"{pilots} of {provider.limit} pilots",
        passed=not provider.problem,
        runbook="Pilots do not start",
    )


def _left_out(core: RegionCore, refusals: Mapping[str, str]) -> Iterable[Condition]:
    failed = partial(Condition, passed=False, runbook="A node is refused or left out")
    for node, why in sorted(refusals.items()):
        have = f"refused: {why}"
        yield failed(subject=f"nodes/{node}", name="session", need="valid messages", have=have)
    for node in sorted(core.pool.nodes):
        if projects := core.pool.backoffs.projects(node):
            have = f"keeps failing the runs of {', '.join(projects[:_MAX_LISTED])}"
            yield failed(subject=f"nodes/{node}", name="runs", need="no backoff", have=have)
    classes = core.classes()
    if omitted := len(classes) - len(classes_for_summary(classes)):
        have = f"{omitted} of {len(classes)} do not fit"
        yield failed(subject=core.site.region, name="summary", need="all node classes", have=have)


def _missing(node: str) -> Condition:
    return Condition(
        subject=f"nodes/{node}",
        name="node",
        need=Reachability.REACHABLE.value,
        have="has not connected since the scheduler started",
        passed=False,
        runbook="A node is permanently lost",
    )


def _sessions(id_: str, sessions: Sequence[FederationClientStatus]) -> Iterable[Condition]:
    if not sessions:
        return  # A standalone region.
    connected = sum(bool(session.number) for session in sessions)
    yield Condition(
        subject=id_,
        name="federation",
        need="a session with a replica",
        have=f"{connected} of {len(sessions)} connected",
        passed=connected > 0,
        runbook="A region is unreachable",
    )


def _log(id_: str, publisher: PublisherStatus | None) -> Iterable[Condition]:
    if publisher is None:
        return
    waiting = max(0, publisher.sequenced_size - publisher.cosigned_size)
    have = f"{publisher.cosigned_size} cosigned" + (f", {waiting} pending" if waiting else "")
    yield Condition(
        subject=id_,
        name="metering log",
        need="all records are cosigned",
        have="the log has forked" if publisher.is_forked else have,
        passed=not publisher.is_forked and not waiting,
        runbook="Log fork" if publisher.is_forked else "Log not cosigned",
    )


def _node_versions(nodes: Iterable[PoolNode]) -> Iterable[Condition]:
    for version, count in sorted(Counter(node.hello.software for node in nodes).items()):
        yield sources.version("nodes", version, f"on {count} node{'' if count == 1 else 's'}")


def _node(node: PoolNode, now: Now) -> Condition:
    reach, idle_ms = node.reachability, (now.boot_ns - node.last_seen_ns) // NS_PER_MS
    quarantined = ", quarantined" if node.quarantined else ""
    if devices := node.reliability.quarantined:
        quarantined += f", quarantined devices: {', '.join(map(str, sorted(devices)))}"
    refused = f"; {SIMULATION_REFUSED}" if node.is_simulation_refused else ""
    unfenced = f", {len(node.pending_ends)} unfenced" if node.pending_ends else ""
    return Condition(
        subject=f"nodes/{node.id}",
        name="node",
        need="REACHABLE and schedulable",
        have=f"{reach.value}{quarantined}{unfenced}, last seen {sources.format_age(idle_ms)} ago"
        + refused,
        passed=reach is Reachability.REACHABLE and node.is_schedulable and not devices,
        runbook=_node_runbook(node),
    )


def _shortages(node: PoolNode) -> Iterable[Condition]:
    if problem := node.telemetry.disk_problem:
        yield Condition(
            subject=f"nodes/{node.id}",
            name="disk",
            need="space and inodes for tasks",
            have=problem.message,
            passed=False,
            runbook="Disk full on a node",
        )
    for part, text in sorted(node.hello.capability.problems.items()):
        if part.startswith(VOLUME):
            yield Condition(
                subject=f"nodes/{node.id}",
                name="volume",
                need=f"{part} is available",
                have=text,
                passed=False,
                runbook="A volume is unavailable",
            )
    if missing := node.missing_devices:
        yield Condition(
            subject=f"nodes/{node.id}",
            name="devices",
            need="all devices that it had",
            have=f"missing: {', '.join(missing)}",
            passed=False,
            runbook="A node has missing devices",
        )


def _node_runbook(node: PoolNode) -> str:
    if node.telemetry.disk_problem:
        return "Disk full on a node"
    if node.pending_ends:
        return "A node has unfenced runs"
    is_quarantined = node.quarantined or node.reliability.quarantined
    return "A node is quarantined" if is_quarantined else "A node is permanently lost"
