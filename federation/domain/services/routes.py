"""Compute where a service may run and where its requests may spill, and send the routes."""

from collections.abc import Iterable, Mapping, Sequence
from math import inf

from federation.domain.effects import EffectBuffer
from federation.domain.membership.registry import RegionRecord, RegionRegistry, membership_error
from federation.domain.routing.latency import Measured
from federation.domain.routing.router import Router
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.score import assumed_offer
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.task_state.store import TaskStore
from intertie.base.values import changed
from intertie.model.queueing import UNKNOWN_WAIT_MS
from intertie.model.services import Service, ServiceRegion
from intertie.model.spec import Replicas, ServiceSpec, TaskSpec
from intertie.model.task import Task
from intertie.rules.residency import constraints_of, day_of, decide
from intertie.rules.residency.egress import Hop, check_egress
from serverlib.model.service_routes import ServicePeer, ServiceRoute, ServiceRoutes


def settings_of(revision: Task) -> ServiceSpec:
    """Return the `service` section of a revision or a replica."""
    settings = spec_of(revision).service
    assert settings is not None, "the server adds the section to every service"
    return settings


class Routes:
    """Computes routes, and sends each region the routes of all its services when one changes."""

    def __init__(
        self, effects: EffectBuffer, registry: RegionRegistry, router: Router, tasks: TaskStore
    ) -> None:
        self._effects = effects
        self._records = registry.records
        self._router = router
        self._tasks = tasks
        self._sent: dict[str, ServiceRoutes] = {}
        self.is_outdated = False

    def allowed_regions(self, project: str, spec: TaskSpec, replicas: Replicas) -> list[str]:
        """Return the regions that accept requests and may have the data of a service."""
        router, placement = self._router, spec.placement
        constraints, day = constraints_of(spec, router.places), day_of(self._effects.now.utc_ms)
        is_public = spec.service is not None and spec.service.public
        return [
            region
            for region in [listed.name for listed in replicas.regions] or sorted(self._records)
            if _accepts_requests(self._records.get(region), is_public=is_public)
            and not router.refusal(project, region, placement)
            and decide(router.policy, constraints, router.places[region], day).allowed
        ]

    def ranked_regions(
        self, spec: TaskSpec, scheduling_class: SchedulingClass, replicas: Replicas
    ) -> list[str]:
        """Return the `allowed_regions` that can run a replica, in the order in which they get one.

        That is the order of `service.replicas.regions`, or else that of the score. Replicas need no
        offers, so the summaries say which regions are free.
        """
        router, now = self._router, self._effects.now
        allowed = self.allowed_regions(scheduling_class.project, spec, replicas)
        regions = [
            region
            for region in allowed
            if region in router.regions and router.is_feasible(scheduling_class, region, now)
        ]
        if replicas.regions or len(regions) < 2:
            return regions
        facts, free = router.facts(now), router.free_regions(scheduling_class, now)
        offers = []
        for region in regions:
            variant = router.variants_to_ask(scheduling_class, region, facts)[0]
            offers.append(
                (region, assumed_offer(variant, 0 if region in free else UNKNOWN_WAIT_MS))
            )
        ranked = [part.region for part in router.scorer(scheduling_class, facts).rank(offers)]
        # A service stays where its owner wants it, even if its replicas must wait there.
        prefer, home = spec.placement.prefer, router.home_of(scheduling_class.project)
        return sorted(ranked, key=lambda region: (region not in prefer, region != home))

    def entry_regions(self, project: str, spec: TaskSpec, services: Iterable[Service]) -> set[str]:
        """Return the regions whose `/v1` offers the models of `spec`, even without replicas.

        These are the regions that may run a model of the project's `services`, as far as the
        residency and placement of `spec` allow.
        """
        regions = set[str]()
        for service in services:
            current = service.current
            if current and current.models and (task := self._tasks.live.get(current.task)):
                allowed = self.allowed_regions(project, spec_of(task), current.replicas)
                regions.update(site.region for site in service.regions if site.region in allowed)
        return regions.intersection(self.allowed_regions(project, spec, Replicas()))

    def describe_callers(self, project: str, spec: TaskSpec) -> str:
        """Say which regions can call a private service without a key, or "" for any other spec."""
        service = spec.service
        if service is None or service.public:
            return ""
        replicas = Replicas() if service.models else service.replicas  # See `entry_regions`.
        regions = self.allowed_regions(project, spec, replicas)
        if len(regions) < 2:
            return ""
        return (
            f"The gateways of {', '.join(regions)} may check keys and pass requests on, so their "
            "operators can call the service without a key. To exclude a region, use `placement` "
            "or `intertie project trust`."
        )

    def with_peers(
        self,
        spec: TaskSpec,
        regions: Sequence[str],
        previous: Mapping[str, Sequence[str]],
        entries: Iterable[str],
    ) -> tuple[ServiceRegion, ...]:
        """Return the regions, each with the peers that it may spill to, nearest first.

        A pair without a latency measurement passes `max_rtt` only if it is in `previous`. This
        keeps the routes when a new leader starts without measurements.

        `entries` only pass requests on. They come last, and are left out if they have no peer.
        """
        router, max_rtt = self._router, (spec.service or ServiceSpec()).max_rtt
        constraints, day = constraints_of(spec, router.places), day_of(self._effects.now.utc_ms)
        result = []
        for region in dict.fromkeys([*regions, *sorted(entries)]):
            known, peers = previous.get(region, ()), []
            for peer in (peer for peer in regions if peer != region):
                rtt, hop = router.latencies.p95(region, peer), Hop("region", router.places[peer])
                is_near = rtt.p95_ms <= max_rtt if isinstance(rtt, Measured) else peer in known
                egress = check_egress(router.policy, constraints, router.places[region], [hop], day)
                if egress.allowed and (is_near or not max_rtt):
                    # Whole milliseconds, so that noise does not reorder equally near peers.
                    rank = known.index(peer) if peer in known else inf
                    peers.append((round(rtt.p95_ms) if rtt else inf, rank, peer))
            if peers or region in regions:
                nearest_first = tuple(peer for *_, peer in sorted(peers))
                result.append(ServiceRegion(region=region, peers=nearest_first))
        return tuple(result)

    def is_public(self, service: Service) -> bool:
        """Return whether callers need no key. An update gets requests early, so it must agree."""
        revisions = (service.current, service.newest) if service.current else ()
        tasks = [self._tasks.live.get(revision.task) for revision in revisions]
        return bool(tasks) and all(task and settings_of(task).public for task in tasks)

    def on_region_change(self, _before: RegionRecord | None, record: RegionRecord) -> None:
        """Send a region its routes again, because it may have reconnected or moved its gateway."""
        self._sent.pop(record.id, None)
        self.is_outdated |= _accepts_requests(record)

    def send(self, services: Iterable[Service]) -> None:
        """Send each region its routes if they have changed."""
        self.is_outdated = False
        serving = (region for region, record in self._records.items() if _accepts_requests(record))
        routes: dict[str, list[ServiceRoute]] = {region: [] for region in serving}
        for service in services:
            revision = service.current and self._tasks.live.get(service.current.task)
            for site in service.regions:
                if revision and site.region in routes:
                    route = _route(service, revision, site)
                    routes[site.region].append(changed(route, public=self.is_public(service)))
        for region, own in routes.items():
            ids = sorted({peer for route in own for peer in (*route.peers, *route.sources)})
            peers = tuple(
                ServicePeer(region=peer, gateway=gateway, jurisdiction=self._router.places[peer])
                for peer in ids
                if (gateway := self._records[peer].gateway) is not None
            )
            message = ServiceRoutes(routes=tuple(own), peers=peers)
            if message != self._sent.get(region):
                self._sent[region] = message
                self._effects.send(region, message)


def _accepts_requests(record: RegionRecord | None, *, is_public: bool = False) -> bool:
    gateway = record.gateway if record is not None and not membership_error(record) else None
    if gateway is None or not gateway.service_address:
        return False
    return gateway.public_services or not is_public


def _route(service: Service, revision: Task, site: ServiceRegion) -> ServiceRoute:
    settings = settings_of(revision)
    return ServiceRoute(
        project=service.project,
        name=service.name,
        protocol=service.protocol,
        idempotent=settings.idempotent,
        queue_timeout_ms=settings.queue_timeout,
        request_timeout_ms=settings.request_timeout,
        key_sha256s=tuple(key.sha256 for key in service.keys),
        cors=settings.cors,
        all_paths=settings.all_paths,
        peers=site.peers,
        sources=tuple(other.region for other in service.regions if site.region in other.peers),
        residency=spec_of(revision).residency,
        models=settings.models,
        affinity=settings.affinity,
        key_limits={k.sha256: k.requests_per_minute for k in service.keys if k.requests_per_minute},
    )
