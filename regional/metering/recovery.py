"""Recover missing log entries from the federation's mirror after a restore from a backup.

Appending to the restored, shorter log would fork it. The entries are downloaded twice. The first
pass verifies that they lead to the cosigned checkpoint, which this region also signed. The second
pass writes them, and checks that each page is the same as in the first pass.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from hashlib import sha256

from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.billing.metering import records
from intertie.billing.metering.log.checkpoint import LogCheckpoint
from intertie.billing.metering.log.merkle import leaf_hash
from intertie.errors import Reason, error
from regional.domain import metering_records
from regional.metering.sequence import Leaf, LogState, SequencedBatch, run_key
from regional.metering.store import LogStore
from serverlib.metering.tiles import tiles_after_append

Pull = Callable[[int, int], AsyncIterator[list[bytes]]]

_log = logger(__name__)


async def recover(log: LogStore, pull: Pull, head: LogCheckpoint, clock: Clock) -> None:
    """Extend the log to `head`, whose signatures the caller has verified.

    Raises:
        IntertieError: LOG_FORK if the mirror's entries do not lead from the local log to `head`.
    """
    state = await log.load()
    _log.warning(
        "the witness is ahead; recovering the metering log", have=state.size, want=head.size
    )
    edge, seen = state.edge.range, []
    async for page in pull(state.size, head.size):
        edge = edge.absorb(page)
        seen.append(_digest(page))
    if (edge.size, edge.root()) != (head.size, head.root):
        raise _fork_error(head, f"its entries give root {edge.root().hex()}")
    index = 0
    spans = await log.spans()
    async for page in pull(state.size, head.size):
        if index >= len(seen) or _digest(page) != seen[index]:
            raise _fork_error(head, "it returned different entries on the second read")
        index += 1
        state = await _append(log, state, page, spans, clock.now().utc_ms)
    _log.info("metering log recovered", size=state.size)


async def _append(
    log: LogStore,
    state: LogState,
    page: Sequence[bytes],
    spans: dict[str, tuple[int, int]],
    utc_ms: int,
) -> LogState:
    leaves: list[Leaf] = []
    changed: dict[str, tuple[int, int] | None] = {}
    counts = {"heartbeat": state.heartbeats, "key_rotation": state.key_rotations}
    for seq, data in enumerate(page, state.size):
        record = records.parse_record(data)
        kind, rid = str(record["kind"]), str(record["rid"])
        leaves.append(
            Leaf(-1, seq, rid, metering_records.body_digest(record), data, leaf_hash(data))
        )
        if kind in counts:
            counts[kind] += 1
        if kind == "usage":
            run = run_key(record)
            changed[run] = spans[run] = (spans.get(run, (seq, seq))[0], seq)
        elif kind == "run_end":
            run = run_key(record)
            changed[run] = None
            spans.pop(run, None)
    edge, tiles = tiles_after_append(state.edge, [leaf.hash for leaf in leaves])
    after = LogState(
        origin=state.origin,
        region=state.region,
        edge=edge,
        heartbeats=counts["heartbeat"],
        key_rotations=counts["key_rotation"],
    )
    batch = SequencedBatch(after, tuple(leaves), tuple(tiles), {}, (), (), ())
    await log.append(batch, [], spans=changed, utc_ms=utc_ms)
    return after


def _digest(page: Sequence[bytes]) -> bytes:
    return sha256(b"".join(leaf_hash(data) for data in page)).digest()


def _fork_error(head: LogCheckpoint, what: str) -> Exception:
    return error(
        Reason.LOG_FORK,
        f"{head.origin}: the mirror does not lead to size {head.size} root {head.root.hex()}: "
        f"{what}.",
        remedy="Do not sign. Keep both histories and compare them with the federation's operator.",
        metadata={"origin": head.origin, "size": str(head.size)},
    )
