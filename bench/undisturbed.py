"""Check that a task that succeeds has the result of an undisturbed run. Needs root.

Real programs run twice with default settings: once undisturbed, and once with two evictions, a lost
node and a nearly full store. The seed selects the order of these, and the step in which each
program meets them. The results are downloaded at the end, and again after later tasks have filled
the store. Standard error has a line for each program.

wrong_successes: programs that have succeeded with another result, or whose result is gone.
needless_stops: correct programs that were refused, are held, have failed or do not end.
interruptions: the runs that a fault has ended.

The exit code is 1 unless the first two are 0.
"""

import argparse
import asyncio
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from bench.harness import CLUSTER, Figure, Report, require
from bench.previous_release import installed_commit, require_commit
from bench.undisturbed_programs import WORKLOADS, Workload
from bench.undisturbed_results import download, result_error
from bench.undisturbed_site import FaultySite, faulty_site
from bench.undisturbed_trials import FaultPlan, Trial, run_trials
from tests.differential.same_result.results import FileRows

RELEASES = {"0.7.0": "6cf731121f8e30817868a3a91be8d3f9610711aa"}
_OWN_FILES = (
    *("bench/undisturbed*.py", "bench/previous_release.py"),
    "tests/data/checkpoints/same_result/*.py",
)


@dataclass(frozen=True)
class Observation:
    """How a trial has ended, and its downloads by when they were made. Only a success has any."""

    trial: Trial
    results: dict[str, FileRows]


async def observe(workloads: Sequence[Workload], plan: FaultPlan) -> list[Observation]:
    """Run the workloads in a new federation, whose store does not have their content yet."""
    async with faulty_site() as site:
        trials = await run_trials(site, workloads, plan)
        observations = [Observation(trial, {}) for trial in trials]
        if not plan.faults:
            await _download(site, observations, "without faults")
            return observations
        await _download(site, observations, "after faults")
        await site.free_store()
        await site.fill_store()
        await _download(site, observations, "after later tasks")
        return observations


async def _download(site: FaultySite, observations: Sequence[Observation], moment: str) -> None:
    print(f"downloading the results {moment}", file=sys.stderr)
    for each in observations:
        trial = each.trial
        if trial.stop_reason:
            continue
        with tempfile.TemporaryDirectory(prefix="intertie-bench-") as directory:
            each.results[moment] = await asyncio.to_thread(
                download, site.cluster, trial.workload, trial.tasks[-1].id, Path(directory)
            )


def wrong_result(calm: Observation, disturbed: Observation) -> str:
    """Return the first wrong result of a workload, or ""."""
    reference = next(iter(calm.results.values()), None)
    for moment, result in (calm.results | disturbed.results).items():
        expected = result if reference is None else reference
        if problem := result_error(calm.trial.workload, result, expected):
            return f"{moment}, {problem}"
    return ""


async def measure(out: Report, workloads: Sequence[Workload], seed: int) -> bool:
    """Report the figures. Return whether each program has ended as it should."""
    undisturbed = await observe(workloads, FaultPlan())
    with_faults = await observe(workloads, FaultPlan.from_seed(seed))
    wrong_successes = 0
    needless_stops = 0
    for workload, calm, disturbed in zip(workloads, undisturbed, with_faults, strict=True):
        verdicts = []
        if problem := wrong_result(calm, disturbed):
            wrong_successes += 1
            verdicts.append(f"WRONG SUCCESS: {problem}")
        if reason := calm.trial.stop_reason or disturbed.trial.stop_reason:
            # Even a program with a bug in its resuming must run when nothing disturbs it.
            is_needless = workload.is_correct or bool(calm.trial.stop_reason)
            needless_stops += is_needless
            verdicts.append(f"{'NEEDLESS STOP' if is_needless else 'rightly stopped'}: {reason}")
        verdict = "; ".join(verdicts) or "same result"
        count = disturbed.trial.interruptions
        print(f"{workload.name}, {count} interruptions: {verdict}", file=sys.stderr)
    interruptions = sum(each.trial.interruptions for each in with_faults)
    out.add(Figure("programs", len(workloads), "programs"))
    out.add(Figure("interruptions", interruptions, "runs"))
    out.add(Figure("wrong_successes", wrong_successes, "programs", "at most 0"))
    out.add(Figure("needless_stops", needless_stops, "programs", "at most 0"))
    return not (wrong_successes or needless_stops)


def main() -> None:
    """Measure the working tree or a release."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    names = [each.name for each in WORKLOADS]
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--only", choices=names, default=names, nargs="+", help="run only these programs"
    )
    parser.add_argument("--release", choices=RELEASES, help="run this instead of the working tree")
    options = parser.parse_args()
    require("root", "gcc", *CLUSTER, "sshfs", "torch", "transformers")
    if options.release:
        commit = RELEASES[options.release]
        require_commit(commit, options.release, "the working tree")
        arguments = [f"--output={options.output}", f"--seed={options.seed}", "--only"]
        with installed_commit(commit, _OWN_FILES) as (tree, python):
            command = [str(python), "-m", "bench.undisturbed", *arguments, *options.only]
            sys.exit(subprocess.run(command, cwd=tree, check=False).returncode)
    workloads = [each for each in WORKLOADS if each.name in options.only]
    out = Report("undisturbed", options.output == "json", digits=0)
    sys.exit(0 if asyncio.run(measure(out, workloads, options.seed)) else 1)


if __name__ == "__main__":
    main()
