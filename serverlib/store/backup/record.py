"""The record of a server's last backup, for `intertie status` and the schedule."""

import json
import os
from dataclasses import asdict, dataclass
from pathlib import Path

from intertie.identity.files import write_private

LAST_BACKUP = "last-backup.json"


@dataclass(frozen=True, slots=True)
class BackupRecord:
    """The UTC time of a backup, or 0 if there is none, and where it was written.

    For the nightly backups of a lab, it also has the age at which the backup is overdue, and why a
    later attempt has failed.
    """

    created_ms: int = 0
    location: str = ""
    max_age_ms: int = 0
    failure: str = ""


def read_record(state: Path) -> BackupRecord:
    """Return the record in a state directory."""
    try:
        return BackupRecord(**json.loads((state / LAST_BACKUP).read_bytes()))
    except (OSError, ValueError, TypeError):
        return BackupRecord()


def write_record(state: Path, record: BackupRecord) -> None:
    """Replace the record. The server can read it even if root made the backup."""
    if not state.exists():
        return  # The server keeps nothing on this host.
    write_private(state / LAST_BACKUP, json.dumps(asdict(record)).encode())
    if os.geteuid() == 0:
        os.chown(state / LAST_BACKUP, state.stat().st_uid, -1, follow_symlinks=False)
