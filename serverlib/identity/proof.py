"""Proof of a region's identity, for rejoining without a token.

If a region's CA has expired or is lost, the region can rejoin by signing with its metering key,
which the federation already has. The signature covers the key to be certified, so it is useless to
anyone else.
"""

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import (
    Ed25519PrivateKey,
    Ed25519PublicKey,
)

from intertie.errors import Reason, error
from intertie.identity.profile import MAX_SKEW_MS
from serverlib.identity.peer_check import clock_skew_error


def prove(seed: bytes, region: str, key_sha256: str, signed_ms: int) -> bytes:
    """Sign a rejoin proof with the metering key, given as its 32-byte seed."""
    private = Ed25519PrivateKey.from_private_bytes(seed)
    return private.sign(_statement(region, key_sha256, signed_ms))


def check_proof(
    public: bytes,
    signature: bytes,
    *,
    region: str,
    key_sha256: str,
    signed_ms: int,
    now_ms: int,
) -> None:
    """Verify that a proof is recent and was signed with the region's metering key.

    Raises:
        IntertieError: PERMISSION_DENIED or CLOCK_SKEW.
    """
    if abs(signed_ms - now_ms) > MAX_SKEW_MS:
        raise clock_skew_error(signed_ms - now_ms, f"The proof of {region} was signed by a clock")
    try:
        key = Ed25519PublicKey.from_public_bytes(public)
        key.verify(signature, _statement(region, key_sha256, signed_ms))
    except (InvalidSignature, ValueError) as exc:
        raise error(
            Reason.PERMISSION_DENIED,
            f"The proof is not signed by the newest log key of {region}.",
            remedy="Restore the region's log key (keys/log.key of its state directory).",
            metadata={"region": region},
        ) from exc


def _statement(region: str, key_sha256: str, signed_ms: int) -> bytes:
    return f"intertie rejoin v1\n{region}\n{key_sha256}\n{signed_ms}\n".encode()
