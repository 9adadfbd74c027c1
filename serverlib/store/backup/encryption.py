"""Encrypt backups in the age format (https://age-encryption.org/v1), with X25519 keys."""

import errno
import os
from collections.abc import Sequence
from io import BufferedIOBase
from pathlib import Path

import pyrage

from intertie.errors import Reason, error, invalid
from intertie.identity.files import read_public, write_private
from serverlib.store.backup.archive import corrupt_backup_error

_MAGIC = b"age-encryption.org/"


def create_key(path: Path) -> str:
    """Write a new private key, as `age-keygen` does, and return its public key."""
    key = pyrage.x25519.Identity.generate()
    write_private(path, f"# public key: {key.to_public()}\n{key}\n".encode(), replace=False)
    return str(key.to_public())


def recipient_of(key_file: Path) -> str:
    """Return the public key for a file of `create_key`."""
    return str(_read_keys(key_file)[0].to_public())


def _read_keys(key_file: Path) -> list[pyrage.x25519.Identity]:
    lines = map(str.strip, read_public(key_file).decode(errors="replace").splitlines())
    try:
        return [pyrage.x25519.Identity.from_str(x) for x in lines if x and not x.startswith("#")]
    except pyrage.IdentityError:
        raise invalid("--key", f"{key_file} is not a private key of age") from None


def encrypt(plain: Path, target: Path, recipients: Sequence[str]) -> None:
    """Encrypt a file so that the private key of any recipient opens it. Raises OSError."""
    with plain.open("rb") as reader, target.open("wb") as writer:
        encrypt_stream(reader, writer, recipients)


def encrypt_stream(
    reader: BufferedIOBase, writer: BufferedIOBase, recipients: Sequence[str]
) -> None:
    """Like `encrypt`, for open files."""
    keys = [pyrage.x25519.Recipient.from_str(text) for text in recipients]
    try:
        pyrage.encrypt_io(reader, writer, keys)
    except pyrage.EncryptError as exc:
        raise OSError(str(exc)) from exc


def is_encrypted(path: Path) -> bool:
    """Return whether a file is in the age format."""
    with path.open("rb") as file:
        return file.read(len(_MAGIC)) == _MAGIC


def decrypt(encrypted: Path, target: Path, key_file: Path | None, location: str) -> None:
    """Decrypt a backup. `location` names it in errors.

    Raises:
        IntertieError: INVALID_FIELD if the key is missing or wrong; DIGEST_MISMATCH.
        OSError: There is no space for `target`.
    """
    if key_file is None:
        remedy = "Pass the file with the private key of one of its recipients."
        raise invalid("--key", f"is needed, because {location} is encrypted", remedy=remedy)
    keys = _read_keys(key_file)
    try:
        with encrypted.open("rb") as reader, target.open("wb") as writer:
            pyrage.decrypt_io(reader, writer, keys)
    except (pyrage.DecryptError, OSError) as exc:
        # pyrage reports a failed write like a damaged file, and keeps only the error's text.
        for code in (errno.ENOSPC, errno.EDQUOT):
            if os.strerror(code) in str(exc):
                raise OSError(code, os.strerror(code), str(target)) from None
        if "No matching keys" in str(exc):
            raise error(
                Reason.INVALID_FIELD,
                f"--key: {location} was not encrypted for {key_file}.",
                remedy="Use another key, and check that this is a backup of the right server.",
            ) from None
        raise corrupt_backup_error(location, f"it cannot be decrypted: {exc}") from None
