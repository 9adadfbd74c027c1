"""Mutants of the rules that keep a task from bouncing between queues or starving."""

from tests.simulation.mutants.rewriting import Cut, Mutant

MUTANTS = (
    Mutant(
        "leave_queues_without_delay",
        "Each time that a task leaves a queue, it stays twice as long in the next one",
        ("L9",),
        (
            Cut(
                "federation.domain.routing.leaving:min_stay_ms",
                "1 << len(withdrawn_runs(task))",
                "1",
            ),
        ),
    ),
    Mutant(
        "believe_every_promise",
        "A region that a task has left twice is not believed when it offers to start it at once",
        ("L9",),
        (Cut("federation.domain.routing.scheduling_class:left_queues", "len(waits) > 1", "False"),),
    ),
)
