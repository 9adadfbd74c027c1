"""The trust file: the log keys and witnesses that a verifier trusts (C2SP tlog-policy).

log <vkey> [<url>]                       the last key of an origin is its current key
witness <name> <vkey> [<url>]
group <name> <k>|any|all <member>...     members are witnesses or groups defined above
quorum <name>|none                       exactly once
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from intertie.billing.metering.errors import ErrorCode, MeteringError
from intertie.billing.metering.log.checkpoint import LogCheckpoint
from intertie.billing.metering.log.note import (
    ED25519_COSIGNATURE,
    ED25519_NOTE,
    Note,
    NoteKey,
    Signature,
)
from intertie.errors import IntertieError, invalid

KEY_CHANGE_REMEDY = (
    "If the key was rotated, pull the logs again: `bill verify` follows their file key.successions "
    "(--successions). If the key was revoked, also fetch the document again."
)
_K = re.compile(r"[1-9][0-9]{0,3}")


@dataclass(frozen=True, slots=True)
class WitnessGroup:
    """A group of witnesses or groups, of which `k` must cosign."""

    k: int
    members: tuple[str, ...]

    def __post_init__(self) -> None:
        assert 0 < self.k <= len(self.members), f"invalid threshold {self.k} of {len(self.members)}"


@dataclass(frozen=True, slots=True)
class Trust:
    """A parsed trust file. `followed` has the keys of each witness after its successions."""

    logs: tuple[NoteKey, ...] = ()
    witnesses: Mapping[str, NoteKey] = field(default_factory=dict)
    groups: Mapping[str, WitnessGroup] = field(default_factory=dict)
    quorum: str = "none"
    urls: Mapping[str, str] = field(default_factory=dict)
    followed: Mapping[str, tuple[NoteKey, ...]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        known = {"none", *self.witnesses, *self.groups}
        assert self.quorum in known, f"quorum {self.quorum} is not defined"
        assert all(known.issuperset(group.members) for group in self.groups.values())

    def log_keys(self, origin: str) -> tuple[NoteKey, ...]:
        """Return the trusted keys of an origin, oldest first."""
        return tuple(key for key in self.logs if key.name == origin)

    def witness_keys(self, name: str) -> tuple[NoteKey, ...]:
        """Return the keys whose cosignature counts for a witness."""
        return self.followed.get(name, (self.witnesses[name],))

    def is_met(self, cosigned: Iterable[str]) -> bool:
        """Return whether the named witnesses form a quorum."""
        names = frozenset(cosigned)
        return self.quorum == "none" or self._is_satisfied(self.quorum, names)

    def _is_satisfied(self, name: str, cosigned: frozenset[str]) -> bool:
        group = self.groups.get(name)
        if group is None:
            return name in cosigned
        return sum(self._is_satisfied(member, cosigned) for member in group.members) >= group.k


@dataclass(frozen=True, slots=True)
class VerifiedCheckpoint:
    """A checkpoint that was verified against a trust file."""

    checkpoint: LogCheckpoint
    log_key: NoteKey
    cosignatures: tuple[tuple[str, int], ...]
    """Pairs of the witness's name in the trust file and the timestamp in POSIX seconds."""
    signed: bytes


def open_checkpoint(signed: bytes, trust: Trust) -> VerifiedCheckpoint:
    """Verify the syntax, origin, log signature and witness quorum of a checkpoint.

    Raises:
        MeteringError: bad_note, unknown_origin, bad_log_sig or quorum_not_met.
    """
    note = Note.parse(signed)
    checkpoint = LogCheckpoint.parse(note.text)
    keys = trust.log_keys(checkpoint.origin)
    if not keys:
        raise MeteringError(
            ErrorCode.UNKNOWN_ORIGIN,
            f"origin {checkpoint.origin!r} has no log line in the trust file",
            remedy="Add the log's vkey, after comparing its fingerprint with the operator.",
        )
    log_key = _log_key(note, keys, checkpoint.origin)
    names = {key: name for name in trust.witnesses for key in trust.witness_keys(name)}
    cosigned = tuple({names[key]: by.time_s for key, by in note.verified(names)}.items())
    if not trust.is_met(name for name, _ in cosigned):
        got = ", ".join(name for name, _ in cosigned) or "no witness"
        raise MeteringError(
            ErrorCode.QUORUM_NOT_MET,
            f"expected quorum {trust.quorum}, cosigned by {got}",
            remedy=KEY_CHANGE_REMEDY,
        )
    return VerifiedCheckpoint(checkpoint, log_key, cosigned, signed)


def _log_key(note: Note, keys: tuple[NoteKey, ...], origin: str) -> NoteKey:
    try:
        signatures: list[tuple[NoteKey, Signature]] = note.verified(keys)
    except MeteringError as exc:
        raise MeteringError(ErrorCode.BAD_LOG_SIG, exc.message) from None
    if not signatures:
        raise MeteringError(
            ErrorCode.BAD_LOG_SIG,
            f"expected a signature by a log key of {origin!r}, got none",
            remedy=KEY_CHANGE_REMEDY,
        )
    return signatures[-1][0]


