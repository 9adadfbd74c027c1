"""Searches for the first seed that detects each mutant."""

import sys
from collections.abc import Callable, Iterable, Sequence
from types import CodeType, FrameType

from tests.simulation.mutants.recorded import DETECTIONS
from tests.simulation.mutants.rewriting import Mutant, function_of, mutated
from tests.simulator.checkers.base import Violation
from tests.simulator.swarm.generate import generate_plan
from tests.simulator.swarm.run import simulate

PROFILE_COST = 3
"""With this many mutants or fewer, run them all instead of first recording the executed code."""


def detect(mutant: Mutant, seed: int) -> Violation | None:
    """Simulate a seed with the mutant applied. Return the first expected violation, or None."""
    detection = DETECTIONS.get(mutant.name)
    # If the tests rely on the seed, it must violate the invariant that they assert.
    expected = (detection.invariant,) if detection and not detection.scenario else mutant.invariants
    with mutated(mutant):
        violations = simulate(generate_plan(seed)).violations
    return next((v for v in violations if v.invariant in expected), None)


def search(
    mutants: Sequence[Mutant], seeds: Iterable[int], write: Callable[[str], None]
) -> dict[str, int]:
    """Return the first detecting seed by mutant name. Mutants that survive are omitted."""
    survivors, detected, seed_count = list(mutants), {}, 0
    for seed in seeds:
        if not survivors:
            break
        seed_count += 1
        for mutant in _candidates(survivors, seed):
            violation = detect(mutant, seed)
            if violation is not None:
                survivors.remove(mutant)
                detected[mutant.name] = seed
                write(f"{mutant.name}: seed {seed}, {str(violation).splitlines()[0][:160]}")
    for mutant in survivors:
        write(f"{mutant.name}: survived {seed_count} seeds")
    return detected


def _candidates(mutants: Sequence[Mutant], seed: int) -> list[Mutant]:
    """Omit the mutants whose code the seed never executes, if finding them saves time."""
    if len(mutants) <= PROFILE_COST:
        return list(mutants)
    executed = _executed_code(seed)
    return [mutant for mutant in mutants if _mutated_code(mutant) & executed]


def _mutated_code(mutant: Mutant) -> set[CodeType]:
    return {function_of(cut.where).__code__ for cut in mutant.cuts}


def _executed_code(seed: int) -> set[CodeType]:
    executed: set[CodeType] = set()

    def profile(frame: FrameType, event: str, _: object) -> None:
        if event == "call":
            executed.add(frame.f_code)

    sys.setprofile(profile)
    try:
        simulate(generate_plan(seed))
    finally:
        sys.setprofile(None)
    return executed
