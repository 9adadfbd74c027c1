r"""Decision logic of a witness (C2SP tlog-witness).

    add-checkpoint body = "old N\n" + at most 63 base64 hash lines + "\n" + note
        200 cosignature lines · 400 malformed · 403 no or bad trusted signature · 404 unknown origin
        409 old != latest (body "<size>\n", content type text/x.tlog.size)
        422 bad proof, or the same size with another root

The caller must lock the origin's row, call `decide`, and persist `WitnessDecision.state` before it
responds.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from intertie.billing.metering.errors import ErrorCode, MeteringError
from intertie.billing.metering.log import note, parsing
from intertie.billing.metering.log.checkpoint import LogCheckpoint
from intertie.billing.metering.log.merkle import EMPTY_ROOT, verify_consistency
from intertie.billing.metering.log.note import Note, NoteKey, Signer
from intertie.errors import Reason, error

MAX_PROOF = 63
SIZE_TYPE = "text/x.tlog.size"
TEXT_TYPE = "text/plain; charset=utf-8"


@dataclass(frozen=True, slots=True)
class WitnessState:
    """The latest cosigned checkpoint of one origin. `signed` is the note served to monitors."""

    size: int = 0
    root: bytes = EMPTY_ROOT
    signed: bytes = b""

    def __post_init__(self) -> None:
        assert self.size >= 0, f"negative log size {self.size}"
        assert self.size > 0 or self.root == EMPTY_ROOT, "wrong root for an empty tree"


@dataclass(frozen=True, slots=True)
class WitnessDecision:
    """A response, and the state to persist before sending it."""

    status: int
    body: bytes
    content_type: str
    state: WitnessState

    def __post_init__(self) -> None:
        assert (self.status == 409) == (self.content_type == SIZE_TYPE), "only 409 returns a size"
        assert self.body.endswith(b"\n"), "the body must end with a newline"


@dataclass(frozen=True, slots=True)
class AddCheckpoint:
    """A request to cosign: the previous size, a consistency proof, and the signed checkpoint."""

    old: int
    proof: tuple[bytes, ...]
    signed: bytes


def build_request(old: int, proof: Sequence[bytes], signed: bytes) -> bytes:
    """Encode an add-checkpoint body."""
    assert len(proof) <= MAX_PROOF, f"a proof of {len(proof)} hashes"
    assert old >= 0, f"negative log size {old}"
    lines = "".join(parsing.base64_text(digest) + "\n" for digest in proof)
    return f"old {old}\n{lines}\n".encode() + signed


def parse_request(body: bytes) -> AddCheckpoint:
    """Parse an add-checkpoint body. The proof ends at the first blank line.

    Raises:
        MeteringError: The body is malformed.
    """
    head, blank, signed = body.partition(b"\n\n")
    if not blank or not head.isascii():
        raise MeteringError(
            ErrorCode.BAD_NOTE, "add-checkpoint: expected a blank line after the proof"
        )
    first, *lines = head.decode().split("\n")
    if not first.startswith("old "):
        raise MeteringError(
            ErrorCode.BAD_NOTE, f"add-checkpoint: expected 'old N', got {first[:40]!r}"
        )
    if len(lines) > MAX_PROOF:
        raise MeteringError(
            ErrorCode.BAD_NOTE, f"add-checkpoint: {len(lines)} hashes of {MAX_PROOF}"
        )
    proof = tuple(parsing.hash_bytes(line, "consistency proof") for line in lines)
    return AddCheckpoint(parsing.size(first.removeprefix("old "), "old size"), proof, signed)


def decide(
    states: Mapping[str, WitnessState],
    logs: Mapping[str, Sequence[NoteKey]],
    body: bytes,
    *,
    witness: Signer,
    time_s: int,
    other_keys: Iterable[NoteKey] = (),
) -> WitnessDecision:
    """Handle an add-checkpoint request.

    Args:
        states: Latest cosigned checkpoints by origin. A missing origin starts empty.
        logs: Trusted log keys by origin. A missing origin is rejected.
        body: The request as received.
        witness: The key to cosign with.
        time_s: Timestamp of the cosignature in POSIX seconds.
        other_keys: Earlier and later keys of this witness, whose cosignatures it also honors.
    """
    empty = WitnessState()
    try:
        request = parse_request(body)
        signed = Note.parse(request.signed)
        new = LogCheckpoint.parse(signed.text)
    except MeteringError as exc:
        return _reject(400, exc.message, empty)
    state = states.get(new.origin, empty)
    keys = logs.get(new.origin, ())
    if not keys:
        return _reject(404, f"unknown origin {new.origin!r}", state)
    if not _is_signed(signed, keys):
        return _reject(403, "no valid signature by a trusted log key", state)
    try:
        for own_key in dict.fromkeys((witness.key, *other_keys)):
            state = adopt(state, request.signed, keys, own_key)
    except MeteringError as exc:
        return _reject(403, exc.message, state)
    return _compare(request, new, signed, state, witness, time_s)


def _compare(
    request: AddCheckpoint,
    new: LogCheckpoint,
    signed: Note,
    state: WitnessState,
    witness: Signer,
    time_s: int,
) -> WitnessDecision:
    if request.old > new.size:
        return _reject(400, f"old {request.old} is above the checkpoint's {new.size}", state)
    if request.old != state.size:
        return WitnessDecision(409, b"%d\n" % state.size, SIZE_TYPE, state)
    try:
        verify_consistency(state.size, state.root, new.size, new.root, request.proof)
    except MeteringError as exc:
        return _reject(422, exc.message, state)
    assert new.size >= state.size, "the cosigned size must not decrease"
    line = witness.cosign_line(signed.text, time_s)
    published = note.assemble(signed.text, [*_other_signature_lines(signed, witness.key), line])
    return WitnessDecision(200, line, TEXT_TYPE, WitnessState(new.size, new.root, published))


def adopt(
    state: WitnessState, signed: bytes, log_keys: Iterable[NoteKey], witness_key: NoteKey
) -> WitnessState:
    """Advance the state to a larger checkpoint that this witness has already cosigned.

    After a restore from backup, the stored state can be older than a checkpoint that the witness
    cosigned. The witness must still honor that cosignature. Any other checkpoint leaves the state
    unchanged.

    Raises:
        PeerError: LOG_FORK if this witness cosigned a different root of the same size.
        MeteringError: A signature by a known key is invalid.
    """
    received = Note.parse(signed)
    if not any(line.is_by(witness_key) for line in received.signatures):
        return state
    if not received.verified([witness_key]) or not received.verified(log_keys):
        return state
    seen = LogCheckpoint.parse(received.text)
    if seen.size == state.size and seen.root != state.root:
        raise error(
            Reason.LOG_FORK,
            f"{seen.origin}: {witness_key.name} cosigned two different roots of size {seen.size}",
            remedy="Keep both checkpoints as evidence and remove the region.",
            metadata={"origin": seen.origin, "size": str(seen.size)},
        )
    if seen.size <= state.size:
        return state
    return WitnessState(seen.size, seen.root, signed)


def _is_signed(signed: Note, keys: Sequence[NoteKey]) -> bool:
    try:
        return bool(signed.verified(keys))
    except MeteringError:
        return False


def _other_signature_lines(signed: Note, witness_key: NoteKey) -> list[bytes]:
    """Return the signature lines, except earlier ones by this witness."""
    return [line.line() for line in signed.signatures if not line.is_by(witness_key)]


def _reject(status: int, message: str, state: WitnessState) -> WitnessDecision:
    return WitnessDecision(status, f"{message}\n".encode(), TEXT_TYPE, state)


def request_origin(body: bytes) -> str:
    """Return the origin in an add-checkpoint request, or an empty string if it is malformed."""
    try:
        return LogCheckpoint.parse(Note.parse(parse_request(body).signed).text).origin
    except MeteringError, UnicodeDecodeError:
        return ""


@dataclass(slots=True)
class WitnessKeys:
    """The keys of a witness. A rotation changes them in place.

    Attributes:
        signer: Cosigns checkpoints.
        trusted: All its keys that are not revoked, oldest first.
        replacement: The key that has taken the place of revoked ones, if there are any.
    """

    signer: Signer
    trusted: tuple[NoteKey, ...]
    replacement: Signer | None = None

    def renewed(self, signed: bytes) -> bytes:
        """Cosign a checkpoint from the witness's own store again, if its key was revoked."""
        if self.replacement is None or not signed:
            return signed
        stored = Note.parse(signed)
        if any(line.is_by(key) for line in stored.signatures for key in self.trusted):
            return signed
        own = [line for line in stored.signatures if line.name == self.replacement.key.name]
        return signed + self.replacement.cosign_line(stored.text, own[-1].time_s) if own else signed
