"""The region's keys, stored in `<state_dir>/keys` with mode 0600 and created on first start.

log.key    Ed25519 seed; signs log checkpoints    log.vkey  public key
token.key  32 bytes; authenticates page tokens
"""

from dataclasses import dataclass, field
from pathlib import Path

from intertie.metering.log.note import Signer
from intertie.pki.files import make_private_directory, read_private, unusable, write_private
from intertie.ports import IdSource

SECRET_BYTES = 32
_RESTORE = "Restore it from a backup. A new key would start a second log with the same name."


@dataclass(frozen=True, slots=True)
class Keys:
    """All keys of a region."""

    log: Signer
    tokens: bytes = field(repr=False)


def load_keys(directory: Path, origin: str, ids: IdSource, *, has_log: bool) -> Keys:
    """Load the keys, creating any that are missing.

    The log key is never created for an existing log (`has_log`), because that would be a fork.

    Raises:
        IntertieError: CONFIG_INVALID naming the file.
    """
    make_private_directory(directory)
    if has_log and not (directory / "log.key").exists():
        raise unusable(directory / "log.key", f"is missing, but {origin} has records", _RESTORE)
    log = Signer.from_seed(origin, _secret(directory / "log.key", ids))
    write_private(directory / "log.vkey", log.key.vkey.encode() + b"\n")
    return Keys(log, _secret(directory / "token.key", ids))


def _secret(path: Path, ids: IdSource) -> bytes:
    if not path.exists():
        write_private(path, ids.token_hex(SECRET_BYTES).encode() + b"\n", replace=False)
    try:
        secret = bytes.fromhex(read_private(path).decode())
    except ValueError:
        secret = b""
    if len(secret) != SECRET_BYTES:
        raise unusable(path, "holds no key of 32 bytes in hex", _RESTORE)
    return secret
