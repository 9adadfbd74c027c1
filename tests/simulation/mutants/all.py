"""The list of all mutants."""

from tests.simulation.mutants import agent, federation, isolation, projects, region, replicas

MUTANTS = (
    *federation.MUTANTS,
    *region.MUTANTS,
    *agent.MUTANTS,
    *replicas.MUTANTS,
    *projects.MUTANTS,
    *isolation.MUTANTS,
)