def parse_trust(text: str) -> Trust:
    """Parse a trust file. Raises INVALID_FIELD with the number of the invalid line."""
    reader = _Parser()
    for number, line in enumerate(text.split("\n"), start=1):
        tokens = line.split("#", 1)[0].split() if not line.startswith("#") else []
        if tokens:
            reader.parse_line(f"line {number}", tokens)
    return reader.finish()


def format_trust(trust: Trust, *, fingerprints: bool = False) -> str:
    """Format a trust file. With `fingerprints`, add a comment with each key's fingerprint."""
    out: list[str] = []
    current = {key.name: key for key in trust.logs}
    for key in trust.logs:
        if fingerprints:
            age = "current" if current[key.name] == key else "old"
            out.append(f"# {age} key of {key.name}  {key.fingerprint}")
        out.append(f"log {key.vkey}{_url(trust, key.vkey)}")
    for name, key in trust.witnesses.items():
        if fingerprints:
            out.append(f"# witness {name}  {key.fingerprint}")
        out.append(f"witness {name} {key.vkey}{_url(trust, key.vkey)}")
    out += [f"group {n} {g.k} {' '.join(g.members)}" for n, g in trust.groups.items()]
    out.append(f"quorum {trust.quorum}")
    return "\n".join(out) + "\n"


def _url(trust: Trust, vkey: str) -> str:
    url = trust.urls.get(vkey, "")
    return f" {url}" if url else ""


class _Parser:
    """Collects the lines of a trust file."""

    def __init__(self) -> None:
        self.logs: list[NoteKey] = []
        self.witnesses: dict[str, NoteKey] = {}
        self.groups: dict[str, WitnessGroup] = {}
        self.urls: dict[str, str] = {}
        self.used: set[str] = set()
        self.quorum = ""

    def parse_line(self, where: str, tokens: list[str]) -> None:
        match tokens:
            case ["log", vkey, *url] if len(url) < 2:
                self._add_log(where, vkey, url)
            case ["witness", name, vkey, *url] if len(url) < 2:
                self._add_witness(where, name, vkey, url)
            case ["group", name, k, *members] if members:
                self._add_group(where, name, k, members)
            case ["quorum", name]:
                self._set_quorum(where, name)
            case _:
                raise invalid(where, f"{' '.join(tokens)[:80]!r} is not a valid trust file line")

    def finish(self) -> Trust:
        if not self.quorum:
            raise invalid(
                "quorum", "expected one quorum line", remedy="Add `quorum NAME` or `quorum none`."
            )
        return Trust(tuple(self.logs), self.witnesses, self.groups, self.quorum, self.urls)

    def _add_log(self, where: str, vkey: str, url: list[str]) -> None:
        key = _parse_key(where, vkey, ED25519_NOTE)
        if any(other.name == key.name and other.id == key.id for other in self.logs):
            raise invalid(where, f"{key.name}+{key.id.hex()} is already listed")
        self.logs.append(key)
        self._set_url(vkey, url)

    def _add_witness(self, where: str, name: str, vkey: str, url: list[str]) -> None:
        self._check_new(where, name)
        key = _parse_key(where, vkey, ED25519_COSIGNATURE)
        if any(other.name == key.name and other.id == key.id for other in self.witnesses.values()):
            raise invalid(where, f"the key of {name} is already listed and would count twice")
        self.witnesses[name] = key
        self._set_url(vkey, url)

    def _add_group(self, where: str, name: str, k: str, members: list[str]) -> None:
        self._check_new(where, name)
        for member in members:
            if member not in self.witnesses and member not in self.groups:
                raise invalid(where, f"{member!r} is not defined above")
            if member in self.used:
                raise invalid(where, f"{member!r} is already in a group and would count twice")
            self.used.add(member)
        threshold = {"any": 1, "all": len(members)}.get(k) or _parse_count(where, k)
        if threshold > len(members):
            raise invalid(
                where, f"expected {threshold} of {len(members)} members: can never be met"
            )
        self.groups[name] = WitnessGroup(threshold, tuple(members))

    def _set_quorum(self, where: str, name: str) -> None:
        if self.quorum:
            raise invalid(where, "only one quorum line is allowed")
        if name != "none" and name not in self.witnesses and name not in self.groups:
            raise invalid(where, f"{name!r} is not defined above")
        self.quorum = name

    def _check_new(self, where: str, name: str) -> None:
        if name == "none" or name in self.witnesses or name in self.groups:
            raise invalid(where, f"the name {name!r} is taken")

    def _set_url(self, vkey: str, url: list[str]) -> None:
        if url:
            self.urls[vkey] = url[0]


def _parse_key(where: str, vkey: str, kind: int) -> NoteKey:
    try:
        key = NoteKey.parse(vkey)
    except IntertieError as exc:
        raise invalid(where, exc.message) from None
    if key.kind != kind:
        raise invalid(where, f"expected a key of type 0x{kind:02x}, got 0x{key.kind:02x}")
    return key


def _parse_count(where: str, text: str) -> int:
    if _K.fullmatch(text) is None:
        raise invalid(where, f"{text[:20]!r}: expected a number, any or all")
    return int(text)
