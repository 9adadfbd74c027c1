"""Proof that a caller holds the key of a certificate that TLS would reject, because it expired.

The old key signs the request for the new key, so the proof is useless to anyone else.
"""

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

PROOF_CONTEXT = b"intertie refresh v1\n"
PROOF_ALGORITHM = ec.ECDSA(hashes.SHA256())


def sign_request(key: ec.EllipticCurvePrivateKey, csr_pem: bytes) -> bytes:
    """Sign the request for a new key with the current key."""
    return key.sign(PROOF_CONTEXT + csr_pem, PROOF_ALGORITHM)
