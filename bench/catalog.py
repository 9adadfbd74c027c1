"""Count the rows that the catalog reads: while idle, and when a small region leaves.

The core, the commit loop, the reader and SQLite are real. Regions only answer that they have
copied. The other tasks are clones of one whose two items lack a copy that no region may take.
"""

import asyncio
import random
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Any, cast

from bench.harness import Figure, report
from federation.domain.copies.queues import COPY_QUEUE
from federation.domain.core import FederationCore
from federation.domain.effects import GLOBAL_SHARD, ReadCatalog, Send
from federation.domain.events import CreateDrain, MessageReceived, SessionOpened
from federation.domain.rows import CATALOG, DONE, INDEX, REGION
from federation.domain.task_state.catalog_entries import region_scope
from federation.domain.timing import Timing
from federation.server.catalog_reader import CatalogReader
from federation.server.rows import DECODERS, UNCACHED_KINDS
from intertie.base.codec import encode_body
from intertie.base.interfaces import NS_PER_S
from intertie.model.names import SHARDS, order_of_id, task_id
from intertie.model.spec import CheckpointSpec, Placement
from intertie.model.task import CheckpointRef, OutputTree, Task
from intertie.model.token import Token
from intertie.wire.canonical import spec_sha256
from serverlib.model.copies import CopyRequest, CopyStatus
from serverlib.model.federation_session import FederationHello
from serverlib.model.store import Put, Row, ShardCommit, Store
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.effects import Tick
from serverlib.runtime.runtime import Runtime
from serverlib.store.open import open_store
from tests.support.federation import CoreHarness, make_spec

LEAVING_TASKS = 512
OTHER_TASKS = (512, 500_032)
"""Multiples of the number of shards. Each task has a checkpoint and results."""


