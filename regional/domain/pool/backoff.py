"""Keep a project's runs off a node that keeps failing them (docs/operate/node-health.md).

Such a node is always free, so it would otherwise take and fail the whole queue. A tenant may be
able to provoke the failures, so they count only for its own project. Nothing here is stored.
"""

from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS, Now
from intertie.model.units import HOUR_MS
from regional.domain.runs.lifecycle import placement_age_ms
from regional.domain.runs.run import RegionRank

_DELAY_MINUTES = (0, 1, 2, 4, 8, 16)
"""The backoff after each failure in a row. The last value repeats."""


@dataclass(slots=True)
class _Streak:
    failures: int
    last_ns: int
    delay_ms: int


class NodeBackoffs:
    """The failures in a row of each project on each node."""

    def __init__(self) -> None:
        self._streaks: dict[str, dict[str, _Streak]] = {}

    def record(self, run: RegionRank, now: Now, *, has_failed: bool) -> None:
        """Count the end of a placement. Runs that fail together, as in a reboot, count once."""
        streaks = self._streaks.setdefault(run.project, {})
        before = streaks.get(run.node)
        if not has_failed:
            streaks.pop(run.node, None)
        elif not before or placement_age_ms(run, now) * NS_PER_MS <= now.boot_ns - before.last_ns:
            failures = min(before.failures + 1, len(_DELAY_MINUTES)) if before else 1
            delay_ms = 60_000 * _DELAY_MINUTES[failures - 1]
            streaks[run.node] = _Streak(failures, now.boot_ns, delay_ms)

    def nodes(self, project: str) -> list[str]:
        """Return the nodes that a project's runs should not use now."""
        return [node for node, each in self._streaks.get(project, {}).items() if each.delay_ms]

    def projects(self, node: str) -> list[str]:
        """Return the projects whose runs should not use a node now."""
        streaks = self._streaks.items()
        return [name for name, by_node in streaks if node in by_node and by_node[node].delay_ms]

    def expire(self, now: Now) -> bool:
        """End the backoffs that are over, and return whether there were any."""
        has_ended = False
        for streaks in self._streaks.values():
            for node, streak in list(streaks.items()):
                age_ms = (now.boot_ns - streak.last_ns) // NS_PER_MS
                if 0 < streak.delay_ms <= age_ms:
                    streak.delay_ms = 0
                    has_ended = True
                if age_ms >= HOUR_MS:
                    del streaks[node]
        return has_ended
