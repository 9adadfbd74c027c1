"""Parse and format Intertie's SPIFFE IDs, and derive the role from the path.

This follows the SPIFFE-ID standard, sections 2.1 to 2.3. Only the path forms defined below are
accepted, so no ID is ambiguous.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from intertie.errors import IntertieError, Reason, error
from intertie.model.names import TRUST_DOMAIN

MAX_ID_BYTES = 2048
"""SPIFFE-ID section 2.3: implementations must support IDs of up to 2048 bytes."""

_REGION = re.compile(r"[a-z][a-z0-9-]{1,30}")
NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")

RESERVED_REGIONS = frozenset(
    {"federation", "admin", "project", "billing", "billing-reader", "witness", "here"}
)
"""A region with one of these names could issue the host names of federation identities."""


class Role(StrEnum):
    """The role of an identity. It is determined only by the path of the SPIFFE ID."""

    FEDERATION = "federation"
    ADMIN = "admin"
    PROJECT = "project"
    BILLING = "billing"
    BILLING_READER = "billing-reader"
    """Reads all that `billing` reads, and changes nothing."""
    WITNESS = "witness"
    SCHEDULER = "scheduler"
    OPERATOR = "operator"
    NODE = "node"
    ANONYMOUS = "anonymous"
    """A peer without a certificate. Accepted only on a join port."""


_FEDERATION_PATHS: Mapping[str, Role] = {
    "federation": Role.FEDERATION,
    "admin": Role.ADMIN,
    "project": Role.PROJECT,
    "billing": Role.BILLING,
    "billing-reader": Role.BILLING_READER,
    "witness": Role.WITNESS,
}
_REGION_PATHS: Mapping[str, Role] = {
    "scheduler": Role.SCHEDULER,
    "operator": Role.OPERATOR,
    "node": Role.NODE,
}
_SEGMENTS: Mapping[Role, int] = {Role.SCHEDULER: 1, Role.PROJECT: 3}

SPENDING_ROLES = frozenset({Role.ADMIN, Role.BILLING})
"""Roles that change what any payer owes: they close periods, issue credits and edit accounts."""

BILLING_READ_ROLES = SPENDING_ROLES | {Role.BILLING_READER}
"""Roles that read the usage, charges and invoices of all payers."""

RENEWED_BY_FEDERATION = BILLING_READ_ROLES | {Role.PROJECT, Role.WITNESS}
"""Roles that renew their certificates at the federation's enrollment service."""

SERVING_ROLES = frozenset({Role.FEDERATION, Role.SCHEDULER, Role.WITNESS})
"""Roles that accept connections. Only their certificates may contain extra host names."""


@dataclass(frozen=True, slots=True)
class SpiffeId:
    """A parsed `spiffe://<trust_domain>/<path>`."""

    trust_domain: str
    path: str
    role: Role
    name: str
    project: str | None = None
    region: str | None = None

    def __str__(self) -> str:
        return f"spiffe://{self.trust_domain}/{self.path}"

    @property
    def dns_name(self) -> str:
        """A DNS name for this ID, for TLS libraries that verify only host names.

        It is the reversed path under the trust domain, so a region's name constraint covers it.
        """
        return ".".join([*reversed(self.path.split("/")), self.trust_domain])

    @property
    def dns_names(self) -> tuple[str, ...]:
        """All DNS names of the ID: its own and, for a replica, the one all replicas share."""
        if self.role is Role.FEDERATION:
            return self.dns_name, federation_dns_name(self.trust_domain)
        return (self.dns_name,)


def federation_dns_name(trust_domain: str) -> str:
    """Return the DNS name that all replicas share."""
    return f"federation.{trust_domain}"


def region_trust_domain(region: str, trust_domain: str) -> str:
    """Return a region's trust domain. Raises IDENTITY_INVALID for an invalid region ID."""
    if not _REGION.fullmatch(region) or region in RESERVED_REGIONS:
        raise _invalid(
            f"region ID {region!r}",
            "must match [a-z][a-z0-9-]{1,30} and be unreserved",
            f"Choose another ID. These are reserved: {', '.join(sorted(RESERVED_REGIONS))}.",
        )
    return f"{region}.{check_trust_domain(trust_domain)}"


def check_trust_domain(trust_domain: str) -> str:
    """Return the trust domain if it is valid. Raises IDENTITY_INVALID otherwise."""
    if not TRUST_DOMAIN.fullmatch(trust_domain):
        raise _invalid(f"trust domain {trust_domain!r}", "must be lower-case DNS labels")
    return trust_domain


def parse(text: str, federation: str) -> SpiffeId:
    """Parse an ID in the trust domain `federation` or in one of its regions.

    Raises:
        IntertieError: IDENTITY_INVALID if the ID does not match one of the known forms.
    """
    if len(text) > MAX_ID_BYTES:
        raise _invalid(f"SPIFFE ID of {len(text)} bytes", f"must have at most {MAX_ID_BYTES}")
    if not text.startswith("spiffe://"):
        raise _invalid(f"SPIFFE ID {text!r}", "must start with spiffe://")
    trust_domain, slash, path = text.removeprefix("spiffe://").partition("/")
    if not slash:
        raise _invalid(f"SPIFFE ID {text!r}", "must have a path")
    if trust_domain == federation:
        return _with_path(trust_domain, path, _FEDERATION_PATHS, region=None)
    region, dot, rest = trust_domain.partition(".")
    if not dot or rest != federation:
        raise _invalid(f"trust domain {trust_domain!r}", f"must be {federation} or a region of it")
    region_trust_domain(region, federation)
    return _with_path(trust_domain, path, _REGION_PATHS, region=region)


def _with_path(
    trust_domain: str, path: str, roles: Mapping[str, Role], region: str | None
) -> SpiffeId:
    segments = path.split("/")
    role = roles.get(segments[0])
    if role is None or len(segments) != _SEGMENTS.get(role, 2):
        raise _invalid(f"path /{path} in trust domain {trust_domain}", "does not match any role")
    for segment in segments[1:]:
        if not NAME.fullmatch(segment):
            raise _invalid(
                f"path /{path}",
                "names must have 1 to 63 characters: a-z, 0-9 and inner hyphens",
                f"Use a different name instead of {segment[:63]!r}.",
            )
    project = segments[1] if role is Role.PROJECT else None
    return SpiffeId(trust_domain, path, role, segments[-1], project, region)


def _invalid(what: str, rule: str, remedy: str = "") -> IntertieError:
    return error(
        Reason.IDENTITY_INVALID,
        f"{what}: {rule}.",
        remedy=remedy or "Use one of the ID forms listed in docs/operate/security.md.",
    )
