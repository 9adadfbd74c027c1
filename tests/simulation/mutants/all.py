"""The list of all mutants."""

from tests.simulation.mutants import (
    agent,
    catalog,
    federation,
    home_leases,
    isolation,
    owner,
    partners,
    projects,
    queue_moves,
    region,
    replicas,
    reservations,
    waiting,
)

MUTANTS = (
    *federation.MUTANTS,
    *region.MUTANTS,
    *agent.MUTANTS,
    *replicas.MUTANTS,
    *projects.MUTANTS,
    *home_leases.MUTANTS,
    *isolation.MUTANTS,
    *catalog.MUTANTS,
    *reservations.MUTANTS,
    *queue_moves.MUTANTS,
    *waiting.MUTANTS,
    *partners.MUTANTS,
    *owner.MUTANTS,
)
