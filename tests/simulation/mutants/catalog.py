"""Mutants of results, and of the catalog, which keeps the copies of stored data."""

from tests.simulation.mutants.rewriting import Cut, Mutant

MUTANTS = (
    Mutant(
        "never_retry_copy",
        "An item that leaves memory without its copy is loaded again when a region can take it",
        ("L8",),
        (
            Cut(
                "federation.domain.copies.controller:CopyController._unload_if_idle",
                "self.queues.schedule(task, item)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "leave_last_disks_behind",
        "A region hands over every kind of item before it leaves",
        ("I22",),
        (
            Cut(
                "federation.domain.copies.regions:CopyRegions.depends_on",
                "own is None",
                "own is None or item.kind is ItemKind.LAST_DISK",
            ),
        ),
    ),
    Mutant(
        "keep_stale_index_row",
        "An index row is deleted in the commit that makes it untrue",
        ("I23",),
        (
            Cut(
                "federation.domain.copies.catalog:DataCatalog._write",
                "effects.erase_with_task(task_id, INDEX, key)",
                "pass",
            ),
        ),
    ),
    Mutant(
        "merge_runs",
        "A task records the run whose outputs are its result",
        ("I27",),
        (
            Cut(
                "federation.domain.task_state.lifecycle:_result_run",
                "run.n if has_started else task.result_run",
                "0",
            ),
        ),
    ),
    Mutant(
        "drop_result_for_space",
        "A region keeps a result in a class that it never drops for space",
        ("I28",),
        (
            Cut(
                "regional.storage.task_data:references_of_run",
                "storage_class=StorageClass.RESULT",
                "storage_class=StorageClass.LAST_DISK",
            ),
        ),
    ),
)
