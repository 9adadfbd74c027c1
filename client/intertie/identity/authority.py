"""Certificate authorities, in two separate hierarchies (ADR 11).

The federation root certifies replicas and users. The regions root certifies the name-constrained CA
of each region, and only replicas trust it, for client certificates. A region's server is verified
against that region's own CA (`region_trust_pem`).

Keys are ECDSA P-256, which every TLS library accepts; BoringSSL does not enable Ed25519 by default.
The name constraint limits a region to its own trust domain, for URIs and host names. BoringSSL
cannot evaluate IP constraints, so IP addresses are either all allowed or all excluded.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from ipaddress import ip_address, ip_network

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from intertie.base.interfaces import Now
from intertie.identity.profile import BACKDATE_MS, CA_TTL_MS, REGIONAL_CA_TTL_MS
from intertie.identity.spiffe import check_trust_domain, region_trust_domain

ALL_ADDRESSES = (ip_network("0.0.0.0/0"), ip_network("::/0"))
_MAX_COMMON_NAME = 64


@dataclass(frozen=True, slots=True)
class Authority:
    """A certificate authority.

    Attributes:
        key: The private key.
        cert: The CA's certificate.
        chain: The certificates to send after a leaf, without the root.
        root: The federation root. A region's CA has it too, but does not chain to it.
        federation: The federation's trust domain.
        region: The region ID, or None for the federation's CAs.
        region_issuer: For the federation's CAs, the counterpart under the regions root.
        old_roots: Predecessors of `root` that are still trusted (`rotation`).
        old_anchors: For a region's CA, its own predecessors that are still trusted.
    """

    key: ec.EllipticCurvePrivateKey
    cert: x509.Certificate
    chain: tuple[x509.Certificate, ...]
    root: x509.Certificate
    federation: str
    region: str | None
    region_issuer: "Authority | None" = None
    old_roots: tuple[x509.Certificate, ...] = ()
    old_anchors: tuple[x509.Certificate, ...] = ()

    @property
    def trust_pem(self) -> bytes:
        """The root and its predecessors that are still trusted, as PEM."""
        return to_pem(self.root, *self.old_roots)

    @property
    def trust_domain(self) -> str:
        """The trust domain whose IDs this CA issues."""
        if self.region is None:
            return self.federation
        return region_trust_domain(self.region, self.federation)


def new_key() -> ec.EllipticCurvePrivateKey:
    """Generate a P-256 key."""
    return ec.generate_private_key(ec.SECP256R1())


def to_pem(*certificates: x509.Certificate) -> bytes:
    """Encode certificates as PEM."""
    return b"".join(cert.public_bytes(serialization.Encoding.PEM) for cert in certificates)


def utc(ms: int) -> datetime:
    """Convert UTC milliseconds to a datetime in whole seconds, as X.509 requires."""
    return datetime.fromtimestamp(ms // 1000, UTC)


def create_root(federation: str, now: Now) -> Authority:
    """Create the federation root, with the regions root as its `region_issuer`."""
    check_trust_domain(federation)
    root = _root("root", federation, new_key(), now)
    return replace(root, region_issuer=_root("regions root", federation, new_key(), now))


def _root(title: str, federation: str, key: ec.EllipticCurvePrivateKey, now: Now) -> Authority:
    name = _name(f"{title} of {federation}")
    builder = _ca(name, name, key.public_key(), now, CA_TTL_MS, path_length=2)
    # X509-SVID section 4.2 lets a signing certificate name its trust domain. A joining client has
    # only the pin of this key, and takes the trust domain from here.
    uri = x509.UniformResourceIdentifier(f"spiffe://{federation}")
    builder = builder.add_extension(x509.SubjectAlternativeName([uri]), critical=False)
    cert = builder.sign(key, hashes.SHA256())
    return Authority(key, cert, (), cert, federation, None)


def create_intermediate(root: Authority, now: Now) -> Authority:
    """Create an intermediate CA, so that the root's key can stay offline.

    Replicas that enroll regions and users hold it. It can be replaced without changing the root.
    """
    assert root.region is None, "only the federation root can create intermediates"
    assert root.cert == root.root, "an intermediate cannot create intermediates"
    issuer = _intermediate("regions signer", region_issuer(root), now)
    return replace(_intermediate("signer", root, now), region_issuer=issuer)


def region_issuer(authority: Authority) -> Authority:
    """Return the CA that certifies regions on behalf of the federation's root or intermediate."""
    assert authority.region_issuer is not None, "only the federation's CAs certify regions"
    return authority.region_issuer


