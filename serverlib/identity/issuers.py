"""A role counts only from its own issuer (ADR 11).

A port that serves several roles has several trust anchors. TLS accepts any name under any of them,
and does not report which one it used. So the chain is followed again, to the anchor of the role.
TLS has already checked the validity periods and the name constraints.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from cryptography import x509
from cryptography.x509.oid import NameOID

from intertie.identity.authority import is_issued_by, region_ca_name


@dataclass(frozen=True, slots=True, kw_only=True)
class TrustAnchors:
    """The CAs from which a server accepts its callers, as PEM. Each may be empty.

    Attributes:
        trust_domain: The federation's trust domain.
        federation: Certifies replicas, users, administrators, billing systems and witnesses.
        region: The server's own region, or None.
        own_region: Certifies the scheduler, operators and nodes of `region`.
        other_regions: Certifies the CAs of all other regions.
    """

    trust_domain: str
    federation: bytes = b""
    region: str | None = None
    own_region: bytes = b""
    other_regions: bytes = b""

    def accept(self, region: str | None, chain_pem: bytes) -> bool:
        """Return whether a chain, leaf first, is from a region's CA, or else the federation's."""
        try:
            chain = x509.load_pem_x509_certificates(chain_pem)
            names = chain[0].issuer.get_attributes_for_oid(NameOID.COMMON_NAME)
        except ValueError, x509.InvalidVersion:
            return False
        if region is None:
            return _leads_to(chain, self.federation)
        if [name.value for name in names] != [region_ca_name(region, self.trust_domain)]:
            return False
        return _leads_to(chain, self.own_region if region == self.region else self.other_regions)


def _leads_to(chain: Sequence[x509.Certificate], anchors_pem: bytes) -> bool:
    """Follow a chain in the order in which it was sent, so that the time is linear."""
    anchors = x509.load_pem_x509_certificates(anchors_pem) if anchors_pem else []
    path = [chain[0]]
    for cert in chain[1:]:
        if _is_ca(cert) and is_issued_by(path[-1], cert):
            path.append(cert)
    return any(is_issued_by(cert, anchor) for cert in path for anchor in anchors)


def _is_ca(cert: x509.Certificate) -> bool:
    try:
        return cert.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except ValueError, x509.ExtensionNotFound, x509.DuplicateExtension:
        return False
