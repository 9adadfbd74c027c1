"""Combine measured transfers into the region's `CheckpointRates`.

A rate is the median over projects of each project's median over nodes. So neither a project nor a
node gains weight by reporting often. Samples are not stored.
"""

from collections import defaultdict
from statistics import median_high

from intertie.base.interfaces import NS_PER_MS
from intertie.model.checkpoint_rates import MAX_RATE_SOURCES, CheckpointRates, bounded_rate
from intertie.model.partners import OWN_FEDERATION, federation_of
from intertie.model.units import HOUR_MS
from regional.domain.effects import EffectBuffer
from regional.domain.events import ImportMeasured
from regional.domain.pool.run_store import RunStore
from serverlib.model.agent_session import AgentRunUpdate, CheckpointOffer

_MAX_AGE_NS = 24 * HOUR_MS * NS_PER_MS
_MAX_LINK_AGE_NS = 30 * _MAX_AGE_NS
"""A link that seems slow is rarely used, so it is rarely measured."""
_LINK_SAMPLES = 3
"""How many transfers of one project count for a link."""
_MAX_REPORTERS = 15


def _put_newest[T](entries: dict[str, T], key: str, value: T, limit: int = _MAX_REPORTERS) -> None:
    entries.pop(key, None)
    entries[key] = value
    if len(entries) > limit:
        del entries[next(iter(entries))]


class _RateSamples:
    """The latest rate and its time (boot_ns), by project and reporter."""

    def __init__(self, max_age_ns: int = _MAX_AGE_NS) -> None:
        self._max_age_ns = max_age_ns
        self._by_project: dict[str, dict[str, tuple[int, int]]] = {}

    def add(
        self,
        project: str,
        reporter: str,
        bytes_per_s: int,
        now_ns: int,
        limit: int = _MAX_REPORTERS,
    ) -> None:
        if rate := bounded_rate(bytes_per_s):
            samples = self._by_project.get(project, {})
            _put_newest(samples, reporter, (rate, now_ns), limit)
            _put_newest(self._by_project, project, samples)

    def median(self, now_ns: int) -> int:
        """A tenant can slow its own transfers, so the higher of two rates counts."""
        recent = defaultdict[str, list[int]](list)
        for project, samples in self._by_project.items():
            for rate, at_ns in samples.values():
                if now_ns - at_ns <= self._max_age_ns:
                    recent[project].append(rate)
        return median_high(map(median_high, recent.values())) if recent else 0


class RateTracker:
    """Collects the rates that nodes and imports have measured."""

    def __init__(self, effects: EffectBuffer, runs: RunStore) -> None:
        self._effects = effects
        self._runs = runs
        self._upload = _RateSamples()
        self._restore = _RateSamples()
        self._fetch: dict[str, dict[str, _RateSamples]] = defaultdict(dict)
        """By federation and source region."""

    def on_report(self, node_id: str, report: CheckpointOffer | AgentRunUpdate) -> None:
        """Record the rate in a node's report, before that is applied to its run."""
        run = self._runs.find_on_node(node_id, report.task, report.token)
        if run is None or (run.spec.checkpoint and run.spec.checkpoint.uri):
            return  # A tenant's own server says nothing about the region.
        now_ns = self._effects.now.boot_ns
        if isinstance(report, CheckpointOffer):
            self._upload.add(run.project, node_id, report.upload_bytes_per_s, now_ns)
        elif not run.placement.started_ms:
            self._restore.add(run.project, node_id, report.restore_bytes_per_s, now_ns)

    def on_import(self, event: ImportMeasured) -> None:
        """Record a transfer. A slow source changes only the estimates for data from there."""
        sources = self._fetch[federation_of(event.project)]
        samples = sources.get(event.source, _RateSamples(_MAX_LINK_AGE_NS))
        now_ns = self._effects.now.boot_ns
        samples.add(event.project, str(now_ns), event.bytes_per_s, now_ns, _LINK_SAMPLES)
        _put_newest(sources, event.source, samples, MAX_RATE_SOURCES)

    def current(self, federation: str = OWN_FEDERATION) -> CheckpointRates:
        """Return the recent rates, with those from the other regions of one federation."""
        sources = self._fetch[federation]
        now_ns = self._effects.now.boot_ns
        return CheckpointRates(
            upload=self._upload.median(now_ns),
            restore=self._restore.median(now_ns),
            fetch={source: samples.median(now_ns) for source, samples in sources.items()},
        )
