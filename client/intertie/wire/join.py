"""Converters for join requests and credentials."""

from intertie.api.federation.v1 import join_pb2 as pb
from intertie.errors import invalid
from intertie.identity.issue import Issued
from intertie.identity.join_string import Purpose
from intertie.wire.scalars import FieldError, ms_of_timestamp

PURPOSE_PREFIX = "JOIN_PURPOSE_"


def purpose_to_pb(purpose: Purpose) -> str:
    """Return the name of the protobuf enum value, which message constructors accept."""
    return PURPOSE_PREFIX + purpose.name


def issued_from_pb(message: pb.Credentials) -> Issued:
    """Convert credentials into the form that `write_identity` takes."""
    try:
        not_after_ms = ms_of_timestamp(message.expire_time)
    except FieldError as exc:
        raise invalid("credentials.expire_time", exc.text) from None
    return Issued(
        cert_pem=message.cert_pem,
        chain_pem=message.chain_pem,
        trust_pem=message.trust_pem,
        region_trust_pem=message.region_trust_pem,
        join_endpoints=tuple(message.join_endpoints),
        serial=message.serial,
        not_after_ms=not_after_ms,
    )
