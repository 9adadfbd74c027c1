"""The progress of a restore, which other components read. See `reconciler` for the procedure."""

from collections.abc import Mapping

from intertie.base.values import Value, field
from regional.domain.restore.replay import LoggedRun
from regional.domain.runs.run import RegionRank


class RestoreMarker(Value, frozen=True, kw_only=True):
    """The row that marks the store as restored from a backup."""

    size: int = -1
    """The number of metering log records in the backup, or -1 if none are known to be missing."""
    is_replayed: bool = False
    """Whether the newer log records have been replayed."""
    unknown_runs: Mapping[str, LoggedRun] = field(default_factory=dict)
    """What the log shows about runs that are not in the backup, by run key."""
    native_keys: frozenset[str] = frozenset()
    """The native runs in the backup. Unlike new ones, they wait, because they may have ended."""


class AwaitedNode(Value, frozen=True, kw_only=True):
    """The row of a node that may still have runs that were lost in the restore."""

    node: str


class RestoreStatus:
    """Only the `restore` package changes this state."""

    def __init__(self) -> None:
        self.marker: RestoreMarker | None = None
        self.awaited_nodes: set[str] = set()

    def load(self, row: RestoreMarker | AwaitedNode) -> None:
        """Load a stored row."""
        if isinstance(row, AwaitedNode):
            self.awaited_nodes.add(row.node)
        else:
            self.marker = row

    @property
    def in_progress(self) -> bool:
        """Whether the log replay or the resync with the federation is still outstanding."""
        return self.marker is not None

    @property
    def is_replayed(self) -> bool:
        """Whether only the resync with the federation is still outstanding."""
        return self.marker is not None and self.marker.is_replayed

    def is_unconfirmed(self, run: RegionRank) -> bool:
        """Return whether a run must be neither started nor abandoned yet."""
        if run.restore.in_doubt:
            return True
        if self.marker is None or run.restore.is_end_logged:
            return False
        return not run.native or run.key in self.marker.native_keys
