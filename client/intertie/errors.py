"""The error catalogue: each reason with its gRPC code, CLI exit code and source.

The source determines the exception class: `CallerError` (fix the request), `PeerError` (another
process violated the protocol) or `InfrastructureError` (retry, or repair the machine). Bugs are
reported with assertions instead. gRPC codes are plain strings here; `intertie.transport` converts
them.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum

from intertie.terminal import escape

DOMAIN = "intertie"
"""The `domain` of google.rpc.ErrorInfo in all Intertie errors."""
_MAX_TEXT_CHARS = 32_768

REUSED_ID_REMEDY = (
    "Check the result of the first request: with a new request ID, both take effect. "
    "An uploaded file with a new modification time counts as changed."
)


class Reason(StrEnum):
    """Machine-readable error reasons (`ErrorInfo.reason`). Clients depend on these names."""

    INVALID_FIELD = "INVALID_FIELD"
    UNKNOWN_FIELD = "UNKNOWN_FIELD"
    SPEC_CONTRADICTION = "SPEC_CONTRADICTION"
    TOO_LARGE = "TOO_LARGE"
    REQUEST_ID_REUSED = "REQUEST_ID_REUSED"
    TOKEN_INVALID = "TOKEN_INVALID"  # noqa: S105 - the name of a reason, not a secret
    NOT_FOUND = "NOT_FOUND"
    ALREADY_EXISTS = "ALREADY_EXISTS"
    NO_MATCHING_REGION = "NO_MATCHING_REGION"
    WRONG_STATE = "WRONG_STATE"
    ETAG_MISMATCH = "ETAG_MISMATCH"
    REHEARSAL_REFUSED = "REHEARSAL_REFUSED"
    RESIDENCY_VIOLATION = "RESIDENCY_VIOLATION"
    CONSENT_REQUIRED = "CONSENT_REQUIRED"
    STALE_TOKEN = "STALE_TOKEN"  # noqa: S105 - the name of a reason, not a secret
    GRANT_INVALID = "GRANT_INVALID"
    PAYLOAD_INVALID = "PAYLOAD_INVALID"
    NOT_LENT = "NOT_LENT"
    UNAUTHENTICATED = "UNAUTHENTICATED"
    IDENTITY_INVALID = "IDENTITY_INVALID"
    CERTIFICATE_EXPIRED = "CERTIFICATE_EXPIRED"
    CLOCK_SKEW = "CLOCK_SKEW"
    JOIN_TOKEN_INVALID = "JOIN_TOKEN_INVALID"  # noqa: S105 - the name of a reason, not a secret
    JOIN_REJECTED = "JOIN_REJECTED"
    CREDENTIAL_INVALID = "CREDENTIAL_INVALID"
    BANNED = "BANNED"
    PERMISSION_DENIED = "PERMISSION_DENIED"
    SESSION_TAKEN = "SESSION_TAKEN"
    VERSION_UNSUPPORTED = "VERSION_UNSUPPORTED"
    RATE_LIMITED = "RATE_LIMITED"
    QUOTA_EXCEEDED = "QUOTA_EXCEEDED"
    DIGEST_MISMATCH = "DIGEST_MISMATCH"
    OFFSET_MISMATCH = "OFFSET_MISMATCH"
    CURSOR_EXPIRED = "CURSOR_EXPIRED"
    ENTRIES_LOST = "ENTRIES_LOST"
    REGION_UNREACHABLE = "REGION_UNREACHABLE"
    NODE_UNREACHABLE = "NODE_UNREACHABLE"
    STORE_UNAVAILABLE = "STORE_UNAVAILABLE"
    STORE_BEHIND = "STORE_BEHIND"
    NOT_LEADER = "NOT_LEADER"
    STREAM_EXPIRED = "STREAM_EXPIRED"
    SHUTTING_DOWN = "SHUTTING_DOWN"
    UNREACHABLE = "UNREACHABLE"
    DEADLINE_EXCEEDED = "DEADLINE_EXCEEDED"
    WAIT_TIMED_OUT = "WAIT_TIMED_OUT"
    SOURCE_CHANGED = "SOURCE_CHANGED"
    CACHE_FULL = "CACHE_FULL"
    NOT_COSIGNED = "NOT_COSIGNED"
    LOG_FORK = "LOG_FORK"
    LOG_CHANGED = "LOG_CHANGED"
    CONFIG_INVALID = "CONFIG_INVALID"
    STATE_DIR_OLDER = "STATE_DIR_OLDER"
    STATE_DIR_NEWER = "STATE_DIR_NEWER"
    STATE_DIR_IN_USE = "STATE_DIR_IN_USE"
    PORT_IN_USE = "PORT_IN_USE"
    INTERNAL = "INTERNAL"


class Exit:
    """Exit codes of the CLI and the services."""

    OK = 0
    ERROR = 1
    USAGE = 2
    NOT_FOUND = 3
    REFUSED = 4
    UNAVAILABLE = 5
    DENIED = 6
    CONFLICT = 7
    TASK_FAILED = 10
    TASK_CANCELLED = 11
    TASK_HELD = 12
    TASK_TIMED_OUT = 13


class ErrorSource(StrEnum):
    """The party that must act to resolve an error."""

    CALLER = "caller"
    PEER = "peer"
    INFRASTRUCTURE = "infrastructure"


@dataclass(frozen=True, slots=True)
class CatalogueEntry:
    """The catalogue entry of one reason."""

    code: str
    exit: int
    source: ErrorSource
    meaning: str


_C = ErrorSource.CALLER
_P = ErrorSource.PEER
_W = ErrorSource.INFRASTRUCTURE
_ARG, _PRE = "INVALID_ARGUMENT", "FAILED_PRECONDITION"

CATALOGUE: Mapping[Reason, CatalogueEntry] = {
    Reason.INVALID_FIELD: CatalogueEntry(
        _ARG, Exit.USAGE, _C, "A field has a value that is not allowed."
    ),
    Reason.UNKNOWN_FIELD: CatalogueEntry(_ARG, Exit.USAGE, _C, "A field name is unknown."),
    Reason.SPEC_CONTRADICTION: CatalogueEntry(_ARG, Exit.USAGE, _C, "Fields of a spec conflict."),
    Reason.TOO_LARGE: CatalogueEntry(_ARG, Exit.USAGE, _C, "A value or message exceeds its limit."),
    Reason.REQUEST_ID_REUSED: CatalogueEntry(
        "ALREADY_EXISTS",
        Exit.CONFLICT,
        _C,
        "The request_id was already used with a different payload.",
    ),
    Reason.TOKEN_INVALID: CatalogueEntry(
        _ARG, Exit.USAGE, _C, "A page or watch token was altered or issued for other arguments."
    ),
    Reason.NOT_FOUND: CatalogueEntry(
        "NOT_FOUND", Exit.NOT_FOUND, _C, "The resource does not exist."
    ),
    Reason.ALREADY_EXISTS: CatalogueEntry(
        "ALREADY_EXISTS", Exit.CONFLICT, _C, "The name is in use."
    ),
    Reason.NO_MATCHING_REGION: CatalogueEntry(
        _PRE,
        Exit.REFUSED,
        _C,
        "No region can ever run the task: with fail_if_unmatched, or after the requested update.",
    ),
    Reason.WRONG_STATE: CatalogueEntry(
        _PRE, Exit.CONFLICT, _C, "Not allowed in the current state."
    ),
    Reason.ETAG_MISMATCH: CatalogueEntry("ABORTED", Exit.CONFLICT, _C, "The resource has changed."),
    Reason.REHEARSAL_REFUSED: CatalogueEntry(
        _PRE, Exit.REFUSED, _C, "The change gate refused a change."
    ),
    Reason.CONSENT_REQUIRED: CatalogueEntry(
        _PRE,
        Exit.REFUSED,
        _C,
        "The caller must accept a risk: an untrusted checkpoint, or a large change of prices.",
    ),
    Reason.RESIDENCY_VIOLATION: CatalogueEntry(
        _PRE, Exit.REFUSED, _C, "A residency policy forbids this."
    ),
    Reason.STALE_TOKEN: CatalogueEntry(_PRE, Exit.CONFLICT, _P, "A newer run replaced this one."),
    Reason.PAYLOAD_INVALID: CatalogueEntry(
        _PRE, Exit.REFUSED, _C, "The payload that regions store for a task is missing or invalid."
    ),
    Reason.GRANT_INVALID: CatalogueEntry(
        _PRE, Exit.REFUSED, _P, "The federation's grant is invalid."
    ),
    Reason.NOT_LENT: CatalogueEntry(
        _PRE, Exit.REFUSED, _P, "The region does not lend these resources."
    ),
    Reason.UNAUTHENTICATED: CatalogueEntry(
        "UNAUTHENTICATED", Exit.DENIED, _C, "No client certificate."
    ),
    Reason.IDENTITY_INVALID: CatalogueEntry(
        "UNAUTHENTICATED", Exit.DENIED, _C, "The certificate is not a valid SPIFFE identity."
    ),
    Reason.CERTIFICATE_EXPIRED: CatalogueEntry(
        "UNAUTHENTICATED", Exit.DENIED, _C, "The certificate has expired."
    ),
    Reason.CLOCK_SKEW: CatalogueEntry(
        "UNAUTHENTICATED", Exit.DENIED, _C, "The two clocks are over 10 minutes apart."
    ),
    Reason.JOIN_TOKEN_INVALID: CatalogueEntry(
        "PERMISSION_DENIED",
        Exit.DENIED,
        _C,
        "The join token is unknown, used or expired.",
    ),
    Reason.CREDENTIAL_INVALID: CatalogueEntry(
        "UNAUTHENTICATED", Exit.DENIED, _C, "The credential or ID token is not accepted."
    ),
    Reason.JOIN_REJECTED: CatalogueEntry(
        "FAILED_PRECONDITION", Exit.REFUSED, _C, "An administrator rejected the join request."
    ),
    Reason.BANNED: CatalogueEntry("PERMISSION_DENIED", Exit.DENIED, _C, "The identity is banned."),
    Reason.PERMISSION_DENIED: CatalogueEntry(
        "PERMISSION_DENIED", Exit.DENIED, _C, "The caller lacks permission."
    ),
    Reason.SESSION_TAKEN: CatalogueEntry(
        _PRE, Exit.CONFLICT, _P, "Another live process has this region's or node's identity."
    ),
    Reason.VERSION_UNSUPPORTED: CatalogueEntry(
        _PRE, Exit.ERROR, _P, "The versions are incompatible."
    ),
    Reason.RATE_LIMITED: CatalogueEntry(
        "RESOURCE_EXHAUSTED", Exit.UNAVAILABLE, _C, "Too many calls."
    ),
    Reason.QUOTA_EXCEEDED: CatalogueEntry(
        "RESOURCE_EXHAUSTED", Exit.REFUSED, _C, "A quota is exhausted."
    ),
    Reason.DIGEST_MISMATCH: CatalogueEntry(
        _ARG, Exit.ERROR, _C, "The content does not match its digest."
    ),
    Reason.OFFSET_MISMATCH: CatalogueEntry(
        "OUT_OF_RANGE", Exit.ERROR, _C, "An upload or read has the wrong offset."
    ),
    Reason.CURSOR_EXPIRED: CatalogueEntry(
        "OUT_OF_RANGE", Exit.ERROR, _C, "Entries after the cursor of a feed have expired."
    ),
    Reason.ENTRIES_LOST: CatalogueEntry(
        "OUT_OF_RANGE", Exit.ERROR, _C, "A restore has lost entries of a feed that were read."
    ),
    Reason.REGION_UNREACHABLE: CatalogueEntry(
        "UNAVAILABLE", Exit.UNAVAILABLE, _W, "The region cannot be reached now."
    ),
    Reason.NODE_UNREACHABLE: CatalogueEntry(
        "UNAVAILABLE", Exit.UNAVAILABLE, _W, "The node cannot be reached now."
    ),
    Reason.STORE_UNAVAILABLE: CatalogueEntry(
        "UNAVAILABLE",
        Exit.UNAVAILABLE,
        _W,
        "The store did not confirm the change; retry with the same request_id.",
    ),
    Reason.STORE_BEHIND: CatalogueEntry(
        _PRE, Exit.REFUSED, _W, "The store has lost acknowledged changes and is read-only."
    ),
    Reason.NOT_LEADER: CatalogueEntry(
        "UNAVAILABLE", Exit.UNAVAILABLE, _W, "Another replica is the leader."
    ),
    Reason.STREAM_EXPIRED: CatalogueEntry(
        "UNAVAILABLE", Exit.UNAVAILABLE, _W, "The certificate that opened the stream has expired."
    ),
    Reason.SHUTTING_DOWN: CatalogueEntry(
        "UNAVAILABLE", Exit.UNAVAILABLE, _W, "The process is stopping."
    ),
    Reason.UNREACHABLE: CatalogueEntry(
        "UNAVAILABLE", Exit.UNAVAILABLE, _W, "The server is unreachable."
    ),
    Reason.DEADLINE_EXCEEDED: CatalogueEntry(
        "DEADLINE_EXCEEDED", Exit.UNAVAILABLE, _W, "The call timed out."
    ),
    Reason.WAIT_TIMED_OUT: CatalogueEntry(
        "DEADLINE_EXCEEDED", Exit.TASK_TIMED_OUT, _W, "The caller's timeout ended a wait."
    ),
    Reason.SOURCE_CHANGED: CatalogueEntry(
        "ABORTED", Exit.CONFLICT, _W, "A remote input changed while it was being downloaded."
    ),
    Reason.CACHE_FULL: CatalogueEntry(
        "RESOURCE_EXHAUSTED", Exit.UNAVAILABLE, _W, "The node's cache has no space for an input."
    ),
    Reason.NOT_COSIGNED: CatalogueEntry(
        _PRE, Exit.REFUSED, _W, "No cosigned log checkpoint covers the record yet."
    ),
    Reason.LOG_FORK: CatalogueEntry(
        "DATA_LOSS", Exit.ERROR, _P, "A log has two conflicting histories."
    ),
    Reason.LOG_CHANGED: CatalogueEntry(
        "DATA_LOSS",
        Exit.ERROR,
        _W,
        "The federation's copy of a log differs from what was cosigned.",
    ),
    Reason.CONFIG_INVALID: CatalogueEntry(_ARG, Exit.USAGE, _C, "The configuration is invalid."),
    Reason.STATE_DIR_OLDER: CatalogueEntry(
        _PRE, Exit.ERROR, _C, "The state has an old format that cannot be migrated."
    ),
    Reason.STATE_DIR_NEWER: CatalogueEntry(
        _PRE, Exit.ERROR, _C, "The state was written by a newer version."
    ),
    Reason.STATE_DIR_IN_USE: CatalogueEntry(
        _PRE, Exit.CONFLICT, _C, "Another process uses the state directory."
    ),
    Reason.PORT_IN_USE: CatalogueEntry(_PRE, Exit.CONFLICT, _C, "The port is in use."),
    Reason.INTERNAL: CatalogueEntry("INTERNAL", Exit.ERROR, _W, "An internal error in Intertie."),
}


@dataclass(frozen=True, slots=True)
class FieldViolation:
    """An invalid field: its path (`resources.cpu`, `data[2].uri`) and a description."""

    field: str
    description: str


class IntertieError(Exception):
    """An error that is reported to a user or a peer. Create it with `error`.

    Args:
        reason: The machine-readable reason.
        message: One sentence that names what is wrong.
        remedy: What to do about it, as an imperative sentence.
        fields: The invalid fields, for google.rpc.BadRequest.
        metadata: Machine-readable details, for google.rpc.ErrorInfo.
        retry_after_ms: The delay before a retry, for google.rpc.RetryInfo.
    """

    def __init__(
        self,
        reason: Reason,
        message: str,
        *,
        remedy: str = "",
        fields: Sequence[FieldViolation] = (),
        metadata: Mapping[str, str] | None = None,
        retry_after_ms: int | None = None,
    ) -> None:
        # A traceback prints this text, which may come from an untrusted region.
        text = f"{_bounded(message)} {_bounded(remedy)}".strip()
        super().__init__(escape(text, keep="\n\t"))
        self.reason = reason
        self.message = message
        self.remedy = remedy
        self.fields = tuple(fields)
        self.metadata = dict(metadata or {})
        self.retry_after_ms = retry_after_ms

    def __reduce__(self) -> tuple[object, ...]:
        """A multiprocessing pool hangs if it cannot unpickle the error of a worker."""
        return _unpickled, (type(self), self.args), vars(self)

    @property
    def entry(self) -> CatalogueEntry:
        """The catalogue entry of this error's reason."""
        return CATALOGUE[self.reason]


