"""Error codes of metering verification.

Parsers and checks in this package raise `MeteringError` with one code, and `verify` collects them
as findings. The CLI prints the codes and billing systems read them, so the values must not change.
"""

from collections.abc import Mapping
from enum import StrEnum

from intertie.errors import PeerError, Reason


class ErrorCode(StrEnum):
    """Why a verification failed (docs/billing/metering.md)."""

    BAD_NOTE = "bad_note"
    UNKNOWN_ORIGIN = "unknown_origin"
    BAD_LOG_SIG = "bad_log_sig"
    QUORUM_NOT_MET = "quorum_not_met"
    STALE_CHECKPOINT = "stale_checkpoint"
    ROLLBACK = "rollback"
    FORK = "fork"
    ROOT_MISMATCH = "root_mismatch"
    NON_CANONICAL = "non_canonical"
    SEQ_GAP = "seq_gap"
    DUPLICATE_RID = "duplicate_rid"
    NO_GRANT = "no_grant"
    OVER_GRANT = "over_grant"
    OVERLAP = "overlap"
    BAD_ADJUSTMENT = "bad_adjustment"
    CLOCK_ANOMALY = "clock_anomaly"
    LATE = "late"
    BAD_PROOF = "bad_proof"
    KEY_FORK = "key_fork"
    UNKNOWN_ROOT = "unknown_root"


_REASONS: Mapping[ErrorCode, Reason] = {
    ErrorCode.ROLLBACK: Reason.LOG_FORK,
    ErrorCode.FORK: Reason.LOG_FORK,
    ErrorCode.KEY_FORK: Reason.LOG_FORK,
    ErrorCode.ROOT_MISMATCH: Reason.LOG_FORK,
    ErrorCode.UNKNOWN_ROOT: Reason.DIGEST_MISMATCH,
    ErrorCode.QUORUM_NOT_MET: Reason.NOT_COSIGNED,
    ErrorCode.NO_GRANT: Reason.GRANT_INVALID,
    ErrorCode.OVER_GRANT: Reason.GRANT_INVALID,
}


class MeteringError(PeerError):
    """An invalid record, proof, note, grant or log.

    Args:
        code: Machine-readable error code.
        message: Description with the field and its expected and actual value.
        remedy: Suggested action.
    """

    def __init__(self, code: ErrorCode, message: str, *, remedy: str = "") -> None:
        reason = _REASONS.get(code, Reason.INVALID_FIELD)
        super().__init__(reason, message, remedy=remedy, metadata={"fault": code.value})
        self.code = code
