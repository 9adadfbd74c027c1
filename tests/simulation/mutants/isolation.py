"""Mutants of the rules that keep one party's faults from affecting the others."""

from tests.simulation.mutants.rewriting import Cut, Mutant

MUTANTS = (
    Mutant(
        "trust_first_refusal",
        "One region's refusal does not fail a task",
        ("L6",),
        (
            Cut(
                "federation.domain.regions.runs:RunTracker.on_assign_ack",
                "self._is_final_refusal(after)",
                "True",
            ),
        ),
    ),
    Mutant(
        "step_through_tariff",
        "The work for a quote does not grow with the estimate",
        ("L7",),
        (
            Cut(
                "intertie.billing.pricing.schedule:Schedule.durations",
                "[ms for ms in self.changes_ms if start_ms < ms < end_ms]",
                "range(start_ms, end_ms, 10 * MINUTE_MS)",
            ),
        ),
    ),
)
