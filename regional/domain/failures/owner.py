"""Who owned the federation's shards last: the words of an earlier owner count for nothing.

The store fences an owner that was replaced. This is what holds where the store cannot: an old
database, or a copied one, that still takes the commits of whoever wakes beside it. Each owner takes
the shards under a higher epoch, and says it with its hello; a new generation is beyond all epochs
of the one before. Must not judge links that do not say.
"""

from typing import TYPE_CHECKING

from intertie.runtime.effects import Write
from intertie.values import Value
from regional.domain.events import Alarm, CloseFederationSession, FederationConnected

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

LEADER = "owner"
"""Kind of the row of the newest owner."""


class Leader(Value, frozen=True, kw_only=True):
    """An owner of the shards, by the epoch under which it took them; `replica` for people."""

    generation: int
    shard_epoch: int
    replica: str

    def is_after(self, other: "Leader") -> bool:
        """Whether it took the shards later."""
        return (self.generation, self.shard_epoch) > (other.generation, other.shard_epoch)


class KnownOwner:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core
        self.newest: Leader | None = None

    def admits(self, up: FederationConnected) -> bool:
        """Whether a link's messages count; if not, it is ended. A newer owner is remembered."""
        if not up.shard_epoch:
            return True
        core, newest = self._core, self.newest
        said = Leader(generation=up.generation, shard_epoch=up.shard_epoch, replica=up.replica)
        if newest is not None and newest.is_after(said):
            why = f"{_named(said)} was followed by {_named(newest)}, which this region has heard"
            core.emit(Alarm(kind="owner_replaced", message=why))
            core.emit(CloseFederationSession(session_id=up.session_id, reason=why))
            return False
        if newest is None or said.is_after(newest):
            self.newest = said
            core.emit(Write(0, LEADER, "only", said))
        return True


def _named(owner: Leader) -> str:
    return f"{owner.replica} (epoch {owner.generation}/{owner.shard_epoch})"
