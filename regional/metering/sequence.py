"""Sequencer logic: turns pending bodies into leaves and tiles, without I/O.

The caller reads the pending bodies, looks up which rids are already in the log, and calls
`sequence`. It commits the result in one transaction, reads the leaves back, and only then
calls `sign_durable`. Each log must have a single writer.
"""

from collections.abc import Iterable, Mapping, Sequence
from hashlib import sha256

from intertie.base.values import Value, changed
from intertie.billing.metering import canonical, schema
from intertie.billing.metering.errors import ErrorCode, MeteringError
from intertie.billing.metering.log import checkpoint
from intertie.billing.metering.log.checkpoint import LogCheckpoint
from intertie.billing.metering.log.merkle import CompactRange, leaf_hash
from intertie.billing.metering.log.note import Signer
from intertie.errors import InfrastructureError, Reason
from regional.domain import metering_records
from serverlib.metering.record_ids import parse_rid, unique_key
from serverlib.metering.tiles import TileWrite, TreeEdge, tiles_after_append

Spans = Mapping[str, tuple[int, int]]
"""Maps `<task>/<run>/<rank>` to the first and last seq of its usage records."""


class LogState(Value, frozen=True, kw_only=True):
    """State that the writer of a log keeps between batches."""

    origin: str
    region: str
    edge: TreeEdge
    heartbeats: int = 0
    key_rotations: int = 0

    @property
    def size(self) -> int:
        """Number of leaves, and the seq of the next one."""
        return self.edge.size

    def head(self) -> LogCheckpoint:
        """Return the unsigned checkpoint for this state."""
        return LogCheckpoint(self.origin, self.size, self.edge.range.root())


class Leaf(Value, frozen=True):
    """A sequenced record. `position` is its index in the input, and `digest` detects replays."""

    position: int
    seq: int
    rid: str
    digest: str
    data: bytes
    hash: bytes


class Rejection(Value, frozen=True):
    """A pending body that was rejected. `position` is its index in the input."""

    position: int
    rid: str
    message: str


class SequencedBatch(Value, frozen=True):
    """Result of `sequence`. Commit its leaves, tiles, spans and state atomically."""

    state: LogState
    leaves: tuple[Leaf, ...]
    tiles: tuple[TileWrite, ...]
    spans: Spans
    replays: tuple[int, ...]
    """Positions of bodies that are already in the log and need no action."""
    conflicts: tuple[Rejection, ...]
    """Bodies whose rid is in the log with different content. Quarantine them and raise an alarm."""
    poison: tuple[Rejection, ...]
    """Invalid bodies. Quarantine them and raise an alarm. They do not block other bodies."""


def sequence(
    state: LogState,
    pending: Sequence[bytes],
    *,
    recorded_ms: int,
    salts: Sequence[str],
    known: Mapping[str, str],
    spans: Spans,
) -> SequencedBatch:
    """Turn pending bodies into leaves, preserving their order.

    Args:
        state: The committed state of the log.
        pending: Encoded pending bodies (`metering_records.pending_bytes`).
        recorded_ms: UTC time to record.
        salts: A new salt for each body, 16 random bytes in hex.
        known: Digests by `rids.unique_key`, for the bodies in `pending` that are in the log.
        spans: Usage positions of the runs that have a usage or run_end body in `pending`.
    """
    assert len(salts) == len(pending), "each body needs a salt of its own"
    assert recorded_ms >= 0, "recorded_ms must not be negative"
    builder = _BatchBuilder(state, dict(known), dict(spans), recorded_ms)
    for position, (body, salt) in enumerate(zip(pending, salts, strict=True)):
        try:
            builder.add(position, body, salt)
        except MeteringError as exc:
            builder.poison.append(Rejection(position, _rid_of(body), exc.message))
    batch = builder.batch()
    skipped = len(batch.replays) + len(batch.conflicts) + len(batch.poison)
    assert len(batch.leaves) + skipped == len(pending), "each body has one outcome"
    assert batch.state.size == state.size + len(batch.leaves), "the log must grow by the new leaves"
    return batch


def sign_durable(
    before: CompactRange, reread: Iterable[bytes], state: LogState, log: Signer
) -> bytes:
    """Sign a checkpoint after verifying that the stored leaves match the state.

    Args:
        before: The compact range at the last signed checkpoint. Empty for a new log.
        reread: All later leaves, read back from the store after the commit.
        state: The state to sign.
        log: The log key.

    Raises:
        InfrastructureError: DIGEST_MISMATCH if the stored leaves differ from the sequenced ones.
    """
    assert before.size <= state.size, "the log must not shrink"
    stored = before.absorb(reread)
    head = state.head()
    if (stored.size, stored.root()) != (head.size, head.root):
        raise InfrastructureError(
            Reason.DIGEST_MISMATCH,
            f"{head.origin}: leaves read back give size {stored.size} root {stored.root().hex()}, "
            f"expected size {head.size} root {head.root.hex()}.",
            remedy="Do not sign. Check the disk, and restore the log from the federation's mirror.",
            metadata={"origin": head.origin},
        )
    return checkpoint.sign(head, log)


