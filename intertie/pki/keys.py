"""Ed25519 signing keys for metering logs, witnesses and grants, stored as PKCS#8 PEM (0600)."""

from pathlib import Path

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from intertie.pki.files import file_error, read_private, write_private


def generate_signing_key(path: Path) -> Ed25519PrivateKey:
    """Generate a key and write it to a new file.

    Raises:
        IntertieError: ALREADY_EXISTS if the file exists.
    """
    key = Ed25519PrivateKey.generate()
    pem = key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    write_private(path, pem, replace=False)
    return key


def load_signing_key(path: Path) -> Ed25519PrivateKey:
    """Load a key.

    Raises:
        IntertieError: CONFIG_INVALID if the file is missing, accessible to others, or invalid.
    """
    pem = read_private(path)
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except (ValueError, TypeError) as problem:
        raise file_error(path, "contains no PEM private key", _RESTORE) from problem
    if not isinstance(key, Ed25519PrivateKey):
        raise file_error(path, "contains a key that is not Ed25519", _RESTORE)
    return key


def seed_of(key: Ed25519PrivateKey) -> bytes:
    """Return the 32-byte seed (RFC 8032 section 5.1.5), for code that takes raw keys."""
    return key.private_bytes_raw()


_RESTORE = "Restore the key from its backup; a new key would start a new log."
