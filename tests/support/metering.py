"""Builds small signed metering logs for tests."""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Any

from intertie.billing.metering import canonical, records
from intertie.billing.metering.cursor import Cursor
from intertie.billing.metering.errors import ErrorCode, MeteringError
from intertie.billing.metering.grant import Grant
from intertie.billing.metering.log import checkpoint, parsing
from intertie.billing.metering.log.merkle import CompactRange, NodeReader, node_hash
from intertie.billing.metering.log.note import ED25519_COSIGNATURE, Signer
from intertie.billing.metering.log.tiles import LEVELS, WIDTH, Tile
from intertie.billing.metering.log.trust import Trust
from intertie.billing.metering.observation import RunObservation
from regional.domain import metering_records
from regional.metering import sequence
from regional.metering.sequence import LogState
from serverlib.metering.record_ids import unique_key
from serverlib.metering.tiles import TreeEdge

DATA = Path(__file__).parents[1] / "data" / "metering"
HOUR = 3_600_000
NOON = 1_796_036_400_000
"""2026-11-30T11:00:00Z, the hour in which the golden vector's second record starts."""
_TILE_NUMBER = re.compile(r"(?:x[0-9]{3}/)*[0-9]{3}")
ORIGIN = "fed.example/region/r1/metering"


def void_record(original: bytes, *, n: int, reason: str) -> metering_records.Body:
    """Cancel a whole usage leaf. Verifiers accept this kind, although no region writes it."""
    target: metering_records.Body = records.parse_record(original)
    body = metering_records.adjustment(original, n=n, quantity=-target["quantity"], reason=reason)
    return body | {"kind": "void", "rid": f"{target['rid']}/void/{n}"}


def period_close_record(
    region: str, *, payer: str, month: str, sums: dict[str, int], record_count: int
) -> metering_records.Body:
    """Close a payer's month. Verifiers accept this kind, although no region writes it."""
    body = metering_records.heartbeat(region, 1) | {
        "kind": "period_close",
        "rid": f"{payer}/{month}",
        "payer": payer,
        "month": month,
        "meters": sorted(sums),
        "sums": [str(sums[meter]) for meter in sorted(sums)],
        "record_count": record_count,
    }
    metering_records.check_pending(body)
    return body


