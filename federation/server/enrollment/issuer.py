"""Issue CA certificates to regions and leaf certificates to users."""

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from intertie.enrollment.issuance import Issuance
from intertie.enrollment.issuing import issue_leaf
from intertie.enrollment.public_keys import key_from_text
from intertie.enrollment.requests import JoinRequest
from intertie.errors import invalid
from intertie.pki.authority import Authority, region_issuer, root_pin, sign_regional
from intertie.pki.spiffe import parse
from intertie.ports import Clock


class CertificateIssuer:
    """Signs certificates. The caller is responsible for authorization.

    Args:
        authority: The root CA or, so that the root can stay offline, an intermediate.
        clock: Sets the validity period.
    """

    def __init__(self, authority: Authority, clock: Clock) -> None:
        assert authority.region is None, "expected the federation's CA"
        self._authority = authority
        self._clock = clock
        self.pin = root_pin(authority.root)
        self.trust_domain = authority.federation
        self.trust_pem = authority.root.public_bytes(serialization.Encoding.PEM)
        self._chain_pem = "".join(
            cert.public_bytes(serialization.Encoding.PEM).decode()
            for cert in region_issuer(authority).chain
        )

    def issue_region_ca(self, request: JoinRequest) -> Issuance:
        """Issue a region's CA certificate, constrained to the region's own names."""
        now = self._clock.now()
        key = key_from_text(request.key_pem)
        cert = sign_regional(self._authority, request.region, key, now, hosts=request.hosts)
        return Issuance(
            subject=request.subject,
            key_sha256=request.key_sha256,
            serial=f"{cert.serial_number:x}",
            issued_ms=now.utc_ms,
            expires_ms=int(cert.not_valid_after_utc.timestamp()) * 1000,
            cert_pem=cert.public_bytes(serialization.Encoding.PEM).decode(),
            chain_pem=self._chain_pem,
            token_id=request.id,
        )

    def issue_leaf_for(
        self, subject: str, key: ec.EllipticCurvePublicKey, token_id: str = ""
    ) -> Issuance:
        """Issue a leaf certificate to a user or a program."""
        if parse(subject, self.trust_domain).region is not None:
            raise invalid("subject", f"{subject} is issued by its region.")
        return issue_leaf(self._authority, subject, key, self._clock.now(), token_id)
