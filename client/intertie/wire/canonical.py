"""The canonical encoding of a task spec, and the digests of specs and requests (ADR 5).

A spec is sent and stored as JSON with sorted keys and no spaces. Fields with their default value
are omitted, so a new field changes no bytes until it is used. As a result, neither names nor
defaults can ever change. Grants and start commands refer to the SHA-256 of these bytes.

Non-canonical bytes and unknown fields are rejected, because a region that ignored a field could
violate a constraint of the task.
"""

import hashlib

import msgspec
from google.protobuf.message import Message

from intertie.base.sparse import without_defaults
from intertie.errors import CallerError, IntertieError, Reason, error, invalid
from intertie.model.names import REQUEST_ID
from intertie.model.spec import TaskSpec
from intertie.model.validate.counts import check_counts
from intertie.model.validate.limits import MAX_SPEC_BYTES

_MAX_ERROR_CHARS = 200
"""Maximum length of a decoder's error message, which may quote the whole input."""
_SMALL_BYTES = 4_096
"""A smaller spec is encoded quickly, however many entries it has."""
_ENCODER = msgspec.json.Encoder(order="sorted")
_DECODER: msgspec.json.Decoder[TaskSpec] = msgspec.json.Decoder(TaskSpec)


def encode_spec(spec: TaskSpec) -> bytes:
    """Return the canonical bytes of a spec."""
    return _ENCODER.encode(without_defaults(spec))


def decode_spec(data: bytes) -> TaskSpec:
    """Decode canonical bytes. Raises INVALID_FIELD for any other input."""
    spec = read_spec(data)
    if encode_spec(spec) != data:
        raise _not_canonical()
    return spec


def read_spec(data: bytes) -> TaskSpec:
    """Decode a spec from a client. Raises INVALID_FIELD for malformed input or unknown fields.

    This is faster than `decode_spec`, but may accept an explicit default value. That is harmless,
    because the spec is encoded again before it is forwarded.
    """
    try:
        spec = _DECODER.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError, CallerError) as exc:
        raise invalid("spec", f"is not a canonical spec: {str(exc)[:_MAX_ERROR_CHARS]}") from None
    if len(data) > _SMALL_BYTES:
        check_counts(spec)
    if _ENCODER.encode(spec) != data:
        raise _not_canonical()
    return spec


def check_size(data: bytes) -> None:
    """Raise TOO_LARGE if an encoded spec does not fit into a session message."""
    if len(data) > MAX_SPEC_BYTES:
        raise error(
            Reason.TOO_LARGE,
            f"spec: {len(data)} bytes; the limit is {MAX_SPEC_BYTES}.",
            remedy="Pack many files into an archive, and put long texts into files.",
        )


def _not_canonical() -> IntertieError:
    return invalid(
        "spec",
        "is not a canonical spec: a field is unknown, at its default, or out of order",
        remedy="Update the older side.",
    )


def spec_sha256(spec: TaskSpec) -> str:
    """Return the SHA-256 of the canonical bytes, in lower-case hex."""
    return hashlib.sha256(encode_spec(spec)).hexdigest()


def request_digest(request: Message) -> str:
    """Return the SHA-256 of a request as it was sent, to detect reuse of its request_id.

    The digest includes the request_id, which is harmless because only digests with the same ID are
    compared. It also includes unknown fields from a newer client.
    """
    kind = request.DESCRIPTOR.full_name.encode()
    return hashlib.sha256(kind + b"\0" + request.SerializeToString(deterministic=True)).hexdigest()


def check_request_id(request_id: str) -> None:
    """Raise INVALID_FIELD unless a request ID is a lowercase UUID."""
    if REQUEST_ID.fullmatch(request_id) is None:
        raise invalid(
            "request_id",
            f"{request_id[:60]!r} is not a UUID in lower case",
            remedy="Generate a new UUID for each request, and reuse it for retries.",
        )
