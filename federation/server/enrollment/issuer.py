"""Issue CA certificates to regions and leaf certificates to users."""

from collections.abc import Callable

from cryptography.hazmat.primitives.asymmetric import ec

from intertie.base.interfaces import Clock
from intertie.errors import invalid
from intertie.identity.authority import Authority, region_issuer, root_pin, sign_regional, to_pem
from intertie.identity.public_keys import key_from_text
from intertie.identity.requests import JoinRequest
from intertie.identity.spiffe import parse
from serverlib.enrollment.issuing import issue_leaf
from serverlib.identity.issuance import Issuance


class CertificateIssuer:
    """Signs certificates. The caller is responsible for authorization.

    Args:
        authority: Returns the root CA or, so that the root can stay offline, an intermediate.
        clock: Sets the validity period.
    """

    def __init__(self, authority: Callable[[], Authority], clock: Clock) -> None:
        assert authority().region is None, "expected the federation's CA"
        self._authority = authority
        self._clock = clock
        self.trust_domain = authority().federation

    @property
    def authority(self) -> Authority:
        """The current CA."""
        return self._authority()

    @property
    def pin(self) -> str:
        """The hash of the root's key, by which a new member verifies the server."""
        return root_pin(self.authority.root)

    @property
    def trust_pem(self) -> bytes:
        """The trust anchors of the federation."""
        return self.authority.trust_pem

    def issue_region_ca(self, request: JoinRequest) -> Issuance:
        """Issue a region's CA certificate, constrained to the region's own names."""
        now, authority = self._clock.now(), self.authority
        key = key_from_text(request.key_pem)
        cert = sign_regional(authority, request.region, key, now, hosts=request.hosts)
        return Issuance(
            subject=request.subject,
            key_sha256=request.key_sha256,
            serial=f"{cert.serial_number:x}",
            issued_ms=now.utc_ms,
            expires_ms=int(cert.not_valid_after_utc.timestamp()) * 1000,
            cert_pem=to_pem(cert).decode(),
            chain_pem=to_pem(*region_issuer(authority).chain).decode(),
            token_id=request.id,
        )

    def issue_leaf_for(
        self, subject: str, key: ec.EllipticCurvePublicKey, location: str
    ) -> Issuance:
        """Issue a leaf certificate to a user or a program."""
        if parse(subject, self.trust_domain).region is not None:
            raise invalid("subject", f"{subject} is issued by its region.")
        return issue_leaf(self.authority, subject, key, self._clock.now(), "", location=location)
