"""The bytes that stand for a spec, and the digests of specs and requests.

A spec travels and is stored as JSON with sorted keys and no spaces. A field at its default is left
out, so that a field of a later version changes no bytes until somebody uses it: N-1 interoperates
in both directions. The price: a default is as fixed as a name. The SHA-256 of the bytes is what
grants and orders cite. Bytes that are not canonical are refused, fields of a newer version with
them: a region that ignored a field could break a bound that the submitter set.
"""

import hashlib

import msgspec
from google.protobuf.message import Message

from intertie.bare import bare
from intertie.errors import CallerError, IntertieError, Reason, error, invalid
from intertie.model.names import REQUEST_ID
from intertie.model.spec import TaskSpec
from intertie.model.validate.limits import MAX_SPEC_BYTES

_SHOWN = 200
"""Characters of what is wrong with bytes: it may quote all of them."""
_ENCODER = msgspec.json.Encoder(order="sorted")
_DECODER: msgspec.json.Decoder[TaskSpec] = msgspec.json.Decoder(TaskSpec)


def encode_spec(spec: TaskSpec) -> bytes:
    """The canonical bytes of a spec."""
    return _ENCODER.encode(bare(spec))


def decode_spec(data: bytes) -> TaskSpec:
    """The spec of canonical bytes; INVALID_FIELD `spec` for all other bytes."""
    spec = read_spec(data)
    if encode_spec(spec) != data:
        raise _not_canonical()
    return spec


def read_spec(data: bytes) -> TaskSpec:
    """The spec of a client's bytes; INVALID_FIELD `spec` if something in them says nothing to us.

    Clients send the canonical bytes. A default that they spell out is not always noticed, for to
    look for each costs more than all the rest, and does no harm: what travels on is encoded again.
    """
    try:
        spec = _DECODER.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError, CallerError) as fault:
        raise invalid("spec", f"is no canonical spec: {str(fault)[:_SHOWN]}") from None
    if _ENCODER.encode(spec) != data:
        raise _not_canonical()
    return spec


def check_size(data: bytes) -> None:
    """Refuse the bytes of a spec that no link could carry on, with TOO_LARGE."""
    if len(data) > MAX_SPEC_BYTES:
        raise error(
            Reason.TOO_LARGE,
            f"spec: {len(data)} bytes; the limit is {MAX_SPEC_BYTES}.",
            remedy="Pack many files into an archive, and put long texts into files.",
        )


def _not_canonical() -> IntertieError:
    return invalid(
        "spec",
        "is no canonical spec: a field is unknown, at its default, or out of order",
        remedy="Update the older side.",
    )


def spec_sha256(spec: TaskSpec) -> str:
    """SHA-256 of the canonical bytes, lower-case hex."""
    return hashlib.sha256(encode_spec(spec)).hexdigest()


def request_digest(request: Message) -> str:
    """What a request_id stands for: SHA-256 over the request as it was sent, before any default.

    The request_id itself is part of the bytes: two digests are only ever compared under one id.
    Unknown fields count, so that a retry by a newer client is the same request only if it is the
    same.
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
