"""Read and write an identity directory.

    key.pem           the private key
    cert.pem          the certificate, followed by its intermediates
    trust.pem         the federation root
    region-trust.pem  for a member of a region, the CA of that region;
                      for a replica, the root CA that signs the CAs of all regions
    join-endpoints    where to get a new certificate after this one has expired, one per line

A renewal writes the new key as `next-key.pem`, then the certificate, and then renames the key. The
certificate's key is therefore on disk at every moment. Expiry and bans are checked in `check`.
"""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from intertie.base import lookup
from intertie.errors import IntertieError
from intertie.identity.check import read_leaf
from intertie.identity.files import (
    file_error,
    make_private_directory,
    read_private,
    read_public,
    write_private,
)
from intertie.identity.identity import Identity
from intertie.identity.issue import Issued
from intertie.identity.spiffe import Role

KEY, CERT, TRUST, REGION_TRUST = "key.pem", "cert.pem", "trust.pem", "region-trust.pem"
PENDING_KEY, JOIN_ENDPOINTS = "next-key.pem", "join-endpoints"
CREDENTIAL_VARIABLE = "INTERTIE_CREDENTIAL"
"""Holds the secret of a service account: a join string, `@`, and the join endpoints."""
_ISSUE = "Issue the identity again (intertie admin ca issue)."


@dataclass(frozen=True, slots=True)
class TlsCredentials:
    """The PEM data for TLS, and the identity in the certificate."""

    key_pem: bytes
    cert_pem: bytes
    trust_pem: bytes
    region_trust_pem: bytes
    identity: Identity


class IdentityDirectory:
    """An identity directory that can be reloaded when its files change. Thread-safe.

    Args:
        path: The directory.
        federation: The federation's trust domain, for parsing the certificate's ID.
    """

    def __init__(self, path: Path, federation: str) -> None:
        self.path = path
        self.federation = federation
        self._stamp = self._read_stamp()
        self._current = load(path, federation)

    @property
    def current(self) -> TlsCredentials:
        """The most recently loaded credentials."""
        return self._current

    def latest(self) -> TlsCredentials:
        """Reload, and return the credentials. If the files are invalid, return the previous ones.

        Use this for a server's identity. The server reloads it only at a handshake, which may come
        after the old certificate has expired.
        """
        with suppress(IntertieError):
            self.refresh()
        return self.current

    def refresh(self) -> bool:
        """Reload if the certificate or a trust bundle changed, and return whether one did.

        Raises:
            IntertieError: CONFIG_INVALID. The previous credentials stay in use.
        """
        stamp = self._read_stamp()
        if stamp == self._stamp:
            return False
        self._current = load(self.path, self.federation)
        self._stamp = stamp
        return True

    def _read_stamp(self) -> tuple[tuple[int, int], ...]:
        stamps = []
        for name in (CERT, TRUST, REGION_TRUST):
            try:
                status = (self.path / name).stat()
            except OSError:
                stamps.append((0, 0))
            else:
                stamps.append((status.st_mtime_ns, status.st_ino))
        return tuple(stamps)


def load(path: Path, federation: str) -> TlsCredentials:
    """Load an identity directory and check that its files match.

    Raises:
        IntertieError: CONFIG_INVALID, or IDENTITY_INVALID if the certificate is not a valid SVID.
    """
    key_pem, cert_pem = _read_pair(path)
    trust_pem = read_public(path / TRUST)
    _certificates(path / TRUST, trust_pem)
    identity = read_leaf(cert_pem, federation)
    region_trust_pem = b""
    if identity.region is not None or identity.role is Role.FEDERATION:
        region_trust_pem = read_public(path / REGION_TRUST)
        _certificates(path / REGION_TRUST, region_trust_pem)
    return TlsCredentials(key_pem, cert_pem, trust_pem, region_trust_pem, identity)


def _read_pair(path: Path) -> tuple[bytes, bytes]:
    """Read the certificate and its key, while another process may be renewing them."""
    for name in (KEY, PENDING_KEY, KEY):
        try:
            key_pem = read_private(path / name)
        except IntertieError:
            if name == KEY:
                raise
            continue
        cert_pem = read_public(path / CERT)
        leaf = _certificates(path / CERT, cert_pem)[0]
        if load_tls_key(path / name, key_pem).public_key() == leaf.public_key():
            return key_pem, cert_pem
    raise file_error(path / KEY, f"is not the key of {path / CERT}", _ISSUE)


def read_join_endpoints(path: Path) -> list[str]:
    """Return the join ports at which an identity can be refreshed; none if it cannot be."""
    file = path / JOIN_ENDPOINTS
    return read_public(file).decode().split() if lookup.exists(file) else []


def load_tls_key(path: Path, pem: bytes) -> ec.EllipticCurvePrivateKey:
    """Parse a P-256 key read from `path`.

    Raises:
        IntertieError: CONFIG_INVALID if the data is not such a key.
    """
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except (ValueError, TypeError) as exc:
        raise file_error(path, "contains no PEM private key", _ISSUE) from exc
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise file_error(path, "contains a key that is not ECDSA P-256", _ISSUE)
    return key


def write_identity(path: Path, key: ec.EllipticCurvePrivateKey, issued: Issued) -> None:
    """Write or replace the files. Readers notice when the certificate changes."""
    make_private_directory(path)
    write_private(path / TRUST, issued.trust_pem)
    if issued.region_trust_pem:
        write_private(path / REGION_TRUST, issued.region_trust_pem)
    if issued.join_endpoints:
        write_private(path / JOIN_ENDPOINTS, "\n".join(issued.join_endpoints).encode())
    write_private(path / PENDING_KEY, key_to_pem(key))
    write_private(path / CERT, issued.cert_pem + issued.chain_pem)
    (path / PENDING_KEY).replace(path / KEY)


def key_to_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Encode a key as unencrypted PKCS#8 PEM. The file mode protects it."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def _certificates(path: Path, pem: bytes) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(pem)
    except ValueError as exc:
        raise file_error(path, "contains no PEM certificate", _ISSUE) from exc
