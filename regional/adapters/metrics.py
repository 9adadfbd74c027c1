"""The region's metrics of runs, resources, reclaims and pilots (docs/operate/monitoring.md).

Gauges are computed at each scrape. Only the first placement and the end of a run update a metric.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence, Sized

from intertie.base.interfaces import Clock
from intertie.model.health import HealthState
from intertie.model.lending import Quantity, Reclaim, ReclaimState
from intertie.model.pool import WHOLE
from intertie.model.states import Outcome, RunState
from regional.adapters.federation_client import FederationClient
from regional.domain.core import RegionCore
from regional.domain.health.store import HealthStore
from regional.domain.pool.nodes import NodePool
from regional.domain.provisioning.controller import PilotController
from regional.domain.runs.run import RegionRank
from regional.domain.terms.lending_rules import in_thousandths
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.telemetry import metrics as m
from serverlib.telemetry.registry import Metrics, Sample

_ORIGINS = ("guest", "home", "native")
_RESULTS = {False: "on_time", True: "late"}
_PILOT_STATES = ("pending", "starting", "idle", "busy", "unreachable", "leaving")


class RegionMetrics:
    """Counts changes of runs and reads the core.

    Args:
        metrics: The registry.
        clock: Gives the age of queued runs and reclaims.
        sessions: The open agent sessions.
        clients: Returns the clients of the federation. A standalone region has none.
    """

    def __init__(
        self,
        metrics: Metrics,
        clock: Clock,
        sessions: Sized,
        clients: Callable[[], Sequence[FederationClient]],
    ) -> None:
        self._metrics = metrics
        self._clock = clock
        self._sessions = sessions
        self._clients = clients
        # rate() misses the first event of a series that does not start at zero.
        for origin in _ORIGINS:
            metrics.histogram(m.QUEUE_WAIT, origin)
            for outcome in Outcome:
                metrics.counter(m.RUNS_ENDED, origin, outcome)
        for result in _RESULTS.values():
            metrics.histogram(m.RECLAIM_SECONDS, result)

    def watch(self, core: RegionCore) -> None:
        """Count the changes in a core that has been loaded."""
        core.runs.state_watchers.append(self._on_run_state)
        core.lender.reclaim_watchers.append(self._on_reclaimed)

    def _on_run_state(self, run: RegionRank) -> None:
        if run.state is RunState.ENDED and run.result.outcome is not None:
            self._metrics.counter(m.RUNS_ENDED, _origin(run), run.result.outcome).inc()
        elif run.state is RunState.STAGING and run.attempts.count == 1 and not run.rank:
            wait_ms = max(0, run.placement.created_ms - run.request.queued_ms)
            self._metrics.histogram(m.QUEUE_WAIT, _origin(run)).observe(wait_ms / 1000)

    def _on_reclaimed(self, reclaim: Reclaim) -> None:
        took_ms = max(0, reclaim.reclaimed_ms - reclaim.created_ms)
        result = _RESULTS[took_ms > reclaim.deadline_ms]
        self._metrics.histogram(m.RECLAIM_SECONDS, result).observe(took_ms / 1000)

    def samples(self, commit_loop: CommitLoop) -> Iterator[Sample]:
        """Yield the gauges. Those of the core are missing while the store is unavailable."""
        yield m.STORE_AVAILABLE, (), commit_loop.is_loaded
        yield m.REGION_NODES, (), len(self._sessions)
        if clients := self._clients():
            yield m.REGION_ATTACHED, (), any(client.number for client in clients)
        if not isinstance(core := commit_loop.runtime.core, RegionCore):
            return
        now_ms, pool = self._clock.now().utc_ms, core.pool
        yield m.REGION_UNREACHABLE, (), len(pool.unreachable)
        yield m.REGION_RUNS, ("queued",), len(core.queue)
        yield m.REGION_RUNS, ("placed",), pool.placed_runs
        oldest_ms = min(
            (job.queued_ms or now_ms for job in core.queue.jobs.values()), default=now_ms
        )
        yield m.QUEUE_AGE, (), max(0, now_ms - oldest_ms) / 1000
        pending = (r for r in core.lender.reclaims.values() if r.state is ReclaimState.RECLAIMING)
        yield m.RECLAIMS_OVERDUE, (), sum(now_ms > r.created_ms + r.deadline_ms for r in pending)
        yield from _by_resource(m.LENT, core.lender.lent())
        yield from _utilization(pool)
        yield from _fragmentation(pool)
        yield from _health(core.health.store)
        yield from _providers(core.pilot_controller)


def _origin(run: RegionRank) -> str:
    if run.native:
        return "native"
    return "guest" if run.is_guest else "home"


def _by_resource(metric: m.GaugeMetric, quantity: Quantity, *labels: str) -> Iterator[Sample]:
    """Yield cores, bytes and devices. The quantity has devices in thousandths."""
    yield metric, ("cpu", *labels), quantity.cpu / 1000
    yield metric, ("memory", *labels), quantity.memory
    yield metric, ("devices", *labels), quantity.devices / WHOLE


def _utilization(pool: NodePool) -> Iterator[Sample]:
    yield from _by_resource(m.CAPACITY, in_thousandths(pool.size))
    placed = [run for allocation in pool.allocations.values() for run in allocation.occupants()]
    for origin in _ORIGINS:
        runs = [run for run in placed if _origin(run) == origin]
        held = Quantity(
            cpu=sum(run.held_resources.cpu for run in runs),
            memory=sum(run.held_resources.memory for run in runs),
            devices=sum(len(run.held_devices) * run.placement.share for run in runs),
        )
        yield from _by_resource(m.ALLOCATED, held, origin)


def _fragmentation(pool: NodePool) -> Iterator[Sample]:
    free, fragmented = defaultdict[str, float](float), defaultdict[str, float](float)
    max_free = Quantity()
    for node in pool.available().nodes.values():
        for kind, devices in node.devices.items():
            here = Quantity(cpu=node.cpu, memory=node.memory, devices=devices.millis)
            max_free = max_free.max_with(here)
            if kind.model:
                free[kind.model] += devices.millis / WHOLE
                fragmented[kind.model] += pool.mix.fragmented(node, kind)
    yield from _by_resource(m.MAX_FREE, max_free)
    for model, count in free.items():
        yield m.FREE_DEVICES, (model,), count
        yield m.FRAGMENTED_DEVICES, (model,), fragmented[model]


def _health(store: HealthStore) -> Iterator[Sample]:
    found = (each for node in store.affected() for each in store.status(node))
    counts = Counter(("node" if h.device is None else "device", h.state) for h in found)
    for state in [state for state in HealthState if state is not HealthState.OK]:
        for kind in ("node", "device"):
            yield m.REGION_UNHEALTHY, (kind, state.value), counts[kind, state]


def _providers(controller: PilotController) -> Iterator[Sample]:
    for status in controller.status():
        states = Counter(pilot.state for pilot in status.pilots)
        yield from ((m.PILOTS, (status.name, state), states[state]) for state in _PILOT_STATES)
        yield m.PILOT_LIMIT, (status.name,), status.limit
        yield m.PROVIDER_HEALTHY, (status.name,), not status.problem
    for provider in controller.startable.providers:
        yield m.PILOT_FAILURES, (provider.policy.name,), provider.failures
