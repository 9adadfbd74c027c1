"""Convert join requests and issued certificates for the enrollment services."""

from collections.abc import Iterable

from intertie.api.federation.v1 import join_pb2 as pb
from intertie.errors import invalid
from intertie.identity.join_string import Purpose
from intertie.identity.requests import JoinRequest
from intertie.wire.join import PURPOSE_PREFIX
from intertie.wire.scalars import fill_timestamp
from serverlib.identity.issuance import Issuance


def purpose_from_pb(value: int, where: str = "purpose") -> Purpose:
    """Convert a purpose. Raises INVALID_FIELD if it is unset or unknown."""
    try:
        name = pb.JoinPurpose.Name(value)
        return Purpose(name.removeprefix(PURPOSE_PREFIX).lower())
    except ValueError:
        raise invalid(where, "must be REGION, NODE, CLIENT, ADMIN or BILLING.") from None


def serial_of(text: str) -> str:
    """Normalize a hex serial, which may contain colons. Raises INVALID_FIELD."""
    try:
        return f"{int(text.replace(':', ''), 16):x}"
    except ValueError:
        raise invalid("serial", f"{text[:60]!r} is not a hexadecimal number.") from None


def request_to_pb(request: JoinRequest) -> pb.Join:
    """Convert a region's join request, without credentials."""
    message = pb.Join(
        name=f"joins/{request.id}",
        purpose=pb.JOIN_PURPOSE_REGION,
        state=f"JOIN_STATE_{request.state.name}",
        subject=request.subject,
        key_sha256=request.key_sha256,
        jurisdiction=request.jurisdiction,
        hosts=request.hosts,
        software=request.software,
        address=request.address,
        inviter=request.inviter,
        decider=request.decider,
        reason=request.reason,
    )
    fill_timestamp(request.created_ms, message.create_time)
    if request.decided_ms:
        fill_timestamp(request.decided_ms, message.decide_time)
    return message


def credentials_to_pb(
    issuance: Issuance,
    trust_pem: bytes,
    region_trust_pem: bytes = b"",
    join_endpoints: Iterable[str] = (),
) -> pb.Credentials:
    """Convert an issued certificate, adding its trust anchors."""
    message = pb.Credentials(
        cert_pem=issuance.cert_pem.encode(),
        chain_pem=issuance.chain_pem.encode(),
        trust_pem=trust_pem,
        region_trust_pem=region_trust_pem,
        serial=issuance.serial,
        join_endpoints=filter(None, join_endpoints),
    )
    fill_timestamp(issuance.expires_ms, message.expire_time)
    return message
