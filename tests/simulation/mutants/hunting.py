"""Looks for a seed under which the absence of a guard is noticed."""

import sys
from collections.abc import Callable, Iterable, Sequence
from types import CodeType, FrameType

from intertie.twin.checkers.base import Violation
from intertie.twin.swarm.generate import draw
from intertie.twin.swarm.run import simulate
from tests.simulation.mutants.rewriting import Mutant, function_of, mutated


def noticed(mutant: Mutant, seed: int) -> Violation | None:
    """What is violated without the guard under a seed, if it is what its absence should."""
    with mutated(mutant):
        found = simulate(draw(seed)).violations
    return next((v for v in found if v.invariant in mutant.trips), None)


def hunt(mutants: Sequence[Mutant], seeds: Iterable[int], say: Callable[[str], None]) -> bool:
    """Tell the first seed that notices each mutant; whether all were noticed."""
    alive, tried = list(mutants), 0
    for seed in seeds:
        if not alive:
            break
        tried += 1
        run = _code_run(seed)
        for mutant in [m for m in alive if _code_of(m) & run]:
            violation = noticed(mutant, seed)
            if violation is not None:
                alive.remove(mutant)
                say(f"{mutant.name}: seed {seed}, {str(violation).splitlines()[0][:160]}")
    for mutant in alive:
        say(f"{mutant.name}: lives on after {tried} seeds")
    return not alive


def _code_of(mutant: Mutant) -> set[CodeType]:
    return {function_of(cut.where).__code__ for cut in mutant.cuts}


def _code_run(seed: int) -> set[CodeType]:
    """What a seed runs at all: a guard that is not among it is not missed under that seed."""
    run: set[CodeType] = set()

    def saw(frame: FrameType, event: str, _: object) -> None:
        if event == "call":
            run.add(frame.f_code)

    sys.setprofile(saw)
    try:
        simulate(draw(seed))
    finally:
        sys.setprofile(None)
    return run