class CountingStore:
    """Counts the rows that a store returns."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.rows = 0

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._store, name)

        async def counted(*arguments: Any, **options: Any) -> Any:
            result = await method(*arguments, **options)
            self.rows += 1 if name == "get" else len(result)
            return result

        return counted if name in ("get", "get_many", "list_rows") else method

    async def scan(self, shard: int, kind: str) -> AsyncIterator[Row]:
        """See `Store.scan`."""
        async for row in self._store.scan(shard, kind):
            self.rows += 1
            yield row


def end_task(harness: CoreHarness, region: str, **spec: Any) -> Task:
    """Run a task that leaves a checkpoint and an output."""
    harness.connect(region)
    task = harness.submit(make_spec(**spec))
    harness.place_after_backoff(region)
    token = Token(harness.task(task).epoch, 1)
    saved = CheckpointRef(step=1, manifest="b" * 64, size=1, token=token, committed_ms=1)
    harness.end(
        task, region=region, checkpoint=saved, outputs=(OutputTree(sha256="a" * 64, size=1),)
    )
    harness.disconnect(region)
    return task


async def clone(store: Store, harness: CoreHarness, task: Task, count: int) -> None:
    """Store the row, the entry and the catalog's index rows of a task under `count` new IDs."""
    rows = [
        Put(kind, key, encode_body(harness.rows[kind, key]), scope, order)
        for (kind, key), (scope, order) in harness.listing.items()
        if key.startswith(task.id) and (kind in (DONE, CATALOG) or scope.startswith("/"))
    ]
    old = order_of_id(task.id)
    for shard in range(SHARDS):
        puts = []
        for number in range(count // SHARDS):
            new = task_id(shard, f"{old[:-8]}{shard:02x}{number:06x}")
            for row in rows:
                body = row.body.replace(task.id.encode(), new.encode())
                order = row.ord.replace(old, order_of_id(new))
                puts.append(Put(row.kind, row.key.replace(task.id, new), body, row.scope, order))
        await write(store, shard, puts)


async def write(store: Store, shard: int, puts: Sequence[Put]) -> None:
    """Commit rows without a core."""
    head = await store.acquire(shard)
    await store.commit([ShardCommit(shard, head.epoch, head.last_seq + 1, puts, [])])


async def start(store: Store, harness: CoreHarness) -> CommitLoop:
    """Start a federation, and connect the regions of the harness."""
    reader = CatalogReader(lambda: loop)

    def release(effects: Sequence[object], _logged: object) -> None:
        for effect in effects:
            if isinstance(effect, ReadCatalog):
                reader.start(effect)
            elif isinstance(effect, Send) and isinstance(effect.message, CopyRequest):
                status = CopyStatus(id=effect.message.id, done=True, proof="proof")
                loop.post(MessageReceived(session=1, region=effect.region, message=status))

    make_core = partial(
        FederationCore,
        rng=random.Random(0),
        timing=Timing(),
        price_version="p1",
        spec_digest=spec_sha256,
        replica="r1",
        shard_epochs=dict.fromkeys(range(SHARDS), 1),
    )
    runtime: Runtime = Runtime(make_core, encode_body, hidden_kinds=UNCACHED_KINDS)
    loop: CommitLoop = CommitLoop(
        runtime, store, harness.clock, shards=range(SHARDS), decoders=DECODERS, release=release
    )
    await loop.start()
    welcome = FederationHello(replica="r1", software="", protocol=1, generation=1)
    for region in ("large", "small"):
        harness.connect(region)
        member = harness.core.fleet.members[region]
        assert member.summary is not None
        loop.post(SessionOpened(correlation_id=0, session=1, hello=member.hello, welcome=welcome))
        loop.post(MessageReceived(session=1, region=region, message=member.summary))
    return loop


async def measure(directory: str, others: int) -> tuple[int, int, int, float]:
    """Return the rows read at the start, in an idle day and in a departure, and its CPU seconds."""
    harness, store = CoreHarness(copy_bytes=1 << 30), open_store(f"sqlite:///{directory}/state.db")
    stays = end_task(harness, "large", placement=Placement(only=("large",)))
    await clone(store, harness, stays, others)
    moves = end_task(harness, "small", checkpoint=CheckpointSpec(copies=1))
    await clone(store, harness, moves, LEAVING_TASKS)
    rows = [(kind, key) for kind, key in harness.rows if kind in (REGION, COPY_QUEUE)]
    await write(store, GLOBAL_SHARD, [Put(*row, encode_body(harness.rows[row])) for row in rows])
    counter = CountingStore(store)
    loop = await start(cast("Store", counter), harness)

    async def advance(seconds: float) -> None:
        harness.clock.advance_ns(int(seconds * NS_PER_S))
        loop.post(Tick())
        await asyncio.sleep(0.05)

    at_start, counter.rows = counter.rows, 0
    for _ in range(25):
        await advance(3600)
    idle, counter.rows = counter.rows, 0
    cpu_s = time.process_time()
    loop.post(
        CreateDrain(correlation_id=0, region="small", id="d", reason="", actor="", leave=True)
    )
    core = cast("FederationCore", loop.runtime.core)
    while core.registry.records["small"].reported_state_ms == 0:
        await advance(0.5)
    cpu_s = time.process_time() - cpu_s
    assert await store.count_rows((INDEX, CATALOG), region_scope("large")) == others + LEAVING_TASKS
    await loop.stop()
    await store.close()
    return at_start, idle, counter.rows, cpu_s


def main() -> None:
    """Report all figures."""
    out, times = report("catalog", __doc__ or ""), []
    for others in OTHER_TASKS:
        with tempfile.TemporaryDirectory() as directory:
            *counts, cpu_s = asyncio.run(measure(directory, others))
        for name, rows in zip(("start", "idle_day", "departure"), counts, strict=True):
            out.add(Figure(f"{name}_rows_{2 * others}", rows, "rows"))
        out.add(Figure(f"departure_cpu_{2 * others}", cpu_s, "s", f"{2 * LEAVING_TASKS} items"))
        times.append(cpu_s)
    out.add(Figure("departure_large_vs_small", times[1] / times[0], "x"))


if __name__ == "__main__":
    main()
