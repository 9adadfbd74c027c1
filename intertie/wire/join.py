"""Converters for join tokens, join requests, bans and credentials."""

from collections.abc import Iterable

from intertie.api.federation.v1 import enrollment_service_pb2 as enrollment_pb
from intertie.api.federation.v1 import join_pb2 as pb
from intertie.enrollment.bans import Ban
from intertie.enrollment.issuance import Issuance
from intertie.enrollment.join_string import Purpose
from intertie.enrollment.requests import JoinRequest
from intertie.enrollment.tokens import Token
from intertie.errors import invalid
from intertie.pki.issue import Issued
from intertie.wire.scalars import FieldError, fill_timestamp, ms_of_timestamp

_PREFIX = "JOIN_PURPOSE_"


def purpose_from_pb(value: int, where: str = "purpose") -> Purpose:
    """Convert a purpose. Raises INVALID_FIELD if it is unset or unknown."""
    try:
        name = pb.JoinPurpose.Name(value)
        return Purpose(name.removeprefix(_PREFIX).lower())
    except ValueError:
        raise invalid(where, "must be REGION, NODE, CLIENT, ADMIN or BILLING.") from None


def purpose_to_pb(purpose: Purpose) -> str:
    """Return the name of the protobuf enum value, which message constructors accept."""
    return _PREFIX + purpose.name


def token_to_pb(token: Token, *, revealed: str = "") -> pb.JoinToken:
    """Convert a token. Pass the join string as `revealed` only in the response to its creator."""
    message = pb.JoinToken(
        name=f"joinTokens/{token.id}",
        purpose=purpose_to_pb(token.purpose),
        token=revealed,
        subject=token.subject,
        max_uses=token.max_uses,
        uses=token.uses,
        pre_approved=token.pre_approved,
        networks=token.networks,
        creator=token.creator,
        revoked=token.revoked,
    )
    fill_timestamp(token.expires_ms, message.expire_time)
    fill_timestamp(token.created_ms, message.create_time)
    return message


def serial_of(text: str) -> str:
    """Normalize a hex serial, which may contain colons. Raises INVALID_FIELD."""
    try:
        return f"{int(text.replace(':', ''), 16):x}"
    except ValueError:
        raise invalid("serial", f"{text[:60]!r} is not a hexadecimal number.") from None


def ban_to_pb(ban: Ban) -> enrollment_pb.Ban:
    """Convert a ban."""
    message = enrollment_pb.Ban(
        subject=ban.subject, serial=ban.serial, reason=ban.reason, banned_by=ban.banned_by
    )
    fill_timestamp(ban.at_ms, message.create_time)
    return message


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
