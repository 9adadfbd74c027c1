"""The record of a server's last backup, for `intertie status` and the schedule."""

import json
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from intertie.base import lookup
from intertie.errors import IntertieError
from intertie.identity.files import read_public, write_private
from intertie.identity.sudo import call_as_owner

LAST_BACKUP = "last-backup.json"


@dataclass(frozen=True, slots=True)
class BackupRecord:
    """The UTC time of a backup, or 0 if there is none, and where it was written.

    For the nightly backups of a lab, it also has the age at which the backup is overdue, and why a
    later attempt has failed. `is_on_same_disk` means that it would be lost with the server's disk.
    """

    created_ms: int = 0
    location: str = ""
    max_age_ms: int = 0
    failure: str = ""
    is_on_same_disk: bool = False


def read_record(state: Path) -> BackupRecord:
    """Return the record in the state directory of this server."""
    try:
        return BackupRecord(**json.loads(read_public(state / LAST_BACKUP)))
    except IntertieError, ValueError, TypeError:
        return BackupRecord()


def write_record(state: Path, record: BackupRecord) -> None:
    """Replace the record."""
    call_as_owner(state, _write, state, record)


def record_failure(state: Path, failure: str) -> None:
    """Add to the record why a later backup has failed."""
    call_as_owner(state, _add_failure, state, failure)


def _add_failure(state: Path, failure: str) -> None:
    _write(state, replace(read_record(state), failure=failure))


def _write(state: Path, record: BackupRecord) -> None:
    if lookup.exists(state):  # Otherwise the server keeps nothing on this host.
        write_private(state / LAST_BACKUP, json.dumps(asdict(record)).encode())
