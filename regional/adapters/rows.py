"""How the rows of a region's core are read back, by their kind."""

from collections.abc import Callable, Mapping

from intertie.model.federation_session import HighWater
from intertie.model.lending import Lending, Quantity, Reclaim
from intertie.runtime.commit_loop import CommitLoop
from intertie.store.codec import decoder
from regional.domain.core import DONE, GRANT, PENDING, RUN, RegionCore
from regional.domain.failures.doubts import AWAITED, Awaited
from regional.domain.failures.owner import OWNER, Owner
from regional.domain.failures.quarantine import QUARANTINED, Quarantined
from regional.domain.failures.restored import RESTORED, OlderCopy
from regional.domain.lending.lender import LENDING, POOL, RECLAIM
from regional.domain.nodes.fencing import UNFENCED
from regional.domain.nodes.leases import LEASED, Leased
from regional.domain.nodes.pool import METERED, Metered
from regional.domain.nodes.removal import REMOVED, Removed
from regional.domain.residence import POLICY, KnownPolicy
from regional.domain.runs.run import RegionRun
from regional.domain.upward import HIGH_WATER

UNSEEN = frozenset({DONE, PENDING, GRANT})
"""Kinds that are written and not kept in memory."""
DECODERS: Mapping[str, Callable[[bytes], object]] = {
    RUN: decoder(RegionRun),
    UNFENCED: decoder(RegionRun),
    REMOVED: decoder(Removed),
    QUARANTINED: decoder(Quarantined),
    LENDING: decoder(Lending),
    RECLAIM: decoder(Reclaim),
    POOL: decoder(Quantity),
    POLICY: decoder(KnownPolicy),
    HIGH_WATER: decoder(HighWater),
    OWNER: decoder(Owner),
    RESTORED: decoder(OlderCopy),
    AWAITED: decoder(Awaited),
    METERED: decoder(Metered),
    LEASED: decoder(Leased),
}


def high_water(pump: CommitLoop) -> HighWater | None:
    """The newest mark of the federation that is on disk."""
    core = pump.runtime.core
    return core.upward.high_water if isinstance(core, RegionCore) else None
