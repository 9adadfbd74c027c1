"""Pause runs while the agent copies their files, and make sure that they continue."""

from typing import Final

from edge_agent.supervisor.domain.events import PlacementKey
from edge_agent.supervisor.machine.cgroup import FreezerState, RunCgroup

MAX_FREEZE_NS: Final = 600_000_000_000


class FrozenRuns:
    """The frozen runs of one supervisor. Times are nanoseconds of the boot clock."""

    def __init__(self) -> None:
        self._frozen: dict[PlacementKey, tuple[RunCgroup, int]] = {}
        """The cgroup of each run, and when it is thawed at the latest."""

    def freeze(
        self, key: PlacementKey, group: RunCgroup, now: int, max_ns: int
    ) -> FreezerState | None:
        """Start to freeze a run, as `RunCgroup.freeze` does. A repetition extends nothing."""
        self._frozen.setdefault(key, (group, now + min(max_ns, MAX_FREEZE_NS)))
        return group.freeze()

    def thaw(self, key: PlacementKey) -> None:
        """Let a run continue, if it is frozen."""
        if key in self._frozen:
            group, _ = self._frozen.pop(key)
            group.thaw()

    def thaw_all(self) -> None:
        """Let all runs continue."""
        for key in list(self._frozen):
            self.thaw(key)

    def expire(self, now: int) -> None:
        """Thaw the runs that have been frozen for too long."""
        for key, (_, thaw_at) in list(self._frozen.items()):
            if thaw_at <= now:
                self.thaw(key)

    def next_due(self) -> int | None:
        """Return when the next freeze expires."""
        return min((thaw_at for _, thaw_at in self._frozen.values()), default=None)
