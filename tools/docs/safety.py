"""Regenerate the tables of checkers and mutants in docs/internals/guarantees.md.

Only the text between `<!-- begin NAME -->` and `<!-- end NAME -->` is generated. The rest of the
page is written by hand.
"""

from collections.abc import Callable, Iterator, Mapping

from tests.simulation.mutants.all import MUTANTS
from tests.simulation.mutants.recorded import DETECTIONS, SEEDS
from tests.simulator.checkers.all import all_checkers
from tools.docs.parts import with_parts
from tools.environment import ROOT

PAGE = ROOT / "docs" / "internals" / "guarantees.md"


def main() -> None:
    """Print the page."""
    print(with_parts(PAGE, PARTS), end="")


def checkers() -> Iterator[str]:
    """Yield the table of checkers, their invariants and the mutants that they detect."""
    yield "| invariants | checker | mutants that it detects |"
    yield "|---|---|---|"
    for checker in all_checkers("federation", 1):
        path = type(checker).__module__.replace(".", "/") + ".py"
        mutants = sorted(
            name for name, known in DETECTIONS.items() if known.invariant in checker.invariants
        )
        text = ", ".join(f"`{name}`" for name in mutants) or "none recorded yet"
        yield f"| {', '.join(checker.invariants)} | `{path}` | {text} |"


def mutants() -> Iterator[str]:
    """Yield the table of mutants, with the scenario or seed that detects each one."""
    yield "| mutant | removed safety check | where | detected by | found by seed |"
    yield "|---|---|---|---|---|"
    for mutant in MUTANTS:
        where = ", ".join(sorted({f"`{cut.where.rpartition(':')[0]}`" for cut in mutant.cuts}))
        known = DETECTIONS.get(mutant.name)
        detected = (
            f"{known.invariant}, {known.scenario or 'seed'}"
            if known is not None
            else "by search only"
        )
        seed = SEEDS.get(mutant.name, "none yet")
        yield f"| `{mutant.name}` | {mutant.safety_check} | {where} | {detected} | {seed} |"


PARTS: Mapping[str, Callable[[], Iterator[str]]] = {"checkers": checkers, "mutants": mutants}


if __name__ == "__main__":
    main()
