"""Run the simulator: fuzz a range of seeds, or replay one seed."""

import argparse
import sys
from collections.abc import Sequence

from intertie.twin.swarm.fuzz import fuzz, replay, report
from intertie.twin.swarm.generate import draw

EXIT_VIOLATED = 1


def _say(line: str) -> None:
    print(line, flush=True)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line. Return 1 if an invariant was violated, otherwise 0."""
    parser = argparse.ArgumentParser(prog="python -m intertie.twin", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    fuzzing = commands.add_parser(
        "fuzz", help="run a range of seeds and report invariant violations"
    )
    fuzzing.add_argument("--seeds", type=int, default=100, help="number of seeds")
    fuzzing.add_argument("--first-seed", type=int, default=0)
    fuzzing.add_argument("--jobs", type=int, default=1, help="processes")
    again = commands.add_parser("replay", help="run a single seed")
    again.add_argument("seed", type=int)
    again.add_argument("--trace", action="store_true", help="print the history")
    again.add_argument(
        "--shrink", action="store_true", help="on failure, find the smallest set of faults"
    )
    chosen = parser.parse_args(arguments)
    if chosen.command == "fuzz":
        seeds = range(chosen.first_seed, chosen.first_seed + chosen.seeds)
        return EXIT_VIOLATED if fuzz(seeds, jobs=chosen.jobs, say=_say).failed else 0
    result = replay(draw(chosen.seed), _say, trace=chosen.trace)
    if result.violations:
        report(result, _say, shrunk=chosen.shrink)
    return EXIT_VIOLATED if result.violations else 0


if __name__ == "__main__":
    sys.exit(main())
