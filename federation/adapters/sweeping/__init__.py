"""What a replica forgets after its time: request ids, final tasks, blobs that no task needs."""

from federation.adapters.sweeping.tasks import TaskRetention
from federation.config import Config
from federation.domain.core import REQUESTS
from intertie.blobs.collector import BlobCollector, LetGo
from intertie.blobs.store import BlobStore
from intertie.ports import Clock
from intertie.runtime.commit_loop import CommitLoop
from intertie.store.request_ids import Retention
from intertie.store.sweeper import Sweeper


def sweepers(
    config: Config, pump: CommitLoop, blobs: BlobStore, let_go: LetGo, clock: Clock
) -> tuple[Sweeper, ...]:
    """All sweeps of a replica, not started. `let_go` says which blobs nobody needs."""
    collector = BlobCollector(
        blobs,
        clock,
        upload_ms=config.blob.give_up_after,
        keep_ms=config.blob.keep,
        let_go=let_go,
    )
    return (
        Sweeper("request ids", Retention(pump.store, clock, REQUESTS).sweep),
        Sweeper("blobs", collector.sweep, config.blob.collect_every / 1000),
        Sweeper("final tasks", TaskRetention(pump, clock, config.retention.tasks).sweep),
    )
