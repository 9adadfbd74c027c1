"""The progress of a restore, which other components read. See `reconciler` for the procedure."""

from collections.abc import Mapping

from intertie.base.values import Value, field
from intertie.errors import Reason
from intertie.model.restore import CONFIRM_COMMAND, RestorePause
from regional.domain.runs.replay import LoggedRun
from regional.domain.runs.run import RegionRank
from serverlib.model.copies import CopyRequest, CopyStatus, ReleaseCopy

PAUSED = f"it was restored from a backup, and is paused until its operator runs `{CONFIRM_COMMAND}`"


def brings_data(request: CopyRequest | ReleaseCopy) -> bool:
    """Return whether a request would make a copy in this region."""
    return isinstance(request, CopyRequest) and not (request.proof_only or request.check_only)


def paused_status(request: CopyRequest | ReleaseCopy) -> CopyStatus:
    """Return the answer of a paused region, after which the federation repeats the request."""
    return CopyStatus(id=request.id, done=True, error=Reason.REGION_UNREACHABLE, message=PAUSED)


class RestoreMarker(Value, frozen=True, kw_only=True):
    """The row that marks one federation's runs as restored from a backup."""

    size: int = -1
    """The number of metering log records in the backup, or -1 if none are known to be missing."""
    is_replayed: bool = False
    """Whether the newer log records have been replayed."""
    unknown_runs: Mapping[str, LoggedRun] = field(default_factory=dict)
    """What the log shows about runs that are not in the backup, by run key."""
    native_keys: frozenset[str] = frozenset()
    """The native runs in the backup. Unlike new ones, they wait, because they may have ended."""
    detected_ms: int = 0
    """When the region noticed the restore, in UTC."""
    is_overdue: bool = False
    """Whether the region has begun to stop the partner's placements that the backup lacks."""


class AwaitedNode(Value, frozen=True, kw_only=True):
    """The row of a node that may still have runs that were lost in the restore."""

    node: str


class RestoreStatus:
    """Only the `restore` package changes this state."""

    def __init__(self) -> None:
        self.markers: dict[str, RestoreMarker] = {}
        """By federation, for those whose log replay or resync is still outstanding."""
        self.awaited_nodes: set[str] = set()
        self.pause = RestorePause()

    def is_restoring(self, federation: str) -> bool:
        """Return whether the region may still lack runs of a federation."""
        return federation in self.markers

    def is_replayed(self, federation: str) -> bool:
        """Return whether only the resync with a federation is still outstanding."""
        return federation in self.markers and self.markers[federation].is_replayed

    def is_overdue(self, federation: str) -> bool:
        """Return whether a federation is a partner for whose resync the nodes no longer wait."""
        return federation in self.markers and self.markers[federation].is_overdue

    @property
    def is_waiting(self) -> bool:
        """Whether any federation that is not overdue has yet to resync."""
        return not all(marker.is_overdue for marker in self.markers.values())

    def is_unconfirmed(self, run: RegionRank) -> bool:
        """Return whether a run must be neither started nor abandoned yet."""
        if run.restore.in_doubt:
            return True
        if not self.markers or run.restore.is_end_logged:
            return False
        marker = self.markers.get(run.federation)
        return marker is not None and (not run.native or run.key in marker.native_keys)
