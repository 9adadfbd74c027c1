"""`python -m tests.simulation.mutants`: search for a seed that detects each mutant."""

import argparse
import sys

from tests.simulation.mutants.all import MUTANTS
from tests.simulation.mutants.hunting import hunt
from tests.simulation.mutants.rewriting import by_name


def main() -> int:
    """Run the search. Return 1 if a mutant survives."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.mutants", description=__doc__)
    parser.add_argument("names", nargs="*", help="mutant names (default: all)")
    parser.add_argument("--seeds", type=int, default=500, help="number of seeds to try")
    options = parser.parse_args()
    mutants = [by_name(MUTANTS, name) for name in options.names] or MUTANTS
    return 0 if hunt(mutants, range(options.seeds), print) else 1


if __name__ == "__main__":
    sys.exit(main())
