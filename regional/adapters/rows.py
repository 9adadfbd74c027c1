"""Decoders for the stored rows of the region's core, by row kind."""

from collections.abc import Callable, Mapping

from intertie.base.codec import decoder
from intertie.model.lending import Lending, Quantity, Reclaim
from intertie.model.partners import OWN_FEDERATION, Partner
from intertie.model.reservations import NodeReservation
from intertie.model.restore import RestorePause
from regional.domain.core import RegionCore
from regional.domain.forecasts import SeriesHistory
from regional.domain.health.score import HealthRecord
from regional.domain.health.store import Quarantined
from regional.domain.lending.residency import KnownPolicy
from regional.domain.nodes.removal import Removed
from regional.domain.pool.extensions import LeaseExtension
from regional.domain.pool.leases import LeaseDuration
from regional.domain.pool.nodes import NodeRecord
from regional.domain.provisioning.record import ProviderRecord
from regional.domain.rows import (
    AWAITED,
    DONE,
    EXTENDED,
    GRANT,
    HEALTH,
    HIGH_WATER,
    HISTORY,
    LEADER,
    LEASED,
    LENDING,
    METERED,
    PARTNER,
    PAUSE,
    PENDING,
    PILOT,
    POLICY,
    POOL,
    PREPARATION,
    PREPARED,
    PROVIDER,
    QUARANTINED,
    RECLAIM,
    REMOVED,
    RESERVATION,
    RESTORED,
    RUN,
    SINGLETON_KEY,
    UNFENCED,
    USAGE,
)
from regional.domain.runs.restore_status import AwaitedNode, RestoreMarker
from regional.domain.runs.run import RegionRank
from regional.domain.scheduler.tracker import ProjectUsage
from regional.domain.session import Leader
from serverlib.model.federation_session import HighWater
from serverlib.model.pilots import PilotRecord
from serverlib.runtime.commit_loop import CommitLoop

UNCACHED_KINDS = frozenset({DONE, PREPARED, PENDING, GRANT})
"""Row kinds that are written to the store but not cached in memory."""
DECODERS: Mapping[str, Callable[[bytes], object]] = {
    RUN: decoder(RegionRank),
    PREPARATION: decoder(RegionRank),
    UNFENCED: decoder(RegionRank),
    REMOVED: decoder(Removed),
    QUARANTINED: decoder(Quarantined),
    HEALTH: decoder(HealthRecord),
    LENDING: decoder(Lending),
    RECLAIM: decoder(Reclaim),
    RESERVATION: decoder(NodeReservation),
    USAGE: decoder(ProjectUsage),
    HISTORY: decoder(SeriesHistory),
    POOL: decoder(Quantity),
    POLICY: decoder(KnownPolicy),
    PARTNER: decoder(Partner),
    HIGH_WATER: decoder(HighWater),
    LEADER: decoder(Leader),
    RESTORED: decoder(RestoreMarker),
    PAUSE: decoder(RestorePause),
    AWAITED: decoder(AwaitedNode),
    METERED: decoder(NodeRecord),
    PILOT: decoder(PilotRecord),
    PROVIDER: decoder(ProviderRecord),
    LEASED: decoder(LeaseDuration),
    EXTENDED: decoder(LeaseExtension),
}


def restore_pause(commit_loop: CommitLoop) -> RestorePause:
    """Return the committed pause after a restore."""
    pause = commit_loop.runtime.view.get(PAUSE, SINGLETON_KEY)
    return pause if isinstance(pause, RestorePause) else RestorePause()


def high_water(commit_loop: CommitLoop, federation: str = OWN_FEDERATION) -> HighWater | None:
    """Return the latest high-water mark received from a federation, if the core is loaded."""
    core = commit_loop.runtime.core
    return core.sessions.get(federation).high_water if isinstance(core, RegionCore) else None
