r"""Key rotations: signed notes in which an old key names its successor.

    text = "intertie log key rotation v1\n" + old vkey + "\n" + new vkey + "\n"

A vkey is not a number, so the text cannot be mistaken for a checkpoint. A witness key signs in the
form of a cosignature, with the time 0.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import pairwise

from intertie.billing.metering.errors import ErrorCode, MeteringError
from intertie.billing.metering.log.note import ED25519_NOTE, Note, NoteKey, Signer, assemble

MAX_ROTATIONS = 500
"""The limit for one log. It bounds the size of a hello and of the trust file."""
_MAX_NOTE_CHARACTERS = 2_000
_TYPE = "intertie log key rotation v1"


def sign_rotation(old: Signer, new: NoteKey) -> str:
    """Return the note that replaces the key of `old` with `new`."""
    text = f"{_TYPE}\n{old.key.vkey}\n{new.vkey}\n".encode()
    line = old.sign_line(text) if old.key.kind == ED25519_NOTE else old.cosign_line(text, 0)
    return assemble(text, [line]).decode()


def open_rotation(signed: str) -> tuple[NoteKey, NoteKey]:
    """Verify a note and return the old and the new key. Raises MeteringError."""
    note = Note.parse(signed.encode())
    lines = note.text.decode().split("\n")
    if len(lines) == 4 and lines[0] == _TYPE:
        old, new = NoteKey.parse(lines[1]), NoteKey.parse(lines[2])
        if (old.name, old.kind) == (new.name, new.kind) and note.verified([old]):
            return old, new
    raise MeteringError(ErrorCode.BAD_NOTE, "expected a key rotation signed by the old key")


def rotations_of(vkeys: Sequence[str], rotations: Iterable[str]) -> tuple[str, ...]:
    """Return one valid note for each step between a log's keys, as far as there is one."""
    steps = set(pairwise(vkeys))
    notes: dict[tuple[str, str], str] = {}
    for signed in rotations:
        with suppress(MeteringError):
            old, new = open_rotation(signed)
            if (old.vkey, new.vkey) in steps and len(signed) <= _MAX_NOTE_CHARACTERS:
                notes.setdefault((old.vkey, new.vkey), signed)
    return tuple(notes.values())


def follow_rotations(vkeys: Sequence[str], rotations: Iterable[str]) -> tuple[str, ...]:
    """Return a log's keys, oldest first, with each valid successor of the newest one appended."""
    keys = list(vkeys)
    for signed in rotations:
        with suppress(MeteringError):
            old, new = open_rotation(signed)
            if keys[-1:] == [old.vkey] and new.vkey not in keys and len(keys) <= MAX_ROTATIONS:
                keys.append(new.vkey)
    return tuple(keys)
