"""Verify that a caller holds the key of its expired certificate (`intertie.identity.key_proof`)."""

from dataclasses import dataclass

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec

from intertie.errors import IntertieError, Reason, error
from intertie.identity.authority import Authority, is_issued_by
from intertie.identity.check import read_leaf
from intertie.identity.identity import Identity
from intertie.identity.issue import public_key_of_csr
from intertie.identity.key_proof import PROOF_ALGORITHM, PROOF_CONTEXT
from intertie.identity.public_keys import key_digest
from serverlib.identity.issuance import Issuance


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyProof:
    """A verified signature. Anyone can write `identity`, unless `is_issued_here` is true."""

    identity: Identity
    key_sha256: str
    new_key: ec.EllipticCurvePublicKey
    is_issued_here: bool

    def continues(self, newest: Issuance) -> tuple[str, int] | None:
        """Return the serial and expiry of the certificate to renew, or None for an old key."""
        # The new key is already on record if the previous response was lost.
        if newest.key_sha256 in (self.key_sha256, key_digest(self.new_key)):
            return newest.serial, newest.expires_ms
        if self.is_issued_here and self.identity.not_after_ms > newest.expires_ms:
            # It was issued manually, or the ledger was restored from an older backup.
            return self.identity.serial, self.identity.not_after_ms
        return None


def verify_request(ca: Authority, cert_pem: bytes, csr_pem: bytes, signature: bytes) -> KeyProof:
    """Verify that the certificate's key signed the CSR.

    Raises:
        IntertieError: IDENTITY_INVALID, INVALID_FIELD or CREDENTIAL_INVALID.
    """
    identity, new_key = read_leaf(cert_pem, ca.federation), public_key_of_csr(csr_pem)
    cert = x509.load_pem_x509_certificate(cert_pem)
    key = cert.public_key()
    if not isinstance(key, ec.EllipticCurvePublicKey):
        raise credential_error("The certificate has no ECDSA key.")
    try:
        key.verify(signature, PROOF_CONTEXT + csr_pem, PROOF_ALGORITHM)
    except InvalidSignature:
        raise credential_error("The request is not signed by the certificate's key.") from None
    return KeyProof(
        identity=identity,
        key_sha256=key_digest(key),
        new_key=new_key,
        is_issued_here=any(is_issued_by(cert, issuer) for issuer in _issuers(ca, cert_pem)),
    )


def _issuers(ca: Authority, cert_pem: bytes) -> list[x509.Certificate]:
    """Return the CAs to accept. At the federation, as in TLS, these include earlier ones."""
    if ca.region is not None:
        return [ca.cert]
    roots = (ca.root, *ca.old_roots)
    try:
        presented = x509.load_pem_x509_certificates(cert_pem)[1:2]
        earlier = [
            cert
            for cert in presented
            if any(is_issued_by(cert, root) for root in roots)
            and cert.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
        ]
    except ValueError, x509.ExtensionNotFound:
        earlier = []
    return [ca.cert, *roots, *earlier]


def credential_error(message: str, remedy: str = "Join again with a new token.") -> IntertieError:
    """Return a CREDENTIAL_INVALID error."""
    return error(Reason.CREDENTIAL_INVALID, message, remedy=remedy)
