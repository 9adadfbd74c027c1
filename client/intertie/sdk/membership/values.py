"""Join tokens, join requests and identities. Timestamps are UTC milliseconds; 0 means unknown."""

import re
from enum import StrEnum
from typing import Any

from intertie.api.federation.v1 import (
    credential_service_pb2,
    enrollment_service_pb2,
    join_pb2,
    region_service_pb2,
)
from intertie.api.regional.v1 import enrollment_service_pb2 as regional_pb2
from intertie.base.values import Value
from intertie.errors import invalid
from intertie.identity.join_string import Purpose
from intertie.identity.requests import JoinState
from intertie.model.members import MemberRemoval
from intertie.wire.mapping import mapper

_TOKEN_CHARACTERS = re.compile(r"[\w.@:%\[\]-]*")


class JoinToken(Value, frozen=True, kw_only=True):
    """A join token. The secret `token` is set only in the response to its creator."""

    name: str
    purpose: Purpose
    token: str = ""
    subject: str = ""
    expires_ms: int = 0
    max_uses: int = 1
    uses: int = 0
    pre_approved: bool = False
    networks: tuple[str, ...] = ()
    creator: str = ""
    created_ms: int = 0
    revoked: bool = False
    endpoints: tuple[str, ...] = ()
    warning: str = ""

    def __post_init__(self) -> None:
        """Root pastes the token into a shell, so a server must not hide a command in it."""
        if not _TOKEN_CHARACTERS.fullmatch(self.token):
            raise invalid(
                "token",
                "the server sent characters that are unsafe in a shell. Either its "
                "enrollment.join_endpoints are invalid, or it is compromised",
            )

    def __rich_repr__(self) -> list[tuple[str, Any]]:
        """Keep the secret out of logs and tracebacks."""
        return [("name", self.name)]

    def __repr__(self) -> str:
        return f"JoinToken(name={self.name!r})"

    @property
    def id(self) -> str:
        """The name without the `joinTokens/` prefix."""
        return self.name.removeprefix("joinTokens/")


class Credentials(Value, frozen=True, kw_only=True):
    """A certificate with its chain and trust anchors, in PEM."""

    cert_pem: bytes
    chain_pem: bytes = b""
    trust_pem: bytes = b""
    region_trust_pem: bytes = b""
    serial: str = ""
    expires_ms: int = 0
    join_endpoints: tuple[str, ...] = ()


class Credential(Value, frozen=True, kw_only=True):
    """A login or a service account. `secret` is set only in the response to its creator."""

    name: str
    kind: str
    subject: str
    state: str
    creator: str = ""
    created_ms: int = 0
    issued_ms: int = 0
    expires_ms: int = 0
    reason: str = ""
    location: str = ""
    secret: str = ""
    descendant_subjects: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return f"Credential(name={self.name!r})"


class FederationAccess(Value, frozen=True, kw_only=True):
    """The endpoints and public keys that a new member needs to use the federation."""

    trust_domain: str
    endpoints: tuple[str, ...] = ()
    grant_keys: tuple[str, ...] = ()
    witnesses: tuple[str, ...] = ()
    price_version: str = ""
    currency: str = ""


class Join(Value, frozen=True, kw_only=True):
    """A join request and its outcome."""

    name: str
    purpose: Purpose
    state: JoinState | None = None
    subject: str = ""
    key_sha256: str = ""
    jurisdiction: str = ""
    hosts: tuple[str, ...] = ()
    software: str = ""
    address: str = ""
    inviter: str = ""
    created_ms: int = 0
    decided_ms: int = 0
    decider: str = ""
    reason: str = ""
    credentials: Credentials | None = None
    federation: FederationAccess | None = None

    @property
    def id(self) -> str:
        """The name without the `joins/` prefix."""
        return self.name.removeprefix("joins/")

    @property
    def region(self) -> str:
        """The region ID, if a region made the request."""
        return self.subject.removeprefix("spiffe://").partition(".")[0]


class Enrollment(Value, frozen=True, kw_only=True):
    """The credentials and settings that a node receives when it joins."""

    subject: str
    credentials: Credentials | None = None
    region: str = ""
    trust_domain: str = ""
    jurisdiction: str = ""
    endpoints: tuple[str, ...] = ()


class Ban(Value, frozen=True, kw_only=True):
    """A banned SPIFFE ID or certificate serial. `banner` is the identity that banned it."""

    subject: str = ""
    serial: str = ""
    reason: str = ""
    banned_by: str = ""
    created_ms: int = 0
    removal: MemberRemoval | None = None


class IssuedIdentity(Value, frozen=True, kw_only=True):
    """The newest certificate of a SPIFFE ID."""

    subject: str
    key_sha256: str = ""
    serial: str = ""
    issued_ms: int = 0
    expires_ms: int = 0
    banned: bool = False
    location: str = ""


class LogKeyProof(Value, frozen=True, kw_only=True):
    """A signature with a region's metering key, which authenticates a rejoin request."""

    region: str
    signed_ms: int
    signature: bytes


class DrainState(StrEnum):
    """The state of a drain."""

    RUNNING = "RUNNING"
    DONE = "DONE"
    CANCELLED = "CANCELLED"


class Drain(Value, frozen=True, kw_only=True):
    """An operation that moves guest runs out of a region. `deadline_ms` 0 means no deadline."""

    name: str
    state: DrainState
    guests: int = 0
    guests_left: int = 0
    guests_waited_for: int = 0
    deadline_ms: int = 0
    leave: bool = False
    reason: str = ""
    creator: str = ""
    created_ms: int = 0
    ended_ms: int = 0
    discard_data: bool = False
    handover_tasks: int = 0
    handover_secrets: int = 0
    handover_bytes: int = 0
    handover_problem: str = ""

    @property
    def region(self) -> str:
        """The region ID."""
        return self.name.split("/")[1]


class WhoAmI(Value, frozen=True, kw_only=True):
    """The caller's identity as a server sees it."""

    subject: str
    role: str
    project: str = ""
    region: str = ""
    serial: str = ""
    expires_ms: int = 0
    location: str = ""


TOKEN = mapper(JoinToken, join_pb2.JoinToken)
JOIN = mapper(Join, join_pb2.Join)
CREDENTIALS = mapper(Credentials, join_pb2.Credentials)
CREDENTIAL = mapper(Credential, credential_service_pb2.Credential)
ENROLLMENT = mapper(Enrollment, regional_pb2.Enrollment)
BAN = mapper(Ban, enrollment_service_pb2.Ban)
IDENTITY = mapper(IssuedIdentity, enrollment_service_pb2.IssuedIdentity)
DRAIN = mapper(Drain, region_service_pb2.Drain)
WHO_AM_I = mapper(WhoAmI, enrollment_service_pb2.WhoAmIResponse)