def next_heartbeat(state: LogState) -> bytes:
    """Return the pending body of the next heartbeat."""
    return metering_records.pending_bytes(
        metering_records.heartbeat(state.region, state.heartbeats + 1)
    )


def next_key_rotation(state: LogState, *, old_vkey: str, new_vkey: str) -> bytes:
    """Return the pending body of the next key rotation."""
    body = metering_records.key_rotation(
        state.region, state.key_rotations + 1, old_vkey=old_vkey, new_vkey=new_vkey
    )
    return metering_records.pending_bytes(body)


def run_key(record: Mapping[str, object]) -> str:
    """Return the `Spans` key of a usage or run_end record."""
    return f"{record['task']}/{record['run']}/{record['rank']}"


class _BatchBuilder:
    """The working state of one call of `sequence`."""

    def __init__(
        self, state: LogState, known: dict[str, str], spans: dict[str, tuple[int, int]], at: int
    ) -> None:
        self.state = state
        self.known = known
        self.spans = spans
        self.recorded_ms = at
        self.numbered = {"heartbeat": state.heartbeats, "key_rotation": state.key_rotations}
        self.leaves: list[Leaf] = []
        self.replays: list[int] = []
        self.conflicts: list[Rejection] = []
        self.poison: list[Rejection] = []

    def add(self, position: int, data: bytes, salt: str) -> None:
        body: metering_records.Body = canonical.parse(data)
        if not body.keys().isdisjoint(schema.SEALED):
            raise _invalid_body("seq, recorded_ms and salt are set by the sequencer only")
        metering_records.check_pending(body)
        rid, digest = body["rid"], sha256(data).hexdigest()
        name = unique_key(rid)
        if name in self.known:
            if self.known[name] == digest:
                self.replays.append(position)
            else:
                detail = f"the log already has {name} with digest {self.known[name]}, got {digest}"
                self.conflicts.append(Rejection(position, rid, detail))
            return
        self._check(body)
        seq = self.state.size + len(self.leaves)
        assert name not in self.known, "duplicate rid"
        self._track_span(body, seq)
        leaf = metering_records.seal(body, seq=seq, recorded_ms=self.recorded_ms, salt=salt)
        self.known[name] = digest
        self.leaves.append(Leaf(position, seq, rid, digest, leaf, leaf_hash(leaf)))

    def batch(self) -> SequencedBatch:
        edge, tiles = tiles_after_append(self.state.edge, [leaf.hash for leaf in self.leaves])
        state = changed(
            self.state,
            edge=edge,
            heartbeats=self.numbered["heartbeat"],
            key_rotations=self.numbered["key_rotation"],
        )
        return SequencedBatch(
            state=state,
            leaves=tuple(self.leaves),
            tiles=tuple(tiles),
            spans=self.spans,
            replays=tuple(self.replays),
            conflicts=tuple(self.conflicts),
            poison=tuple(self.poison),
        )

    def _check(self, body: metering_records.Body) -> None:
        if body["region"] != self.state.region:
            raise _invalid_body(f"region: expected {self.state.region}, got {body['region']}")
        kind = body["kind"]
        if kind in self.numbered:
            number, expected = parse_rid(body["rid"]).n, self.numbered[kind] + 1
            if number != expected:
                raise _invalid_body(f"rid: expected {kind}/{expected}, got {body['rid']}")
            self.numbered[kind] = expected
        if kind == "run_end" and any(name in body for name in schema.SPAN):
            raise _invalid_body("first_seq and last_seq are set by the sequencer only")

    def _track_span(self, body: metering_records.Body, seq: int) -> None:
        """Track the position of a run's usage records, and add it to the run_end."""
        if body["kind"] == "usage":
            key = run_key(body)
            self.spans[key] = (self.spans.get(key, (seq, seq))[0], seq)
        elif body["kind"] == "run_end":
            span = self.spans.get(run_key(body))
            if span is not None:
                assert span[0] <= span[1] < seq, "usage must precede the run_end"
                body["first_seq"], body["last_seq"] = span


def _rid_of(data: bytes) -> str:
    """Return the rid of an invalid body for the alarm, or "" if it is unreadable."""
    try:
        rid = canonical.parse(data).get("rid", "")
    except MeteringError:
        return ""
    return rid if isinstance(rid, str) else ""


def _invalid_body(detail: str) -> MeteringError:
    return MeteringError(ErrorCode.NON_CANONICAL, detail)
