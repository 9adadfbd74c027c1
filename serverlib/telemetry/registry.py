"""The Prometheus registry of one process.

Labelled children are cached, because `labels()` takes 4 microseconds per call. A metric is
registered on first use, so a process exports only the metrics that it uses.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Gauge,
    Histogram,
    PlatformCollector,
    ProcessCollector,
)
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from serverlib.telemetry.cpu import LongestStep
from serverlib.telemetry.metrics import (
    LONGEST_STEP,
    CounterMetric,
    GaugeMetric,
    HistogramMetric,
    Metric,
)

Sample = tuple[CounterMetric | GaugeMetric, tuple[str, ...], float]
"""A metric, its label values, and the value of that series."""


class Metrics:
    """Typed access to the metrics defined in `serverlib.telemetry.metrics`.

    Args:
        registry: The registry to use. Defaults to a new one, so that tests are isolated.
        process: Also export this process's memory, CPU time and open files.
    """

    def __init__(self, registry: CollectorRegistry | None = None, *, process: bool = False) -> None:
        self.registry = registry or CollectorRegistry()
        self._counters: dict[tuple[str, ...], Counter] = {}
        self._gauges: dict[tuple[str, ...], Gauge] = {}
        self._histograms: dict[tuple[str, ...], Histogram] = {}
        if process:
            ProcessCollector(registry=self.registry)
            PlatformCollector(registry=self.registry)
            self.gauge(LONGEST_STEP).set_function(lambda: LongestStep.cpu_ns / 1e9)

    def on_scrape(self, read: Callable[[], Iterable[Sample]]) -> None:
        """Export the samples that `read` returns at each scrape. Other series disappear."""
        self.registry.register(_Reader(read))

    def counter(self, metric: CounterMetric, *labels: str) -> Counter:
        """Return the counter with these label values, in the order of `metric.labels`."""
        child = self._counters.get((metric.name, *labels))
        return child or _child(
            self._counters,
            metric,
            labels,
            lambda: Counter(metric.name, metric.help, metric.labels, registry=self.registry),
        )

    def gauge(self, metric: GaugeMetric, *labels: str) -> Gauge:
        """Return the gauge with these label values."""
        child = self._gauges.get((metric.name, *labels))
        return child or _child(
            self._gauges,
            metric,
            labels,
            lambda: Gauge(metric.name, metric.help, metric.labels, registry=self.registry),
        )

    def histogram(self, metric: HistogramMetric, *labels: str) -> Histogram:
        """Return the histogram with these label values."""
        child = self._histograms.get((metric.name, *labels))
        return child or _child(
            self._histograms,
            metric,
            labels,
            lambda: Histogram(
                metric.name,
                metric.help,
                metric.labels,
                buckets=metric.buckets,
                registry=self.registry,
            ),
        )


@dataclass(eq=False)
class _Reader(Collector):
    read: Callable[[], Iterable[Sample]]

    def collect(self) -> Iterable[CounterMetricFamily | GaugeMetricFamily]:
        families: dict[str, CounterMetricFamily | GaugeMetricFamily] = {}
        for metric, labels, value in self.read():
            if metric.name not in families:
                kind = GaugeMetricFamily if isinstance(metric, GaugeMetric) else CounterMetricFamily
                families[metric.name] = kind(metric.name, metric.help, labels=metric.labels)
            families[metric.name].add_metric(labels, value)
        return families.values()


def _child[Instrument: (Counter, Gauge, Histogram)](
    known: dict[tuple[str, ...], Instrument],
    metric: Metric,
    labels: tuple[str, ...],
    create: Callable[[], Instrument],
) -> Instrument:
    assert len(labels) == len(metric.labels), f"{metric.name} has the labels {metric.labels}"
    family = known.get((metric.name,))
    if family is None:
        family = known[metric.name,] = create()
    child = known[metric.name, *labels] = family.labels(*labels) if labels else family
    return child
