"""Finds a seed that detects each mutant, starting with the recorded one."""

from collections.abc import Callable, Sequence

from tests.simulation.mutants import (
    catalog,
    home_leases,
    isolation,
    owner,
    partners,
    projects,
    queue_moves,
    reservations,
    waiting,
)
from tests.simulation.mutants.recorded import DETECTIONS, SEEDS
from tests.simulation.mutants.rewriting import Mutant, mutated
from tests.simulator.checkers.base import Violation
from tests.simulator.swarm.faulty_parties import generate_faulty_plan
from tests.simulator.swarm.generate import generate_base_plan, generate_plan, plan_of
from tests.simulator.swarm.lying_regions import generate_lying_plan
from tests.simulator.swarm.partners import partner_plan_of
from tests.simulator.swarm.plan import Plan
from tests.simulator.swarm.run import simulate
from tests.simulator.swarm.waiting import WaitingRun


def detect(mutant: Mutant, seed: int) -> Violation | None:
    """Simulate a seed with the mutant applied. Return the first expected violation, or None."""
    detection = DETECTIONS.get(mutant.name)
    # If the tests rely on the seed, it must violate the invariant that they assert.
    expected = (detection.invariant,) if detection and not detection.scenario else mutant.invariants
    # A new feature leaves the base plans as they are, so their recorded seeds stay valid.
    needs_projects = mutant in (*projects.MUTANTS, *home_leases.MUTANTS)
    generate: Callable[[int], Plan] = generate_plan if needs_projects else generate_base_plan
    if mutant in isolation.MUTANTS:
        generate = generate_faulty_plan
    elif mutant in queue_moves.MUTANTS:
        generate = generate_lying_plan
    elif mutant in (*catalog.MUTANTS, *owner.MUTANTS, *reservations.MUTANTS):
        generate = plan_of
    elif mutant in partners.MUTANTS:
        generate = partner_plan_of
    with mutated(mutant):
        if mutant in waiting.MUTANTS:
            violations = tuple(WaitingRun(seed).run())
        else:
            violations = simulate(generate(seed)).violations
    return next((v for v in violations if v.invariant in expected), None)


def search(mutant: Mutant, seeds: Sequence[int], write: Callable[[str], None]) -> int | None:
    """Try a mutant's recorded seed, then `seeds`. Return the first that detects it, or None."""
    recorded = [SEEDS[mutant.name]] if mutant.name in SEEDS else []
    candidates = dict.fromkeys((*recorded, *seeds))
    for seed in candidates:
        if (violation := detect(mutant, seed)) is not None:
            write(f"{mutant.name}: seed {seed}, {str(violation).splitlines()[0][:160]}")
            return seed
        if seed in recorded:
            write(f"{mutant.name}: seed {seed} no longer detects it, --write records another")
    write(f"{mutant.name}: survived {len(candidates)} seeds")
    return None
