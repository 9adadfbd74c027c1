"""The stored record of a complete copy."""

from intertie.base.codec import decoder
from intertie.base.values import Value, changed
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Residency
from intertie.model.task import OutputTree, StoredFile
from intertie.rules.residency import Constraints, build_constraints
from intertie.rules.residency.constraints import ClassifiedInput
from regional.storage.task_data import COPY, RESULTS, SNAPSHOT
from serverlib.blobs.references import Reference
from serverlib.model.copies import CopyRequest


class StoredCopy(Value, frozen=True, kw_only=True):
    """The `detail` of the reference to a copy of a checkpoint, or of a run's logs and outputs.

    Attributes:
        source_task: The task that wrote it. It is not the owner after `resume_from`.
        source_run: The run of that task that wrote it.
        report: Digest of the blob with the run's final `RunUpdate`, which lists the files.
    """

    source_task: str
    source_run: int
    report: str = ""
    residency: Residency
    data_classes: tuple[str, ...] = ()


_decode = decoder(StoredCopy)


def copy_name(run: int) -> str:
    """Return the name of the reference to the copy of a run's results, or for 0 of a checkpoint."""
    return f"{RESULTS}{run}{COPY}" if run else f"{SNAPSHOT}copy"


def copy_of(reference: Reference) -> StoredCopy | None:
    """Return the record of a task's snapshots or results, if they are held for another region."""
    return _decode(reference.detail) if reference.detail else None


def constraints_of_copy(copy: StoredCopy | CopyRequest) -> Constraints:
    """Return the residency constraints on the data of a copy."""
    sources = tuple(ClassifiedInput("", (), name) for name in copy.data_classes)
    return changed(build_constraints(copy.residency), sources=sources)


def copied_files(report: RunUpdate, request: CopyRequest) -> list[StoredFile | OutputTree]:
    """Return the logs and outputs that a copy of results has."""
    trees = (tree for tree in report.outputs if not (tree.is_saved and request.is_continued))
    return [*report.logs, *trees]