def _intermediate(title: str, root: Authority, now: Now) -> Authority:
    key = new_key()
    builder = _ca(
        _name(f"{title} of {root.federation}"),
        root.cert.subject,
        key.public_key(),
        now,
        REGIONAL_CA_TTL_MS,
        path_length=1,
    ).add_extension(
        x509.AuthorityKeyIdentifier.from_issuer_public_key(root.key.public_key()), critical=False
    )
    cert = builder.sign(root.key, hashes.SHA256())
    return replace(root, key=key, cert=cert, chain=(cert, *root.chain))


def create_regional(
    root: Authority,
    region: str,
    now: Now,
    *,
    hosts: Sequence[str] = (),
    key: ec.EllipticCurvePrivateKey | None = None,
) -> Authority:
    """Create a region's CA under the regions root.

    Args:
        root: The federation's root or intermediate.
        region: The region ID. The CA is constrained to `<region>.<federation>`.
        now: The time of issue.
        hosts: Additional host names or IP addresses of the region's server.
        key: The region's key. Generated if None.
    """
    assert root.region is None, "only the federation's CAs can create regional CAs"
    key = key or new_key()
    cert = sign_regional(root, region, key.public_key(), now, hosts=hosts)
    chain = (cert, *region_issuer(root).chain)
    return Authority(key, cert, chain, root.root, root.federation, region, old_roots=root.old_roots)


def sign_regional(
    root: Authority,
    region: str,
    public_key: ec.EllipticCurvePublicKey,
    now: Now,
    *,
    hosts: Sequence[str] = (),
) -> x509.Certificate:
    """Issue the CA certificate for a region's public key."""
    domain = region_trust_domain(region, root.federation)
    issuer = region_issuer(root)
    builder = _ca(
        _name(region_ca_name(region, root.federation)),
        issuer.cert.subject,
        public_key,
        now,
        REGIONAL_CA_TTL_MS,
        path_length=0,
    )
    builder = builder.add_extension(_constraint(domain, hosts), critical=True)
    builder = builder.add_extension(
        x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key()), critical=False
    )
    return builder.sign(issuer.key, hashes.SHA256())


def region_ca_name(region: str, federation: str) -> str:
    """Return the common name of a region's CA. The federation sets it, and it names the region."""
    return f"CA of {region}.{federation}"[:_MAX_COMMON_NAME]


def user_ca_names(federation: str) -> tuple[str, ...]:
    """Return the common names of the CAs that certify users."""
    return tuple(f"{title} of {federation}"[:_MAX_COMMON_NAME] for title in ("root", "signer"))


def region_trust_pem(authority: Authority) -> bytes:
    """Return the trust anchor for regional identities, as PEM.

    For the federation's CA this is the regions root. For a region's CA it is a self-signed copy of
    its own certificate, because not every TLS library accepts an intermediate as an anchor.

    The copy constrains only identities, not host names. Otherwise every node would reject the
    scheduler as soon as its certificate names a new host.

    There are two such copies. The first names the federation's trust domain, as the federation root
    does, for a joining node. That name breaks the copy's own constraint, which Go 1.19 checks. So
    the second has no name.
    """
    if authority.region is None:
        return region_issuer(authority).trust_pem
    cert = authority.cert
    uri = x509.UniformResourceIdentifier(f"spiffe://{authority.federation}")
    builder = (
        x509.CertificateBuilder()
        .subject_name(cert.subject)
        .issuer_name(cert.subject)
        .public_key(authority.key.public_key())
        .not_valid_before(cert.not_valid_before_utc)
        .not_valid_after(cert.not_valid_after_utc)
    )
    for extension in cert.extensions:
        if isinstance(extension.value, x509.NameConstraints):
            identities = [x509.UniformResourceIdentifier(authority.trust_domain)]
            builder = builder.add_extension(x509.NameConstraints(identities, None), critical=True)
        elif not isinstance(extension.value, x509.AuthorityKeyIdentifier):
            builder = builder.add_extension(extension.value, extension.critical)
    named = builder.add_extension(x509.SubjectAlternativeName([uri]), critical=False)
    copies = [
        each.serial_number(x509.random_serial_number()).sign(authority.key, hashes.SHA256())
        for each in (named, builder)
    ]
    return to_pem(*copies, *authority.old_anchors)


