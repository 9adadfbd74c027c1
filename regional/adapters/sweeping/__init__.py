"""What a region forgets after its time: request ids, ended runs, blobs that no run needs."""

from intertie.blobs.collector import BlobCollector
from intertie.blobs.store import BlobStore
from intertie.ports import Clock
from intertie.runtime.commit_loop import CommitLoop
from intertie.store.request_ids import Retention
from intertie.store.sweeper import Sweeper
from regional.adapters.sweeping.blobs import BlobNeeds
from regional.adapters.sweeping.runs import RunRetention
from regional.config import Config
from regional.domain.core import REQUESTS


def sweepers(
    config: Config, pump: CommitLoop, blobs: BlobStore, clock: Clock
) -> tuple[Sweeper, ...]:
    """All sweeps of a region, not started."""
    collector = BlobCollector(
        blobs,
        clock,
        upload_ms=config.blob.give_up_after,
        keep_ms=config.blob.keep,
        let_go=BlobNeeds(pump.store, blobs).let_go,
    )
    return (
        Sweeper("request ids", Retention(pump.store, clock, REQUESTS).sweep),
        Sweeper("ended runs", RunRetention(pump, clock, config.retention.runs).sweep),
        Sweeper("blobs", collector.sweep, config.blob.collect_every / 1000),
    )
