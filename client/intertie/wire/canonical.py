"""The canonical encoding of a task spec, and the digests of specs and requests (ADR 5).

A spec is sent and stored as JSON with sorted keys and no spaces. Fields with their default value
are omitted, so a new field changes no bytes until it is used. As a result, neither names nor
defaults can ever change. Grants and start commands refer to the SHA-256 of these bytes.

Non-canonical bytes and unknown fields are rejected, because a region that ignored a field could
violate a constraint of the task.
"""

import hashlib
from collections.abc import Iterator
from contextlib import suppress

import msgspec
from google.protobuf.message import Message

from intertie.base.sparse import without_defaults
from intertie.base.values import Value
from intertie.errors import CallerError, IntertieError, Reason, error, invalid
from intertie.model.names import REQUEST_ID
from intertie.model.spec import TaskSpec
from intertie.model.validate.counts import check_counts
from intertie.model.validate.limits import MAX_SPEC_BYTES
from intertie.wire.strictness import unknown_error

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
    """Decode canonical bytes. Raises UNKNOWN_FIELD or INVALID_FIELD for any other input."""
    spec = read_spec(data)
    if encode_spec(spec) != data:
        raise _not_canonical()
    return spec


def read_spec(data: bytes) -> TaskSpec:
    """Decode a spec from a client. Raises UNKNOWN_FIELD, or INVALID_FIELD for malformed input.

    This is faster than `decode_spec`, but may accept an explicit default value. That is harmless,
    because the spec is encoded again before it is forwarded.
    """
    try:
        spec = _DECODER.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError, CallerError) as exc:
        raise _not_canonical(str(exc)[:_MAX_ERROR_CHARS]) from None
    if len(data) > _SMALL_BYTES:
        check_counts(spec)
    if _ENCODER.encode(spec) != data:
        # The decoder did not look at an unknown key's bytes.
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            if field := next(_unknown_fields(spec, data, "spec"), ""):
                raise unknown_error(field[:_MAX_ERROR_CHARS], "is an unknown field")
        raise _not_canonical()
    return spec


def _unknown_fields(value: object, data: bytes | msgspec.Raw, path: str) -> Iterator[str]:
    """Yield the path of each key in JSON `data` that its decoded `value` has no field for."""
    if not isinstance(value, Value | tuple) or _ENCODER.encode(value) == bytes(data):
        return
    if isinstance(value, tuple):
        items: list[msgspec.Raw] = msgspec.json.decode(data, type=list[msgspec.Raw])
        for index, (item, raw) in enumerate(zip(value, items, strict=True)):
            yield from _unknown_fields(item, raw, f"{path}[{index}]")
        return
    members: dict[str, msgspec.Raw] = msgspec.json.decode(data, type=dict[str, msgspec.Raw])
    for name, raw in members.items():
        if name in value.__struct_fields__:
            yield from _unknown_fields(getattr(value, name), raw, f"{path}.{name}")
        else:
            yield f"{path}.{name}"


def check_size(data: bytes) -> None:
    """Raise TOO_LARGE if an encoded spec does not fit into a session message."""
    if len(data) > MAX_SPEC_BYTES:
        raise error(
            Reason.TOO_LARGE,
            f"spec: {len(data)} bytes; the limit is {MAX_SPEC_BYTES}.",
            remedy="Pack many files into an archive, and put long texts into files.",
        )


def _not_canonical(problem: str = "a field is at its default, or out of order") -> IntertieError:
    remedy = "If a newer version wrote it, upgrade the side that refused it."
    return invalid("spec", f"is not a canonical spec: {problem}", remedy=remedy)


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
            f"{request_id[:60]!r} is not a UUID in lower case.",
            remedy="Generate a new UUID for each request, and reuse it for retries.",
        )
