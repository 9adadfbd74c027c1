"""Issue short-lived leaf certificates with exactly one URI SAN (X509-SVID sections 2 to 4).

Only the public key of a CSR is used, after its signature is verified. Requested names are ignored.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import ip_address

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from intertie.base.interfaces import Now
from intertie.errors import Reason, error, invalid
from intertie.identity.authority import Authority, is_address, region_trust_pem, to_pem, utc
from intertie.identity.profile import BACKDATE_MS, LEAF_TTL_MS
from intertie.identity.spiffe import SERVING_ROLES, Role, SpiffeId
from intertie.model.units import HOUR_MS

MAX_CSR_BYTES = 16 * 1024


@dataclass(frozen=True, slots=True)
class Issued:
    """An issued certificate with its chain and trust anchors, as PEM. `serial` is in hex."""

    cert_pem: bytes
    chain_pem: bytes
    trust_pem: bytes
    serial: str
    not_after_ms: int
    region_trust_pem: bytes = b""
    join_endpoints: tuple[str, ...] = ()


def public_key_of_csr(csr_pem: bytes) -> ec.EllipticCurvePublicKey:
    """Verify a CSR's signature and return its P-256 public key.

    Raises:
        IntertieError: INVALID_FIELD for `csr_pem`.
    """
    if len(csr_pem) > MAX_CSR_BYTES:
        raise invalid("csr_pem", f"has {len(csr_pem)} bytes; at most {MAX_CSR_BYTES} are allowed.")
    try:
        csr = x509.load_pem_x509_csr(csr_pem)
        key = csr.public_key()
        signed = csr.is_signature_valid
    except (ValueError, TypeError, InvalidSignature) as exc:
        raise invalid("csr_pem", "is not a PEM-encoded PKCS#10 request.") from exc
    if not signed:
        raise invalid("csr_pem", "is not signed by its own key.")
    return _p256_key(key, "csr_pem")


def public_key_of_pem(pem: bytes) -> ec.EllipticCurvePublicKey:
    """Parse a P-256 SubjectPublicKeyInfo. Raises INVALID_FIELD for `public_key_pem`."""
    try:
        key = serialization.load_pem_public_key(pem)
    except (ValueError, UnsupportedAlgorithm) as exc:
        raise invalid("public_key_pem", "is not a PEM block of the type PUBLIC KEY.") from exc
    return _p256_key(key, "public_key_pem")


def _p256_key(key: object, field: str) -> ec.EllipticCurvePublicKey:
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise invalid(field, "must contain an ECDSA P-256 key.")
    return key


def create_csr(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Create a CSR that proves possession of `key`. It contains no names."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def issue(
    authority: Authority,
    spiffe_id: SpiffeId,
    public_key: ec.EllipticCurvePublicKey,
    now: Now,
    *,
    hosts: Sequence[str] = (),
    ttl_ms: int | None = None,
    since_ms: int | None = None,
    serial: str = "",
    location: str = "",
) -> Issued:
    """Issue a leaf certificate. The caller must already have authorized the request.

    Args:
        authority: The CA of the ID's trust domain.
        spiffe_id: The identity to certify.
        public_key: The key to certify.
        now: The time of issue.
        hosts: Host names and IP addresses, for server roles.
        ttl_ms: The lifetime. Defaults to the role's maximum.
        since_ms: An earlier UTC start of validity, for an issuer whose clock may be ahead.
        serial: The serial number in hex. Random by default.
        location: The jurisdiction path of a user, which `check_location` has accepted.

    Raises:
        IntertieError: INVALID_FIELD, or IDENTITY_INVALID if the CA is for another trust domain.
    """
    _check_authority(authority, spiffe_id)
    if hosts and spiffe_id.role not in SERVING_ROLES:
        raise invalid("hosts", f"{spiffe_id.role} is not a server role, so it cannot have hosts.")
    max_ttl_ms = LEAF_TTL_MS[spiffe_id.role]
    ttl_ms = max_ttl_ms if ttl_ms is None else ttl_ms
    if not 0 < ttl_ms <= max_ttl_ms:
        raise invalid(
            "ttl",
            (
                f"must be positive, and {spiffe_id.role} certificates last at most "
                f"{max_ttl_ms // HOUR_MS}h."
            ),
        )
    start_ms = now.utc_ms - BACKDATE_MS
    if since_ms is not None:
        start_ms = min(start_ms, since_ms)
    valid_ms = (start_ms, now.utc_ms + ttl_ms)
    cert = build_leaf(authority, spiffe_id, public_key, valid_ms, hosts, serial, location=location)
    has_regional_peers = spiffe_id.region is not None or spiffe_id.role is Role.FEDERATION
    return Issued(
        cert_pem=to_pem(cert),
        chain_pem=to_pem(*authority.chain),
        trust_pem=authority.trust_pem,
        serial=f"{cert.serial_number:x}",
        not_after_ms=(now.utc_ms + ttl_ms) // 1000 * 1000,
        region_trust_pem=region_trust_pem(authority) if has_regional_peers else b"",
    )


def build_leaf(
    authority: Authority,
    spiffe_id: SpiffeId,
    public_key: ec.EllipticCurvePublicKey,
    valid_ms: tuple[int, int],
    hosts: Sequence[str],
    serial: str = "",
    *,
    location: str = "",
) -> x509.Certificate:
    """Build and sign the certificate. `valid_ms` is its (start, end) in UTC."""
    names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(str(spiffe_id))]
    names += [x509.DNSName(name) for name in spiffe_id.dns_names]
    names += [_host(host) for host in hosts if host not in spiffe_id.dns_names]
    subject = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, "Intertie")]
    if location:
        subject.append(x509.NameAttribute(NameOID.LOCALITY_NAME, location))
    builder = (
        x509.CertificateBuilder()
        .subject_name(x509.Name(subject))
        .issuer_name(authority.cert.subject)
        .public_key(public_key)
        .serial_number(int(serial, 16) if serial else x509.random_serial_number())
        .not_valid_before(utc(valid_ms[0]))
        .not_valid_after(utc(valid_ms[1]))
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_LEAF_USAGE, critical=True)
        .add_extension(_LEAF_PURPOSE, critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(authority.key.public_key()),
            critical=False,
        )
    )
    return builder.sign(authority.key, hashes.SHA256())


_LEAF_USAGE = x509.KeyUsage(
    digital_signature=True,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=False,
    crl_sign=False,
    encipher_only=False,
    decipher_only=False,
)
_LEAF_PURPOSE = x509.ExtendedKeyUsage(
    [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
)


def _check_authority(authority: Authority, spiffe_id: SpiffeId) -> None:
    if authority.trust_domain != spiffe_id.trust_domain:
        raise error(
            Reason.IDENTITY_INVALID,
            f"The CA of {authority.trust_domain} cannot issue {spiffe_id}.",
            remedy=f"Use the CA of {spiffe_id.trust_domain}.",
        )


def _host(host: str) -> x509.GeneralName:
    if is_address(host):
        return x509.IPAddress(ip_address(host))
    return x509.DNSName(host)
