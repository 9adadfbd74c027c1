"""The default and the longest run time of a region (docs/operate/time-limits.md).

The region enforces them, and the federation reads them from its lending terms. Both use this rule.
"""

from intertie.base.values import Value


class RunLimits(Value, frozen=True, kw_only=True):
    """What a region allows one kind of run. 0 means no limit.

    Attributes:
        default_ms: The time limit of a task without `run.timeout`.
        longest_ms: The longest `run.timeout` that a task may ask for.
    """

    default_ms: int = 0
    longest_ms: int = 0

    def admits(self, timeout_ms: int) -> bool:
        """Return whether a task may run with this `run.timeout`, which is 0 if it has none."""
        return not self.longest_ms or 0 < (timeout_ms or self.default_ms) <= self.longest_ms


NO_RUN_LIMITS = RunLimits()


def run_limits(
    *, default_ms: int, guest_ms: int, home_ms: int, at_home: bool, is_endless: bool
) -> RunLimits:
    """Return the limits of a run.

    Args:
        default_ms: `default_run` of the region's policy.
        guest_ms: Its `longest_run`.
        home_ms: Its `longest_home_run`.
        at_home: Whether the region is the home of the task's project.
        is_endless: Whether the task is a service or a workspace.
    """
    # A policy with only `longest_run`, like those of 0.6.1, asks every guest for a timeout.
    if is_endless and (at_home or default_ms or home_ms):
        return NO_RUN_LIMITS
    longest_ms = home_ms if at_home else guest_ms
    # A guest of unknown length can go elsewhere, so it is not sent here only to be stopped.
    default_ms = default_ms or (longest_ms if at_home else 0)
    return RunLimits(default_ms=min(default_ms, longest_ms or default_ms), longest_ms=longest_ms)
