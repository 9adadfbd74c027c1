"""`python -m intertie.twin`: fuzz many seeds, replay one, or look for what a mutant violates."""

import argparse
import sys
from collections.abc import Sequence

from intertie.twin.swarm.draw import draw
from intertie.twin.swarm.fuzz import fuzz, replay, report

EXIT_VIOLATED = 1


def _say(line: str) -> None:
    print(line, flush=True)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command; 1 = something was violated (or a mutant lived)."""
    parser = argparse.ArgumentParser(prog="python -m intertie.twin", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    fuzzing = commands.add_parser("fuzz", help="run seeds and report what they violate")
    fuzzing.add_argument("--seeds", type=int, default=100, help="how many")
    fuzzing.add_argument("--first-seed", type=int, default=0)
    fuzzing.add_argument("--jobs", type=int, default=1, help="processes")
    again = commands.add_parser("replay", help="run one seed again")
    again.add_argument("seed", type=int)
    again.add_argument("--trace", action="store_true", help="show its history")
    again.add_argument("--shrink", action="store_true", help="show what it takes to fail")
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
