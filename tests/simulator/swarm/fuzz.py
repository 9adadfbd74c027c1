"""Runs many seeds in parallel and reports invariant violations."""

import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from functools import partial

from tests.simulator.checkers.transitions import Transition, format_coverage
from tests.simulator.swarm.features import FEATURES
from tests.simulator.swarm.generate import plan_of
from tests.simulator.swarm.partners import partner_plan_of, seed_of
from tests.simulator.swarm.plan import Plan
from tests.simulator.swarm.run import Result, simulate
from tests.simulator.swarm.shrink import shrink
from tests.simulator.swarm.trace import format_entry

Writer = Callable[[str], None]


@dataclass(slots=True)
class Totals:
    """Aggregated results of all seeds."""

    seeds: int = 0
    events: int = 0
    tasks: int = 0
    failed: list[int] = field(default_factory=list)
    faults: Counter[str] = field(default_factory=Counter)
    features: Counter[str] = field(default_factory=Counter)
    """The number of seeds that reached each feature."""
    transitions: Counter[Transition] = field(default_factory=Counter)

    def add(self, result: Result) -> None:
        """Add the result of one seed."""
        self.seeds += 1
        self.events += result.events
        self.tasks += result.tasks
        self.faults.update(result.faults)
        self.features.update(name for name, count in result.occurrences.items() if count)
        self.transitions.update(result.transitions)
        if result.violations:
            self.failed.append(_seed(result.plan))


def run_seed(seed: int, *, partners: bool = False) -> Result:
    """Generate and simulate the plan of one seed, with two federations if `partners` is set."""
    return simulate(partner_plan_of(seed) if partners else plan_of(seed))


def _seed(plan: Plan) -> int:
    return plan.seed if plan.partner is None else seed_of(plan)


def _replay_command(seed: int, *, partners: bool) -> str:
    return f"python -m tests.simulator replay {seed}{' --partners' if partners else ''} --trace"


def fuzz(
    seeds: Iterable[int],
    *,
    jobs: int,
    write: Writer,
    shrink_plan: bool = True,
    partners: bool = False,
) -> Totals:
    """Run the seeds in `jobs` processes. Write a report for each failure, then a summary."""
    total, started = Totals(), time.perf_counter()
    for result in _results(partial(run_seed, partners=partners), seeds, jobs):
        total.add(result)
        if result.violations:
            report(result, write, shrink_plan=shrink_plan)
    elapsed_s = time.perf_counter() - started
    write(
        f"{total.seeds} seeds, {total.tasks} tasks, {total.events} events, {elapsed_s:.1f} s, "
        f"{len(total.failed)} failed"
    )
    counts = ", ".join(f"{kind} {count}" for kind, count in sorted(total.faults.items()))
    write(f"faults: {sum(total.faults.values())}: {counts}")
    write("seeds that reached each feature:")
    for name in sorted({*FEATURES, *total.features}):
        write(f"{total.features[name]:>7}  {name}")
    write(format_coverage(total.transitions))
    for seed in total.failed:
        write(f"seed {seed} failed; reproduce: {_replay_command(seed, partners=partners)}")
    return total


def _results(run: Callable[[int], Result], seeds: Iterable[int], jobs: int) -> Iterator[Result]:
    if jobs == 1:
        yield from map(run, seeds)
        return
    with ProcessPoolExecutor(jobs) as pool:
        yield from pool.map(run, seeds, chunksize=4)


def report(result: Result, write: Writer, *, shrink_plan: bool = True) -> None:
    """Write the first violation, the history before it and, optionally, a minimal set of faults."""
    seed, first = _seed(result.plan), result.violations[0]
    write(f"seed {seed} fails at commit {git_commit()}: {first}")
    write(f"  reproduce: {_replay_command(seed, partners=result.plan.partner is not None)}")
    for entry in result.tail:
        if line := format_entry(entry):
            write("  " + line[:240])
    if shrink_plan:
        plan = shrink(result.plan, first.invariant)
        write(f"  the failure needs {len(plan.faults)} of {len(result.plan.faults)} faults:")
        for fault in plan.faults:
            write(f"    {fault}")
        for fault in plan.partner.faults if plan.partner else ():
            write(f"    and in the second lab: {fault}")


def replay(plan: Plan, write: Writer, *, trace: bool) -> Result:
    """Run one plan. If `trace` is set, write its history."""

    def show(entry: object) -> None:
        if line := format_entry(entry):  # type: ignore[arg-type] # histories hold entries only
            write(line)

    return simulate(plan, watch=show if trace else None)


def git_commit() -> str:
    """Return the current git commit, or "unknown"."""
    try:
        process = subprocess.run(
            ("git", "rev-parse", "--short", "HEAD"),
            capture_output=True,
            text=True,
            check=False,
        )
    except OSError:
        return "unknown"
    return process.stdout.strip() or "unknown"
