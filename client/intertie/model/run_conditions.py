"""Conditions and progress of a run, after the conditions of Kubernetes objects.

proto/intertie/api/federation/v1/run_conditions.proto documents every kind and field. Only `detail`
may quote a task, and no decision reads it. `intertie.formats.run_status` makes the sentences.
"""

from collections.abc import Container, Iterable
from enum import StrEnum

from intertie.base.values import Value, changed


class ConditionKind(StrEnum):
    """What a condition says about a run, most urgent first."""

    UNKILLABLE = "UNKILLABLE"
    STOP_UNCONFIRMED = "STOP_UNCONFIRMED"
    CHECKPOINT_FAILING = "CHECKPOINT_FAILING"
    CUT_OUTPUTS = "CUT_OUTPUTS"
    RESULT_NOT_STORED = "RESULT_NOT_STORED"
    STORE_TOO_SMALL = "STORE_TOO_SMALL"
    RESTORE_UNUSED = "RESTORE_UNUSED"
    RESTORE_INCOMPLETE = "RESTORE_INCOMPLETE"
    CHECKPOINT_OUTDATED = "CHECKPOINT_OUTDATED"
    POSSIBLE_HANG = "POSSIBLE_HANG"
    MOVING_SOON = "MOVING_SOON"
    NODE_RESERVED = "NODE_RESERVED"
    LINK_DOWN = "LINK_DOWN"
    IDLE = "IDLE"
    DISK_FULL = "DISK_FULL"
    OOM_KILLED = "OOM_KILLED"
    DEVICE_UNUSED = "DEVICE_UNUSED"
    SHARED_OVERWRITE = "SHARED_OVERWRITE"
    UNEVEN_SAVES = "UNEVEN_SAVES"
    SHARED_LOCK = "SHARED_LOCK"
    ONLY_SERVING = "ONLY_SERVING"
    DELAYS_GANG = "DELAYS_GANG"
    HOME_NOT_SAVED = "HOME_NOT_SAVED"
    HOME_INCOMPLETE = "HOME_INCOMPLETE"
    HOME_SAVED = "HOME_SAVED"
    CHECKPOINT_BEHIND = "CHECKPOINT_BEHIND"


FINAL_KINDS = frozenset(
    {
        ConditionKind.CUT_OUTPUTS,
        ConditionKind.RESULT_NOT_STORED,
        ConditionKind.STORE_TOO_SMALL,
        ConditionKind.RESTORE_UNUSED,
        ConditionKind.RESTORE_INCOMPLETE,
        ConditionKind.CHECKPOINT_OUTDATED,
        ConditionKind.HOME_INCOMPLETE,
        ConditionKind.HOME_SAVED,
        ConditionKind.DEVICE_UNUSED,
        ConditionKind.SHARED_LOCK,
    }
)
"""The kinds that an ended run keeps."""
NODE_KINDS = FINAL_KINDS | {
    ConditionKind.CHECKPOINT_FAILING,
    ConditionKind.CHECKPOINT_BEHIND,
    ConditionKind.IDLE,
    ConditionKind.ONLY_SERVING,
    ConditionKind.DISK_FULL,
    ConditionKind.OOM_KILLED,
}
"""The kinds that a node may report."""


class RunCondition(Value, frozen=True, kw_only=True):
    """Something that is true of one rank. The region sets `since_ms` (UTC) and a gang's `rank`."""

    kind: ConditionKind
    since_ms: int = 0
    detail: str = ""
    rank: int | None = None
    port: int = 0


class ProgressStep(StrEnum):
    """What is being done to prepare a run, or after its processes have ended."""

    RESOLVING = "RESOLVING"
    WAITING_FOR_REGION = "WAITING_FOR_REGION"
    WAITING_FOR_INPUT = "WAITING_FOR_INPUT"
    WAITING_FOR_CACHE = "WAITING_FOR_CACHE"
    RATE_LIMITED = "RATE_LIMITED"
    FETCHING = "FETCHING"
    DOWNLOADING = "DOWNLOADING"
    UNPACKING = "UNPACKING"
    BUILDING = "BUILDING"
    WRITING = "WRITING"
    UPLOADING = "UPLOADING"


CHECKPOINT_FIELD = "checkpoint"
"""The `StagingProgress.field` of a restore."""


class StagingProgress(Value, frozen=True):
    """The current step of staging for a `field` of the spec. A total or rate of 0 is unknown."""

    step: ProgressStep
    field: str = ""
    done_bytes: int = 0
    total_bytes: int = 0
    bytes_per_s: int = 0
    detail: str = ""
    rank: int | None = None


def find_condition(conditions: Iterable[RunCondition], kind: ConditionKind) -> RunCondition | None:
    """Return the first condition of a kind, or None."""
    return next((each for each in conditions if each.kind is kind), None)


def with_conditions(
    current: tuple[RunCondition, ...],
    owned: Container[ConditionKind],
    new: Iterable[RunCondition],
    now_ms: int = 0,
    *,
    port: int = 0,
) -> tuple[RunCondition, ...]:
    """Replace the conditions of one writer, and keep those of all others.

    Args:
        current: The conditions of a rank.
        owned: The writer's kinds. Those that are not in `new` are cleared.
        new: The kinds and details that are true now.
        now_ms: The `since_ms` of a condition that was not true before.
        port: The link that the writer is responsible for, or 0.
    """
    details = {each.kind: each.detail for each in new if each.kind in owned}
    kept = []
    for each in current:
        if each.kind not in owned or each.port != port:
            kept.append(each)
        elif each.kind in details:
            kept.append(changed(each, detail=details.pop(each.kind)))
    for kind, detail in details.items():
        kept.append(RunCondition(kind=kind, since_ms=now_ms, detail=detail, port=port))
    return tuple(kept)
