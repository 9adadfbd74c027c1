"""When a learned policy may become active, and when it has to fall back.

See docs/operate/learned-policies.md.
"""

import math
from dataclasses import dataclass

from intertie.base.values import Value, changed
from intertie.rules.scheduling.rehearsal import RehearsalReport

MIN_TASKS = 100
_MEMORY_MS = 24 * 3_600_000
_WORSE_FACTOR, _WORSE_WAIT_S, _WORSE_MISS_SHARE = 2.0, 60.0, 0.02


def review_promotion(report: RehearsalReport) -> RehearsalReport:
    """Return a report whose `harms` also say why the policy does not beat the baseline."""
    wait, misses = report.metric("wait_mean"), report.metric("deadline_misses")
    harms = list(report.harms)
    if wait is None or misses is None or report.tasks < MIN_TASKS:
        harms.append(f"It needs {MIN_TASKS} tasks after its training data, and has {report.tasks}.")
    else:
        extra = wait.after - wait.before
        if extra + wait.margin >= 0:
            harms.append(f"Its waits are not clearly lower: {extra:+.1f} ± {wait.margin:.1f} s.")
        if misses.after > misses.before:
            harms.append(f"It misses {misses.after - misses.before:.1f} more deadlines.")
    verdict = " ".join(["NOT A WIN.", *harms]) if harms else "The policy wins."
    return changed(report, harms=tuple(harms), summary=verdict)


class Baseline(Value, frozen=True, kw_only=True):
    """What the configured order achieved in the rehearsal of a promotion."""

    tasks: int
    wait_s: float
    misses: float


def baseline_of(report: RehearsalReport) -> Baseline:
    """Return the baseline of a report that shows a win."""
    wait, misses = report.metric("wait_mean"), report.metric("deadline_misses")
    assert wait is not None, "a win has a mean wait"
    return Baseline(tasks=report.tasks, wait_s=wait.before, misses=misses.before if misses else 0)


@dataclass
class Outcomes:
    """The starts and the deadline misses of about the last day."""

    starts: float = 0.0
    waited_s: float = 0.0
    misses: float = 0.0

    def add_start(self, waited_ms: int) -> None:
        """Count a task that starts after this wait."""
        self.starts += 1
        self.waited_s += max(0, waited_ms) / 1000

    def decay(self, elapsed_ms: float) -> None:
        """Reduce the weight of what has been counted."""
        kept = math.exp(-elapsed_ms / _MEMORY_MS)
        self.starts, self.waited_s = self.starts * kept, self.waited_s * kept
        self.misses *= kept

    def regression(self, baseline: Baseline) -> str:
        """Describe how these outcomes are clearly worse than a baseline, or return ""."""
        tasks = max(self.starts, baseline.tasks)  # A few unlucky first tasks prove nothing.
        if self.waited_s / tasks > _WORSE_FACTOR * baseline.wait_s + _WORSE_WAIT_S:
            mean_s = self.waited_s / self.starts
            return f"the mean wait is {mean_s:.0f} s, against {baseline.wait_s:.0f} s in rehearsal"
        share, expected = self.misses / tasks, baseline.misses / baseline.tasks
        if share > _WORSE_FACTOR * expected + _WORSE_MISS_SHARE:
            return f"{share:.1%} of the tasks miss a deadline, against {expected:.1%} in rehearsal"
        return ""
