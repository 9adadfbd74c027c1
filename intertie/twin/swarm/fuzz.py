"""Runs many seeds in parallel and reports invariant violations."""

import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field

from intertie.twin.checkers.transitions import Row, told
from intertie.twin.swarm.generate import draw
from intertie.twin.swarm.plan import Plan
from intertie.twin.swarm.run import Result, simulate
from intertie.twin.swarm.shrink import shrink
from intertie.twin.swarm.trace import line_of

Say = Callable[[str], None]


@dataclass(slots=True)
class Total:
    """Aggregated results of all seeds."""

    seeds: int = 0
    events: int = 0
    tasks: int = 0
    failed: list[int] = field(default_factory=list)
    faults: Counter[str] = field(default_factory=Counter)
    taken: Counter[Row] = field(default_factory=Counter)

    def add(self, result: Result) -> None:
        """Add the result of one seed."""
        self.seeds += 1
        self.events += result.events
        self.tasks += result.tasks
        self.faults.update(result.faults)
        self.taken.update(result.taken)
        if result.violations:
            self.failed.append(result.plan.seed)


def run_seed(seed: int) -> Result:
    """Generate and simulate the plan of one seed."""
    return simulate(draw(seed))


def fuzz(seeds: Iterable[int], *, jobs: int, say: Say) -> Total:
    """Run the seeds in `jobs` processes. Write a report for each failure, then a summary."""
    total, began = Total(), time.perf_counter()
    for result in _results(seeds, jobs):
        total.add(result)
        if result.violations:
            report(result, say)
    took_s = time.perf_counter() - began
    say(
        f"{total.seeds} seeds, {total.tasks} tasks, {total.events} events, {took_s:.1f} s, "
        f"{len(total.failed)} failed"
    )
    counts = ", ".join(f"{kind} {count}" for kind, count in sorted(total.faults.items()))
    say(f"faults: {sum(total.faults.values())}: {counts}")
    say(told(total.taken))
    for seed in total.failed:
        say(f"seed {seed} failed; reproduce: python -m intertie.twin replay {seed} --trace")
    return total


def _results(seeds: Iterable[int], jobs: int) -> Iterator[Result]:
    if jobs == 1:
        yield from map(run_seed, seeds)
        return
    with ProcessPoolExecutor(jobs) as pool:
        yield from pool.map(run_seed, seeds, chunksize=4)


def report(result: Result, say: Say, *, shrunk: bool = True) -> None:
    """Write the first violation, the history before it and, optionally, a minimal set of faults."""
    seed, first = result.plan.seed, result.violations[0]
    say(f"seed {seed} fails at commit {commit()}: {first}")
    say(f"  reproduce: python -m intertie.twin replay {seed} --trace")
    for entry in result.tail:
        if line := line_of(entry):
            say("  " + line[:240])
    if shrunk:
        plan = shrink(result.plan, first.invariant)
        say(f"  the failure needs {len(plan.faults)} of {len(result.plan.faults)} faults:")
        for fault in plan.faults:
            say(f"    {fault}")


def replay(plan: Plan, say: Say, *, trace: bool) -> Result:
    """Run one plan. If `trace` is set, write its history."""

    def show(entry: object) -> None:
        if line := line_of(entry):  # type: ignore[arg-type] # histories hold entries only
            say(line)

    return simulate(plan, watch=show if trace else None)


def commit() -> str:
    """Return the current git commit, or "unknown"."""
    try:
        done = subprocess.run(
            ("git", "rev-parse", "--short", "HEAD"),
            capture_output=True,
            text=True,
            check=False,
        )
    except OSError:
        return "unknown"
    return done.stdout.strip() or "unknown"
