"""Try each mutant with its recorded seed. Search for another seed if that does not detect it."""

import argparse
import json
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tests.simulation.mutants.all import MUTANTS
from tests.simulation.mutants.recorded import SEEDS, SEEDS_FILE
from tests.simulation.mutants.rewriting import by_name
from tests.simulation.mutants.search import search


def main() -> int:
    """Run the search. Return 1 if a mutant survives."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.mutants", description=__doc__)
    parser.add_argument("names", nargs="*", help="mutant names (default: all)")
    parser.add_argument("--seeds", type=int, default=500, help="number of seeds to try")
    parser.add_argument("--jobs", type=int, default=1, help="number of processes")
    parser.add_argument("--write", action="store_true", help=f"update {SEEDS_FILE.name}")
    options = parser.parse_args()
    mutants = [by_name(MUTANTS, name) for name in options.names] or list(MUTANTS)
    find_seed = partial(search, seeds=range(options.seeds), write=partial(print, flush=True))
    detected: dict[str, int] = {}
    with ProcessPoolExecutor(options.jobs) as pool:
        for mutant, seed in zip(mutants, pool.map(find_seed, mutants), strict=True):
            if seed is not None:
                detected[mutant.name] = seed
    if options.write:
        not_searched = {mutant.name for mutant in MUTANTS if mutant not in mutants}
        seeds = {name: seed for name, seed in SEEDS.items() if name in not_searched} | detected
        SEEDS_FILE.write_text(json.dumps(seeds, indent=2, sort_keys=True) + "\n", encoding="utf-8")
    return 0 if len(detected) == len(mutants) else 1


if __name__ == "__main__":
    sys.exit(main())
