"""Session messages about the copies that regions hold for each other.

proto/intertie/api/federation/v1/session.proto documents every field.
"""

from intertie.base.values import Value
from intertie.model.spec import Residency
from intertie.model.task import CheckpointOrigin, Snapshot

CHECKPOINT_COPY = "checkpoint-copy"
RESULTS_COPY = "results-copy"
COPY_CONSUMERS = (CHECKPOINT_COPY, RESULTS_COPY)
"""The `consumer` with which a region reads data that the federation has asked it to copy."""
COPY_MISSING = "COPY_MISSING"
"""The `CopyStatus.error` of a region that no longer has the data that it was to keep."""


class CopyRequest(Value, frozen=True, kw_only=True):
    """Asks a region to fetch and keep the results of `run`, or if that is 0, `snapshots`."""

    id: int = 0
    task: str
    source: CheckpointOrigin
    source_jurisdiction: str = ""
    run: int = 0
    snapshots: tuple[Snapshot, ...] = ()
    keep: Snapshot | None = None
    residency: Residency = Residency()
    data_classes: tuple[str, ...] = ()
    since_ms: int = 0
    proof_for: str = ""
    proof_only: bool = False
    check_only: bool = False
    is_continued: bool = False


class ReleaseCopy(Value, frozen=True, kw_only=True):
    """Allows a region to delete a copy: at once, or with `when_full` when it needs the space."""

    id: int = 0
    task: str
    run: int = 0
    when_full: bool = False


class CopyStatus(Value, frozen=True, kw_only=True):
    """The progress of a request, or with `done` its result. `error` is a reason code."""

    id: int
    copied_bytes: int = 0
    done: bool = False
    error: str = ""
    message: str = ""
    lacks_previous: bool = False
    proof: str = ""
