"""The region's keys, stored in `<state_dir>/keys` with mode 0600 and created on first start.

log.key    Ed25519 seed; signs log checkpoints    log.vkey  public key
log.rotations  the signed rotations of the log key, if any
federation.successions  what `federation_keys` has learned, if anything
token.key  32 bytes; authenticates page tokens
"""

from dataclasses import dataclass, field
from pathlib import Path

from intertie.base import lookup
from intertie.base.interfaces import IdSource
from intertie.billing.metering.log.note import Signer
from intertie.identity.files import (
    file_error,
    load_or_create_secret,
    make_private_directory,
    write_private,
)
from regional.metering.key import LogKey

_RESTORE = "Restore it from a backup. A new key would start a second log with the same name."


@dataclass(frozen=True, slots=True)
class Keys:
    """All keys of a region."""

    log: LogKey
    tokens: bytes = field(repr=False)


def load_keys(directory: Path, origin: str, ids: IdSource, *, has_log: bool) -> Keys:
    """Load the keys, creating any that are missing.

    The log key is never created for an existing log (`has_log`), because that would be a fork.

    Raises:
        IntertieError: CONFIG_INVALID naming the file.
    """
    make_private_directory(directory)
    if has_log and not lookup.exists(directory / "log.key"):
        raise file_error(directory / "log.key", f"is missing, but {origin} has records", _RESTORE)
    log = Signer.from_seed(origin, load_or_create_secret(directory / "log.key", ids, _RESTORE))
    write_private(directory / "log.vkey", log.key.vkey.encode() + b"\n")
    return Keys(
        LogKey(directory, log), load_or_create_secret(directory / "token.key", ids, _RESTORE)
    )