def constrained_trust_pem(trust_pem: bytes, hosts: Sequence[str], now: Now) -> bytes:
    """Return anchors that trust the CAs of `trust_pem` for exactly these names and addresses.

    A region writes its own anchor, so its constraints mean nothing. A root whose key is discarded
    certifies the same keys again, with name constraints (RFC 5280, section 4.2.1.10).

    Raises:
        ValueError: `trust_pem` is not a list of certificates with elliptic-curve keys.
    """
    names = [host for host in hosts if not is_address(host)]
    assert names, "without a permitted DNS name, all would be permitted"
    addresses = [x509.IPAddress(ip_network(host)) for host in hosts if is_address(host)]
    excluded: list[x509.GeneralName] = [x509.DNSName(f".{name}") for name in names]
    if not addresses:
        excluded += map(x509.IPAddress, ALL_ADDRESSES)
    constraints = x509.NameConstraints([*map(x509.DNSName, names), *addresses], excluded)
    key = new_key()
    issuer = _name(f"only {hosts[0]}")
    builders = [_ca(issuer, issuer, key.public_key(), now, REGIONAL_CA_TTL_MS, path_length=1)]
    for cert in x509.load_pem_x509_certificates(trust_pem):
        if not isinstance(public := cert.public_key(), ec.EllipticCurvePublicKey):
            raise ValueError("a CA has no elliptic-curve key")
        builders.append(_ca(cert.subject, issuer, public, now, REGIONAL_CA_TTL_MS, path_length=0))
    key_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key())
    builders = [each.add_extension(constraints, critical=True) for each in builders]
    builders = [each.add_extension(key_id, critical=False) for each in builders]
    return to_pem(*(each.sign(key, hashes.SHA256()) for each in builders))


def is_issued_by(cert: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Return whether `issuer` signed `cert`. Validity and constraints are not checked."""
    try:
        cert.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return True


def root_pin(root: x509.Certificate) -> str:
    """Return the pin used in join strings: the SHA-256 of the SubjectPublicKeyInfo, in hex."""
    digest = hashes.Hash(hashes.SHA256())
    digest.update(
        root.public_key().public_bytes(
            serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
        )
    )
    return digest.finalize().hex()


def trust_domain_of(root: x509.Certificate) -> str | None:
    """Return the trust domain in a root certificate, or None."""
    try:
        names = root.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return None
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    if len(uris) != 1 or not uris[0].startswith("spiffe://"):
        return None
    return check_trust_domain(uris[0].removeprefix("spiffe://"))


def is_address(host: str) -> bool:
    """Return whether `host` is an IPv4 or IPv6 address."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def _constraint(domain: str, hosts: Sequence[str]) -> x509.NameConstraints:
    names = [domain, *(host for host in hosts if not is_address(host))]
    addresses_allowed = any(is_address(host) for host in hosts)
    return x509.NameConstraints(
        permitted_subtrees=[
            x509.UniformResourceIdentifier(domain),
            *(x509.DNSName(name) for name in names),
        ],
        excluded_subtrees=None
        if addresses_allowed
        else [x509.IPAddress(network) for network in ALL_ADDRESSES],
    )


def _name(common_name: str) -> x509.Name:
    # X.520 limits a common name to 64 characters. The ID is in the URI SAN.
    return x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, "Intertie"),
            x509.NameAttribute(NameOID.COMMON_NAME, common_name[:_MAX_COMMON_NAME]),
        ]
    )


def _ca(
    subject: x509.Name,
    issuer: x509.Name,
    public_key: ec.EllipticCurvePublicKey,
    now: Now,
    ttl_ms: int,
    path_length: int,
) -> x509.CertificateBuilder:
    usage = x509.KeyUsage(
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=True,
        crl_sign=True,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(utc(now.utc_ms - BACKDATE_MS))
        .not_valid_after(utc(now.utc_ms + ttl_ms))
        .add_extension(x509.BasicConstraints(ca=True, path_length=path_length), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
    )
