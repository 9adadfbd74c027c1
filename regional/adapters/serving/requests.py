"""Count finished requests from HAProxy's log lines, for metrics and for load reports."""

from bisect import bisect_left
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from itertools import accumulate

from intertie.base.interfaces import NS_PER_S, Clock
from intertie.model.service_routes import ServiceTraffic
from regional.adapters.serving.models.usage import TokenUsage
from serverlib.model.service_routes import ServiceRoute
from serverlib.telemetry.metrics import SERVICE_REQUESTS, SERVICE_SECONDS, SERVICE_SPILLS
from serverlib.telemetry.registry import Metrics

STEP_S, STEPS = 5, 12
"""The traffic covers the last `STEPS` complete steps, so it causes at most one report per step."""


@dataclass(slots=True)
class _Counts:
    durations_ms: Counter[int] = field(default_factory=Counter)
    spills: Counter[str] = field(default_factory=Counter)
    errors: int = 0


class RequestLog:
    """Keeps counts for one minute. Its memory use does not depend on the request rate."""

    def __init__(self, metrics: Metrics, region: str, clock: Clock) -> None:
        self._metrics = metrics
        self._region = region
        self._clock = clock
        self.tokens = TokenUsage(clock)
        self._steps: dict[int, defaultdict[str, _Counts]] = {}
        """By the number of the step and `PROJECT/NAME`. The last step is not complete."""
        self._traffic: dict[str, ServiceTraffic | None] = {}

    def add(self, line: str) -> None:
        """Count a caller's request from its log line. gateway.cfg.j2 defines the format."""
        match line.split():
            case ["request", name, status, ms, served_by] if "/" in name and ms.isdigit():
                project, _, service = name.partition("/")
                code = status if status.isdigit() else "aborted"
                self._metrics.counter(SERVICE_REQUESTS, project, service, code).inc()
                self._metrics.histogram(SERVICE_SECONDS, project, service).observe(int(ms) / 1000)
                counts = self._advance()[name]
                counts.durations_ms[round(int(ms), 2 - len(ms))] += 1  # two significant digits
                counts.errors += code.startswith("5")
                if served_by not in ("-", self._region):
                    self._metrics.counter(SERVICE_SPILLS, project, service, served_by).inc()
                    counts.spills[served_by] += 1

    def traffic(self, route: ServiceRoute) -> ServiceTraffic | None:
        """Return a service's requests of the last minute, or None if there were none."""
        self._advance()
        name = f"{route.project}/{route.name}"
        if name not in self._traffic:
            steps = [step[name] for step in list(self._steps.values())[:-1] if name in step]
            self._traffic[name] = _sum(steps, route.peers) if steps else None
        return self._traffic[name]

    def _advance(self) -> defaultdict[str, _Counts]:
        """Drop the steps that are too old, and return the current one."""
        now = self._clock.now().boot_ns // (STEP_S * NS_PER_S)
        if now not in self._steps:
            self._steps = {n: step for n, step in self._steps.items() if n >= now - STEPS}
            self._steps[now] = defaultdict(_Counts)
            self._traffic.clear()
        return self._steps[now]


def _sum(steps: list[_Counts], peers: tuple[str, ...]) -> ServiceTraffic:
    durations = sum((step.durations_ms for step in steps), Counter[int]())
    spills = sum((step.spills for step in steps), Counter[str]())
    ordered = sorted(durations)
    ranks = list(accumulate(durations[ms] for ms in ordered))
    return ServiceTraffic(
        requests=ranks[-1],
        errors=sum(step.errors for step in steps),
        p50_ms=ordered[bisect_left(ranks, 0.5 * ranks[-1])],
        p95_ms=ordered[bisect_left(ranks, 0.95 * ranks[-1])],
        # A peer chooses the name in its response, so keep only the known ones.
        spills={peer: spills[peer] for peer in peers if peer in spills},
    )
