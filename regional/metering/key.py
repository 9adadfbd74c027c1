"""The region's log key and its rotations (docs/billing/retention.md)."""

import json
from pathlib import Path

from intertie.base import lookup
from intertie.billing.metering.errors import MeteringError
from intertie.billing.metering.log.note import NoteKey, Signer
from intertie.billing.metering.log.rotation import MAX_ROTATIONS, open_rotation, sign_rotation
from intertie.errors import Reason, error
from intertie.identity.files import file_error, read_private, write_private
from serverlib.store.durable import sync_directory

ROTATIONS = "log.rotations"


class LogKey:
    """The key that signs checkpoints, and the public keys that it has replaced.

    Args:
        directory: The region's key directory.
        signer: The key in its file `log.key`.

    Attributes:
        rotations: The signed notes that lead from the first key to the current one.
        history: All public keys, oldest first.
    """

    def __init__(self, directory: Path, signer: Signer) -> None:
        self._directory = directory
        self.signer = signer
        path = directory / ROTATIONS
        try:
            notes = json.loads(read_private(path)) if lookup.exists(path) else []
            old_keys = [open_rotation(note)[0] for note in notes]
        except ValueError, MeteringError:
            raise file_error(path, "is damaged", "Restore it from a backup.") from None
        if old_keys[-1:] == [signer.key]:  # The last rotation stopped before it replaced the key.
            del notes[-1], old_keys[-1]
        self.rotations: tuple[str, ...] = tuple(notes)
        self.history: tuple[NoteKey, ...] = (*old_keys, signer.key)

    def rotate(self, seed: bytes) -> NoteKey:
        """Replace the key durably with a new 32-byte seed, and return the new public key."""
        if len(self.rotations) >= MAX_ROTATIONS:
            raise error(Reason.QUOTA_EXCEEDED, f"A log key can be rotated {MAX_ROTATIONS} times.")
        new = Signer.from_seed(self.signer.key.name, seed)
        rotations = (*self.rotations, sign_rotation(self.signer, new.key))
        files = {ROTATIONS: json.dumps(rotations), "log.key": seed.hex(), "log.vkey": new.key.vkey}
        for name, text in files.items():
            write_private(self._directory / name, f"{text}\n".encode())
            sync_directory(self._directory)
        self.signer = new
        self.rotations = rotations
        self.history = (*self.history, new.key)
        return new.key
