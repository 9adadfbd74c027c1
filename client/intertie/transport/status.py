"""Convert between IntertieError and google.rpc.Status (AIP-193).

The message is for people and ends with the remedy. Programs use `ErrorInfo.reason`. The remedy is
also in `ErrorInfo.metadata["remedy"]`.
"""

from collections.abc import Sequence

from google.protobuf.any_pb2 import Any
from google.protobuf.message import DecodeError, Message
from google.rpc import error_details_pb2, status_pb2
from grpc import StatusCode

from intertie.errors import DOMAIN, FieldViolation, IntertieError, Reason, error
from intertie.transport.metadata import CLOCK_KEY
from intertie.transport.versions import version_error

DETAILS_KEY = "grpc-status-details-bin"

REMEDY = "remedy"
MAX_STATUS_BYTES = 5_000
"""Maximum size of a status. It is sent as a base64 header, and gRPC drops headers over 8 KiB."""
_MAX_MESSAGE, _MAX_TEXT = 1_500, 500
"""Maximum characters of the message, and of one field violation."""
_NUMBERS = {code.name: code.value[0] for code in StatusCode}
_NAMES = {code.value[0]: code.name for code in StatusCode}

FALLBACK: dict[str, Reason] = {
    "CANCELLED": Reason.UNREACHABLE,
    "INVALID_ARGUMENT": Reason.INVALID_FIELD,
    "DEADLINE_EXCEEDED": Reason.DEADLINE_EXCEEDED,
    "NOT_FOUND": Reason.NOT_FOUND,
    "ALREADY_EXISTS": Reason.ALREADY_EXISTS,
    "PERMISSION_DENIED": Reason.PERMISSION_DENIED,
    "RESOURCE_EXHAUSTED": Reason.RATE_LIMITED,
    "FAILED_PRECONDITION": Reason.WRONG_STATE,
    "ABORTED": Reason.ETAG_MISMATCH,
    "OUT_OF_RANGE": Reason.OFFSET_MISMATCH,
    "UNIMPLEMENTED": Reason.VERSION_UNSUPPORTED,
    "UNAVAILABLE": Reason.UNREACHABLE,
    "DATA_LOSS": Reason.LOG_FORK,
    "UNAUTHENTICATED": Reason.UNAUTHENTICATED,
}
"""The reason for each gRPC code, if the peer sent no known reason. Other codes map to INTERNAL."""


def status_of(exc: IntertieError) -> status_pb2.Status:
    """Convert an error to a status. Long texts and long lists of violations are truncated."""
    fields = [FieldViolation(f.field[:_MAX_TEXT], f.description[:_MAX_TEXT]) for f in exc.fields]
    status = _status(exc, fields)
    while status.ByteSize() > MAX_STATUS_BYTES and fields:
        fields = fields[: len(fields) // 2]
        status = _status(exc, fields)
    return status


def _status(exc: IntertieError, fields: Sequence[FieldViolation]) -> status_pb2.Status:
    metadata = dict(exc.metadata)
    if exc.remedy:
        metadata[REMEDY] = exc.remedy
    details: list[Message] = [
        error_details_pb2.ErrorInfo(reason=exc.reason.value, domain=DOMAIN, metadata=metadata)
    ]
    if fields:
        details.append(_bad_request(fields))
    if exc.entry.code == "FAILED_PRECONDITION":
        details.append(_precondition(exc))
    if exc.reason is Reason.QUOTA_EXCEEDED:
        details.append(_quota(exc))
    if exc.retry_after_ms is not None:
        details.append(_retry(exc.retry_after_ms))
    status = status_pb2.Status(code=_NUMBERS[exc.entry.code], message=str(exc)[:_MAX_MESSAGE])
    for detail in details:
        status.details.add().Pack(detail)
    return status


def error_of(status: status_pb2.Status) -> IntertieError:
    """Convert a status to an error. An unknown reason falls back to one based on the code."""
    info = error_details_pb2.ErrorInfo()
    fields: list[FieldViolation] = []
    retry_after_ms: int | None = None
    for detail in status.details:
        if detail.Is(error_details_pb2.ErrorInfo.DESCRIPTOR):
            _unpack(detail, info)
        elif detail.Is(error_details_pb2.BadRequest.DESCRIPTOR):
            bad = error_details_pb2.BadRequest()
            _unpack(detail, bad)
            fields += [FieldViolation(v.field, v.description) for v in bad.field_violations]
        elif detail.Is(error_details_pb2.RetryInfo.DESCRIPTOR):
            retry = error_details_pb2.RetryInfo()
            _unpack(detail, retry)
            retry_after_ms = retry.retry_delay.ToMilliseconds()
    if any(violation.field == f"metadata {CLOCK_KEY}" for violation in fields):
        return version_error("The server", 1, 1)  # Only protocol 1 has this field name.
    metadata = dict(info.metadata)
    remedy = metadata.pop(REMEDY, "")
    return error(
        _reason(info, status, metadata),
        status.message.removesuffix(remedy).rstrip(),
        remedy=remedy,
        fields=fields,
        metadata=metadata,
        retry_after_ms=retry_after_ms,
    )


def _reason(
    info: error_details_pb2.ErrorInfo, status: status_pb2.Status, metadata: dict[str, str]
) -> Reason:
    if info.domain == DOMAIN and info.reason in Reason.__members__:
        return Reason(info.reason)
    if info.reason:
        metadata.setdefault("peer_reason", info.reason)
    return FALLBACK.get(_NAMES.get(status.code, "UNKNOWN"), Reason.INTERNAL)


def _unpack(detail: Any, into: Message) -> None:
    # Ignore malformed details; the code and the message are still useful.
    try:
        detail.Unpack(into)
    except DecodeError:
        into.Clear()


def _bad_request(fields: Sequence[FieldViolation]) -> error_details_pb2.BadRequest:
    bad = error_details_pb2.BadRequest()
    for violation in fields:
        bad.field_violations.add(field=violation.field, description=violation.description)
    return bad


def _precondition(exc: IntertieError) -> error_details_pb2.PreconditionFailure:
    failure = error_details_pb2.PreconditionFailure()
    failure.violations.add(
        type=exc.reason.value,
        subject=exc.metadata.get("resource", ""),
        description=exc.message[:_MAX_TEXT],
    )
    return failure


def _quota(exc: IntertieError) -> error_details_pb2.QuotaFailure:
    failure = error_details_pb2.QuotaFailure()
    failure.violations.add(
        subject=exc.metadata.get("resource", ""), description=exc.message[:_MAX_TEXT]
    )
    return failure


def _retry(after_ms: int) -> error_details_pb2.RetryInfo:
    retry = error_details_pb2.RetryInfo()
    retry.retry_delay.FromMilliseconds(after_ms)
    return retry
