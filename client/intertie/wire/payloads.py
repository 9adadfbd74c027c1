"""A stored payload: a `TaskSpec` message, exactly as its client serialized it (ADR 43).

So a client in any language can compute the digest, and need not trust a gateway for it.
"""

import hashlib
from typing import Any

from google.protobuf.message import DecodeError

from intertie.api.declared import PAYLOAD
from intertie.api.federation.v1 import task_spec_pb2 as pb
from intertie.errors import Reason, error, invalid
from intertie.model.spec import TaskSpec
from intertie.model.validate.counts import check_counts
from intertie.rules.residency.payload import (
    payload_features,
    with_payload,
    without_payload,
)
from intertie.wire.canonical import check_size
from intertie.wire.strictness import check_known
from intertie.wire.tasks import spec_from_pb, spec_to_pb


def encode_payload(spec: TaskSpec) -> bytes:
    """Serialize a complete spec that has a salt."""
    return spec_to_pb(spec).SerializeToString()


def decode_payload(data: bytes) -> TaskSpec:
    """Decode a payload. Raises TOO_LARGE, UNKNOWN_FIELD or INVALID_FIELD."""
    check_size(data)
    try:
        message = pb.TaskSpec.FromString(data)
    except DecodeError:
        raise invalid("serialized_spec", "is not a TaskSpec in protobuf's binary format") from None
    check_counts(message)
    check_known(message, "serialized_spec")
    return spec_from_pb(message)


def metadata_message(data: bytes, spec: TaskSpec, region: str) -> pb.TaskSpec:
    """Return the spec for CreateTask, given a valid payload, its value and the region that has it.

    The routing metadata stays exactly as the client wrote it, so that the client can compare it.
    """
    message = pb.TaskSpec.FromString(data)
    metadata = without_payload(spec)
    _replace_payload(message, spec_to_pb(metadata))
    if spec.matrix:
        message.array = metadata.array
    message.payload.sha256 = hashlib.sha256(data).hexdigest()
    message.payload.regions.append(region)
    message.payload.features.extend(payload_features(spec))
    return message


def _replace_payload(message: Any, placeholders: Any) -> None:  # noqa: ANN401 - any part of a spec
    names = PAYLOAD[message.DESCRIPTOR.name]
    for field, value in message.ListFields():
        if field.name in names:
            message.ClearField(field.name)
        elif field.message_type and field.message_type.name in PAYLOAD:
            other = getattr(placeholders, field.name)
            for pair in zip(value, other, strict=True) if field.is_repeated else [(value, other)]:
                _replace_payload(*pair)
    values = {f.name: value for f, value in placeholders.ListFields() if f.name in names}
    message.MergeFrom(type(message)(**values))


def open_payload(metadata: TaskSpec, data: bytes) -> TaskSpec:
    """Return the complete spec of a task whose payload regions store.

    Args:
        metadata: The spec that the federation has.
        data: The payload, from any source.

    Raises:
        IntertieError: DIGEST_MISMATCH, or PAYLOAD_INVALID if it belongs to other metadata.
    """
    assert metadata.payload is not None, "the federation has the payload"
    if hashlib.sha256(data).hexdigest() != metadata.payload.sha256:
        raise error(Reason.DIGEST_MISMATCH, "The region sent a payload with another digest.")
    spec = with_payload(metadata, decode_payload(data))
    if spec is None:
        raise error(Reason.PAYLOAD_INVALID, "The payload does not match the task's metadata.")
    return spec
