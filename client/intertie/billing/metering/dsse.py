"""DSSE envelopes (Dead Simple Signing Envelope, v1) with Ed25519.

The federation uses them for signed documents outside the log, such as grants, observations and
price lists. The signature covers both the payload and its type, so a document cannot be passed off
as another kind. The payload is opaque to this module.
"""

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Self

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from intertie.billing.metering.log import parsing
from intertie.errors import IntertieError, PeerError, Reason

MAX_BYTES = 4_000_000
MAX_SIGNATURES = 16


@dataclass(frozen=True, slots=True)
class StatementKey:
    """An Ed25519 public key for verifying envelopes."""

    public: bytes

    @property
    def id(self) -> str:
        """SHA-256 of the key in hex. Serves as the envelope's key ID and as a fingerprint."""
        return sha256(self.public).hexdigest()


class StatementSigner:
    """Signs envelopes with Ed25519. A rotation changes its keys in place, so keep no copy of them.

    Attributes:
        key: The key that signs.
        trusted: The signer's keys that are not revoked, oldest first.
        revoked: Its revoked keys. They verify only what comes from the signer's own storage.
    """

    def __init__(self, seed: bytes) -> None:
        self._private = [_private_key(seed)]
        self.key = _public_key(self._private[0])
        self.trusted: tuple[StatementKey, ...] = (self.key,)
        self.revoked: tuple[StatementKey, ...] = ()

    @classmethod
    def from_seed(cls, seed: bytes) -> Self:
        """Create a signer from a 32-byte Ed25519 seed (RFC 8032)."""
        return cls(seed)

    def switch(
        self,
        seeds: Sequence[bytes],
        trusted: Iterable[StatementKey],
        revoked: Iterable[StatementKey],
    ) -> None:
        """Sign with each of `seeds` from now on. The first one becomes `key`."""
        self._private = [_private_key(seed) for seed in seeds]
        self.key = _public_key(self._private[0])
        self.trusted = tuple(trusted)
        self.revoked = tuple(revoked)

    def sign(self, payload_type: str, payload: bytes) -> bytes:
        """Sign a payload and return the envelope as JSON."""
        assert payload_type, "payload_type must not be empty"
        message = pae(payload_type, payload)
        envelope = {
            "payload": parsing.base64_text(payload),
            "payloadType": payload_type,
            "signatures": [
                {"keyid": _public_key(each).id, "sig": parsing.base64_text(each.sign(message))}
                for each in self._private
            ],
        }
        return json.dumps(envelope, separators=(",", ":")).encode()

    def renewed(self, envelope: bytes) -> bytes:
        """Sign an envelope from the signer's own store again, if its key was revoked."""
        if not self.revoked:
            return envelope
        payload, kind, signatures = _parse(envelope, len(envelope))
        if {key.id for key in self.trusted}.intersection(key_id for key_id, _ in signatures):
            return envelope
        return self.sign(kind, payload)


def _private_key(seed: bytes) -> Ed25519PrivateKey:
    assert len(seed) == 32, f"a seed has 32 bytes, got {len(seed)}"
    return Ed25519PrivateKey.from_private_bytes(seed)


def _public_key(private: Ed25519PrivateKey) -> StatementKey:
    return StatementKey(private.public_key().public_bytes_raw())


def pae(payload_type: str, payload: bytes) -> bytes:
    """Return the pre-authentication encoding, which is the message that gets signed."""
    kind = payload_type.encode()
    return b"DSSEv1 %d %b %d %b" % (len(kind), kind, len(payload), payload)


def open_envelope(
    envelope: bytes, payload_type: str, keys: Iterable[StatementKey], max_bytes: int = MAX_BYTES
) -> bytes:
    """Verify an envelope and return its payload.

    Raises:
        PeerError: GRANT_INVALID if the envelope is malformed, has another payload type, or is not
            signed by one of `keys`.
    """
    payload, kind, signatures = _parse(envelope, max_bytes)
    if kind != payload_type:
        raise _invalid(f"envelope: expected a {payload_type}, got {kind[:80]!r}")
    known = {key.id: key for key in keys}
    message = pae(kind, payload)
    for key_id, signed in signatures:
        key = known.get(key_id)
        if key is not None and _verify_signature(key, signed, message):
            return payload
    raise _invalid(f"envelope: no valid signature by any of {len(known)} known keys")


def payload_of(envelope: bytes) -> bytes:
    """Return the payload of an envelope of any size, without verifying the signature."""
    return _parse(envelope, len(envelope))[0]


def _verify_signature(key: StatementKey, signed: bytes, message: bytes) -> bool:
    try:
        Ed25519PublicKey.from_public_bytes(key.public).verify(signed, message)
    except InvalidSignature:
        return False
    return True


def _parse(envelope: bytes, max_bytes: int) -> tuple[bytes, str, list[tuple[str, bytes]]]:
    if len(envelope) > max_bytes:
        raise _invalid(f"envelope: {len(envelope)} bytes, at most {max_bytes} are allowed")
    try:
        obj: Any = json.loads(envelope)
        signatures = obj["signatures"][:MAX_SIGNATURES]
        payload = parsing.base64_bytes(obj["payload"], "envelope payload")
        decoded = [
            (str(s["keyid"]), parsing.base64_bytes(s["sig"], "envelope")) for s in signatures
        ]
        return payload, str(obj["payloadType"]), decoded
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError, IntertieError):
        raise _invalid("envelope: not a valid DSSE envelope") from None


def _invalid(detail: str) -> PeerError:
    return PeerError(Reason.GRANT_INVALID, detail)