@dataclass
class LogBuilder:
    """A region's log and its witness. Only `append_raw` and `forge` produce invalid logs."""

    log: Signer = field(default_factory=lambda: Signer.from_seed(ORIGIN, b"\x01" * 32))
    witness: Signer = field(
        default_factory=lambda: Signer.from_seed("fed.example/witness", b"\x02" * 32, 4)
    )
    state: LogState = field(
        default_factory=lambda: LogState(origin=ORIGIN, region="r1", edge=TreeEdge())
    )
    leaves: list[bytes] = field(default_factory=list)
    known: dict[str, str] = field(default_factory=dict)
    spans: dict[str, tuple[int, int]] = field(default_factory=dict)

    @property
    def trust(self) -> Trust:
        return Trust((self.log.key,), {"w": self.witness.key}, {}, "w")

    @property
    def grant(self) -> Grant:
        meters = ("cpu.held_core_ms", "mem.held_mib_ms", "net.egress_bytes")
        return Grant(
            task="t-01",
            epoch="1-1",
            region="r1",
            project="proj-42",
            payer="acme",
            spec_sha256="cd" * 32,
            assigned_ms=NOON,
            resources=dict.fromkeys(meters, 10**12),
            price_version="v1",
            policy_sha256="ab" * 32,
            not_after_ms=NOON + 7 * 24 * HOUR,
        )

    @staticmethod
    def observed(grant: Grant, until_ms: int = NOON + 7 * 24 * HOUR) -> RunObservation:
        """One billable second, so that the limits equal the grant's resources."""
        return RunObservation(grant=grant, until_ms=until_ms, ended=True, billable_ms=1_000)

    def key(self, **changes: Any) -> metering_records.MeteredRunKey:
        fields: dict[str, Any] = {
            "region": "r1",
            "project": "proj-42",
            "payer": "acme",
            "principal": "u-7",
            "task": "t-01",
            "run": "1-1.0",
            "rank": 0,
            "node": "n7",
            "grant_sha256": self.grant.sha256,
        }
        return metering_records.MeteredRunKey(**(fields | changes))

    def usage(
        self, interval: int = 1, quantity: int = 240_000, **changes: Any
    ) -> metering_records.Body:
        start = changes.pop("start", NOON + (interval - 1) * 60_000)
        end = changes.pop("end", start + 60_000)
        boot = changes.pop("boot", end - start)
        meter = changes.pop("meter", "cpu.held_core_ms")
        return metering_records.usage(
            self.key(**changes),
            metering_records.Span(start, end, boot),
            meter=meter,
            interval=interval,
            quantity=quantity,
        )

    def batch(
        self, bodies: Sequence[metering_records.Body], at: int = NOON + HOUR
    ) -> sequence.SequencedBatch:
        """Sequence without committing."""
        first = len(self.leaves)
        return sequence.sequence(
            self.state,
            [metering_records.pending_bytes(body) for body in bodies],
            recorded_ms=at,
            salts=[self.salt(first + n) for n in range(len(bodies))],
            known=self.known,
            spans=self.spans,
        )

    def append(
        self, *bodies: metering_records.Body, at: int = NOON + HOUR
    ) -> sequence.SequencedBatch:
        """Sequence and commit."""
        batch = self.batch(bodies, at)
        self.state = batch.state
        self.leaves += [leaf.data for leaf in batch.leaves]
        self.known |= {unique_key(leaf.rid): leaf.digest for leaf in batch.leaves}
        self.spans = dict(batch.spans)
        return batch

    def append_raw(self, *leaves: bytes) -> None:
        """Append leaves without validation."""
        self.leaves += leaves
        edge = TreeEdge(CompactRange().absorb(self.leaves))
        self.state = LogState(origin=ORIGIN, region="r1", edge=edge)

    def forge(self, body: metering_records.Body, at: int = NOON + HOUR, **changes: Any) -> None:
        """Append a record with overridden fields, bypassing validation."""
        seq = len(self.leaves)
        fields = {"seq": seq, "recorded_ms": at, "salt": self.salt(seq)} | changes
        self.append_raw(canonical.encode(body | fields))

    def signed(self, time_s: int = 1_796_040_000) -> bytes:
        """Return the cosigned checkpoint of all leaves."""
        signed = checkpoint.sign(self.state.head(), self.log)
        return checkpoint.cosign(signed, self.witness, time_s)

    @property
    def start(self) -> Cursor:
        return Cursor.start(ORIGIN)

    @staticmethod
    def salt(seed: int) -> str:
        return sha256(b"%d" % seed).hexdigest()[:32]


assert ED25519_COSIGNATURE == 4, "LogBuilder uses this key type"


def nodes_of(leaf_hashes: Sequence[bytes]) -> NodeReader:
    """Return an in-memory NodeReader for these leaves."""
    levels = [list(leaf_hashes)]
    while len(below := levels[-1]) > 1:
        levels.append([node_hash(*pair) for pair in zip(below[::2], below[1::2], strict=False)])

    def node(height: int, index: int) -> bytes:
        assert index < len(levels[height]), f"subtree ({height}, {index}) is not complete"
        return levels[height][index]

    return node


def parse_path(path: str) -> Tile:
    """Parse a tile path, accepting only its canonical form."""
    head, _, partial = path.partition(".p/")
    parts = head.split("/", 2)
    if len(parts) == 3 and parts[0] == "tile" and _TILE_NUMBER.fullmatch(parts[2]):
        code = ErrorCode.BAD_PROOF
        level = -1 if parts[1] == "entries" else parsing.size(parts[1], "tile level", code)
        width = parsing.size(partial, "tile width", code) if partial else WIDTH
        index = int(parts[2].replace("x", "").replace("/", ""))
        if 0 < width <= WIDTH and level < LEVELS:
            tile = Tile(level, index, width)
            if tile.path() == path:
                return tile
    raise MeteringError(ErrorCode.BAD_PROOF, f"{path[:120]!r} is not a tile path")