def _unpickled(cls: type[IntertieError], args: tuple[object, ...]) -> IntertieError:
    return cls.__new__(cls, *args)


def _bounded(text: str) -> str:
    """Truncate a long text. Escaping megabytes quoted from a request would block the event loop."""
    excess = len(text) - _MAX_TEXT_CHARS
    return f"{text[:_MAX_TEXT_CHARS]} [{excess} more characters]" if excess > 0 else text


class CallerError(IntertieError):
    """The request is invalid or not allowed. Repeating it unchanged will not help."""


class PeerError(IntertieError):
    """Another process violated the protocol or used stale credentials."""


class InfrastructureError(IntertieError):
    """A dependency is broken or unavailable. The same request may succeed later."""


_TYPES: Mapping[ErrorSource, type[IntertieError]] = {
    ErrorSource.CALLER: CallerError,
    ErrorSource.PEER: PeerError,
    ErrorSource.INFRASTRUCTURE: InfrastructureError,
}


def error(
    reason: Reason,
    message: str,
    *,
    remedy: str = "",
    fields: Sequence[FieldViolation] = (),
    metadata: Mapping[str, str] | None = None,
    retry_after_ms: int | None = None,
) -> IntertieError:
    """Create an `IntertieError` of the subclass that matches the reason's source."""
    return _TYPES[CATALOGUE[reason].source](
        reason,
        message,
        remedy=remedy,
        fields=fields,
        metadata=metadata,
        retry_after_ms=retry_after_ms,
    )


def invalid(field: str, description: str, *, remedy: str = "") -> IntertieError:
    """Return an INVALID_FIELD error for one field."""
    return error(
        Reason.INVALID_FIELD,
        f"{field}: {description}",
        remedy=remedy,
        fields=[FieldViolation(field, description)],
    )
