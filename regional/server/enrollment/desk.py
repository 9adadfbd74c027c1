"""What enrolment stands on: the registry, the region's CA, what a node is told.

A region without its CA's key at hand serves the methods all the same and says what is missing.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from intertie.api.federation.v1 import join_pb2
from intertie.enrollment.bans import BanList
from intertie.enrollment.issuance import Issuance
from intertie.enrollment.public_keys import key_digest
from intertie.enrollment.registry import Registry
from intertie.enrollment.throttle import JoinThrottle
from intertie.errors import Reason, error, invalid
from intertie.pki.authority import Authority, region_trust_pem, root_pin
from intertie.pki.issue import issue
from intertie.pki.spiffe import Role, SpiffeId, parse
from intertie.ports import Clock, IdSource
from intertie.wire.join import credentials_to_pb
from regional.config import Config


@dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    """What a node must know of the region."""

    region: str
    trust_domain: str
    jurisdiction: str
    endpoints: Sequence[str]
    join_endpoints: Sequence[str]

    @classmethod
    def of(cls, config: Config, address: str, join_address: str) -> "Site":
        """By the configuration; where it names no endpoints, where we serve."""
        return cls(
            region=config.region,
            trust_domain=config.trust_domain,
            jurisdiction=config.jurisdiction,
            endpoints=config.enrollment.endpoints or (address,),
            join_endpoints=config.enrollment.join_endpoints or (join_address,),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Desk:
    """See the module's text."""

    registry: Registry
    bans: BanList
    site: Site
    clock: Clock
    ids: IdSource
    signing: Authority | None = None
    guesses: JoinThrottle = field(default_factory=JoinThrottle)

    @property
    def authority(self) -> Authority:
        """The region's CA. Raises CONFIG_INVALID where its key is not at hand."""
        if self.signing is None:
            raise error(
                Reason.CONFIG_INVALID,
                "This scheduler holds no key to certify nodes with.",
                remedy="Set enrollment.ca_dir and enrollment.listen in its configuration.",
            )
        return self.signing

    @property
    def pin(self) -> str:
        """The hash of this region's CA key, by which a joining node verifies the server."""
        return root_pin(self.authority.cert)

    def credentials(self, issuance: Issuance) -> join_pb2.Credentials:
        """Return a certificate with the trust anchors of the federation and of this region."""
        root_pem = self.authority.root.public_bytes(serialization.Encoding.PEM)
        return credentials_to_pb(issuance, root_pem, region_trust_pem(self.authority))

    def node(self, id_: str) -> SpiffeId:
        """The SPIFFE ID of a node. Raises IDENTITY_INVALID for what is no node id."""
        domain = f"{self.site.region}.{self.site.trust_domain}"
        return parse(f"spiffe://{domain}/node/{id_}", self.site.trust_domain)

    def own(self, name: str) -> str:
        """The SPIFFE ID of a node or operator of ours, from `nodes/ID` or itself.

        Raises:
            IntertieError: IDENTITY_INVALID, INVALID_FIELD.
        """
        if name.startswith("nodes/"):
            return str(self.node(name.removeprefix("nodes/")))
        found = parse(name, self.site.trust_domain)
        if found.region != self.site.region or found.role not in (Role.NODE, Role.OPERATOR):
            raise invalid(
                "subject",
                f"{found} is no node or operator of {self.site.region}.",
                remedy="Ask an administrator of the federation to ban others.",
            )
        return str(found)

    def leaf(self, subject: str, key: ec.EllipticCurvePublicKey, token_id: str = "") -> Issuance:
        """Issue a leaf to a node or an operator."""
        now = self.clock.now()
        issued = issue(self.authority, parse(subject, self.site.trust_domain), key, now)
        return Issuance(
            subject=subject,
            key_sha256=key_digest(key),
            serial=issued.serial,
            issued_ms=now.utc_ms,
            expires_ms=issued.not_after_ms,
            cert_pem=issued.cert_pem.decode(),
            chain_pem=issued.chain_pem.decode(),
            token_id=token_id,
        )
