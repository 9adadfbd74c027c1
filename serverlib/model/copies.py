"""Session messages about the copies that regions hold for each other.

proto/intertie/api/federation/v1/session.proto documents every field.
"""

from intertie.base.values import Value
from intertie.model.spec import Residency
from intertie.model.task import CheckpointOrigin, Snapshot

CHECKPOINT_COPY = "checkpoint-copy"
RESULTS_COPY = "results-copy"
PAYLOAD_COPY = "payload-copy"
COPY_CONSUMERS = (CHECKPOINT_COPY, RESULTS_COPY, PAYLOAD_COPY)
"""The `consumer` with which a region reads data that the federation has asked it to copy."""
COPY_MISSING = "COPY_MISSING"
"""The `CopyStatus.error` of a region that no longer has the data that it was to keep."""


class CopyRequest(Value, frozen=True, kw_only=True):
    """Asks a region to fetch and keep `snapshots`, a `payload`, a `secret`, or a `run`'s files."""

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
    payload: str = ""
    secret: str = ""
    is_last_disk: bool = False
    is_checkpoint: bool = False

    @property
    def consumer(self) -> str:
        """The one of `COPY_CONSUMERS` with which the holder reads the data."""
        if self.payload or self.secret:
            return PAYLOAD_COPY
        return RESULTS_COPY if self.run else CHECKPOINT_COPY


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
