"""Run the simulator: fuzz a range of seeds, or replay one seed."""

import argparse
import sys
from collections.abc import Sequence

from tests.simulator.swarm.fuzz import fuzz, replay, report
from tests.simulator.swarm.generate import plan_of
from tests.simulator.swarm.partners import partner_plan_of

EXIT_VIOLATED = 1


def _print_line(line: str) -> None:
    print(line, flush=True)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line. Return 1 if an invariant was violated, otherwise 0."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulator", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    fuzz_parser = commands.add_parser(
        "fuzz", help="run a range of seeds and report invariant violations"
    )
    fuzz_parser.add_argument("--seeds", type=int, default=100, help="number of seeds")
    fuzz_parser.add_argument("--first-seed", type=int, default=0)
    fuzz_parser.add_argument("--jobs", type=int, default=1, help="processes")
    fuzz_parser.add_argument(
        "--no-shrink", action="store_true", help="do not search for the faults that a failure needs"
    )
    replay_parser = commands.add_parser("replay", help="run a single seed")
    replay_parser.add_argument("seed", type=int)
    replay_parser.add_argument("--trace", action="store_true", help="print the history")
    replay_parser.add_argument(
        "--shrink", action="store_true", help="on failure, find the smallest set of faults"
    )
    for each in (fuzz_parser, replay_parser):
        each.add_argument(
            "--partners", action="store_true", help="simulate two federations that share regions"
        )
    options = parser.parse_args(arguments)
    if options.command == "fuzz":
        seeds = range(options.first_seed, options.first_seed + options.seeds)
        total = fuzz(
            seeds,
            jobs=options.jobs,
            write=_print_line,
            shrink_plan=not options.no_shrink,
            partners=options.partners,
        )
        return EXIT_VIOLATED if total.failed else 0
    plan = partner_plan_of(options.seed) if options.partners else plan_of(options.seed)
    result = replay(plan, _print_line, trace=options.trace)
    if result.violations:
        report(result, _print_line, shrink_plan=options.shrink)
    return EXIT_VIOLATED if result.violations else 0


if __name__ == "__main__":
    sys.exit(main())
