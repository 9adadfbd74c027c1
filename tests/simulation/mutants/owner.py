"""Mutants of the rights that the owners of machines and of data have."""

from tests.simulation.mutants.rewriting import Cut, Mutant

MUTANTS = (
    Mutant(
        "wait_for_a_guests_upload",
        "A guest's upload keeps no disk from the owner after the notice",
        ("I29",),
        (
            Cut(
                "regional.domain.execution.lingering:LingeringRuns._review",
                "self._end_without_files(run)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "copy_to_excluded_region",
        "A copy goes only to a region in which its task may run",
        ("I30",),
        (
            Cut(
                "federation.domain.copies.regions:CopyRegions._placement_of_copies",
                "if is_returned else placement",
                "if is_returned else Placement()",
            ),
        ),
    ),
)
