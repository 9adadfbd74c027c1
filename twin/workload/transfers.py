"""The downloads of a simulated region: how long they take, what it caches, and what it measures.

Transfers do not slow each other down, and the cache has no limit.
"""

from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import urlsplit

from intertie.model.checkpoint_rates import ASSUMED_BANDWIDTH, MIN_MEASURED_BYTES, CheckpointRates
from intertie.model.dependencies import TASK
from intertie.model.inputs import REMOTE, items_of
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.spec import DataItem
from intertie.rules.residency.cache_keys import cache_keys, largest
from intertie.rules.residency.payload import ANY_BUCKET
from intertie.rules.scheduling.snapshot import RegionSnapshot
from twin.workload.conditions import TrueConditions
from twin.workload.tasks import SimulatedTask


class SimulatedDownload(NamedTuple):
    """An input that a region lacks. `cache_key` is empty if it cannot be cached."""

    path: str
    item: DataItem
    source: str
    cache_key: str


class SimulatedTransfers:
    """The links into one region, and its cache of inputs."""

    def __init__(self, region: RegionSnapshot, conditions: TrueConditions) -> None:
        self._region = region
        self._links = conditions.links
        self._cached: dict[str, int] = {}
        self._checkpoint_rates: dict[str, int] = {}

    def rate(self, source: str) -> float:
        """Return the true bytes per second from a source."""
        declared = self._region.bandwidth or ASSUMED_BANDWIDTH
        return self._links.get((source, self._region.name), declared)

    def duration_ms(self, source: str, size: int) -> int:
        """Return how long it takes to fetch `size` bytes."""
        return round(1000 * size / self.rate(source))

    def downloads(self, task: SimulatedTask) -> list[SimulatedDownload]:
        """Return the inputs that a task must fetch. It reads each from the fastest copy."""
        items = [(path, item) for path, item in items_of(task.spec) if item.size]
        keys = cache_keys(task.spec, task.project) if items else {}
        downloads = []
        for path, item in items:
            # A live snapshot has placeholders for URIs, so it does not show which inputs are equal.
            is_identified = item.uri.startswith(REMOTE) and item.uri != ANY_BUCKET
            key = keys.get(path, "") if is_identified else ""
            if self._region.name in item.at or key in self._cached:
                continue
            host = urlsplit(item.uri).netloc
            if item.at:
                downloads.append(SimulatedDownload(path, item, max(item.at, key=self.rate), key))
            elif (host, self._region.name) in self._links:
                downloads.append(SimulatedDownload(path, item, host, key))
        return downloads

    def progress(self, downloads: Sequence[SimulatedDownload], left_ms: int) -> StagingProgress:
        """Return what a node reports when consecutive downloads have `left_ms` to go."""
        for each in reversed(downloads):
            size, rate = each.item.size, round(self.rate(each.source))
            if left_ms <= self.duration_ms(each.source, size):
                done = max(0, size - left_ms * rate // 1000)
                return StagingProgress(ProgressStep.DOWNLOADING, each.path, done, size, rate)
            left_ms -= self.duration_ms(each.source, size)
        return StagingProgress(ProgressStep.RESOLVING)

    def record_download(self, download: SimulatedDownload) -> None:
        """Cache an input that has arrived. The outputs of a task have crossed the link."""
        if download.item.uri.startswith(TASK):
            self.record_transfer(download.source, download.item.size)
        if download.cache_key:
            self._cached[download.cache_key] = download.item.size

    def fetch_rates(self, downloads: Sequence[SimulatedDownload]) -> dict[str, int]:
        """Return the download rates of a run in bytes per second, by the input's spec path."""
        return {
            each.path: round(self.rate(each.source))
            for each in downloads
            if each.item.size >= MIN_MEASURED_BYTES and not each.item.uri.startswith(TASK)
        }

    def record_transfer(self, source: str, size: int) -> None:
        """Measure a transfer from another region that has arrived."""
        if size >= MIN_MEASURED_BYTES:
            self._checkpoint_rates[source] = round(self.rate(source))

    def cached(self) -> dict[str, int]:
        """Return the cached bytes by key, for the region's summary."""
        return largest(self._cached)

    def checkpoint_rates(self) -> CheckpointRates | None:
        """Return the measured rates, for the region's summary."""
        rates = dict(self._checkpoint_rates)
        return CheckpointRates(fetch=rates) if rates else None
