"""What regions keep of a long job, and what a collection costs. `bench.checkpoint` runs this.

`retention`: a job keeps its last two saves of size S. It makes 40 snapshots, with five moves and a
restart of each region. The figures count all files in the blob roots, also unfinished uploads.
Only the scale differs from the defaults: S, the job's interval, and a development cluster's timing.

`collection`: drop a reference and collect its chunks, beside no others and beside a million. The
million are rows without files. They are loaded in bulk, as clones of rows that `References` wrote.
"""

import asyncio
import hashlib
import os
import statistics
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from bench.harness import Figure, Report
from devcluster.plan import ClusterPlan
from intertie.base.background import cancel_and_wait
from intertie.model.chunks import CHUNK_BYTES
from intertie.sdk.client import Client
from intertie.sdk.pool import PoolClient
from serverlib.blobs.references import BLOB, MEMBER, SHARD, References, StorageClass
from serverlib.model.store import Put, ShardCommit, Store
from serverlib.store.open import open_store
from tests.support.blob_table import open_table, stored_digests
from tests.support.cluster import RealCluster, User, last_run, make_cluster
from tests.support.training import TIMEOUT_S, Training, reclaim_all

REGIONS = ("east", "west")
SAVE_BYTES = 4 << 20
SNAPSHOTS = 40
MOVES_AFTER = (7, 14, 21, 28, 35)
RESTARTS_AFTER = (10, 17)
"""The region that runs the job restarts, and a move lies between the two."""
DELETE_WAIT_S = 120
STORED_CHUNKS = 1_000_000
BULK_CHUNKS = 20_000


def held_bytes(cluster: RealCluster) -> list[int]:
    """Return the size of the blobs and unfinished uploads of each region."""
    sizes = []
    for region in REGIONS:
        by_inode = {}  # An upload may be renamed during the walk.
        for path in cluster.layout.process(region).glob("blobs/*/**/*"):
            with suppress(FileNotFoundError):
                if path.is_file():
                    stat = path.stat()
                    by_inode[stat.st_ino] = stat.st_size
        sizes.append(sum(by_inode.values()))
    return sizes


async def move(cluster: RealCluster, job: Training) -> None:
    """Have the owner reclaim the job's node until the job runs in the other region."""
    run = last_run(job.task)
    async with PoolClient.from_context(run.region, config=cluster.layout.context_file) as pool:
        reclaim = await reclaim_all(pool)
        assert (await job.wait_for_run(run.n + 1)).region != run.region
        await pool.cancel_reclaim(reclaim.name)


async def train_and_delete(out: Report, cluster: RealCluster, user: User) -> None:
    """Run the job, and then delete it."""
    samples: list[int] = []

    async def sample() -> None:
        while True:
            samples.extend(await asyncio.to_thread(held_bytes, cluster))
            await asyncio.sleep(0.1)

    sampling = asyncio.create_task(sample())
    job = await Training.start(user, SAVE_BYTES)
    while job.step < SNAPSHOTS:
        await job.save()
        if job.step in MOVES_AFTER:
            await move(cluster, job)
        if job.step in RESTARTS_AFTER:
            await asyncio.to_thread(cluster.kill, last_run(job.task).region)
            await asyncio.to_thread(cluster.up)
    await user.client.cancel_task(job.name, "measured")
    await user.wait(job.task, TIMEOUT_S)
    assert not sampling.done(), sampling.exception()
    await cancel_and_wait(sampling)
    out.add(Figure("region_peak_saves", max(samples) / SAVE_BYTES, "x", "target: at most 8"))
    before = sum(held_bytes(cluster))
    await user.client.delete_tasks([job.name])
    for _ in range(DELETE_WAIT_S):
        await asyncio.sleep(1)
        if not any(held_bytes(cluster)):
            break
    out.add(Figure("bytes_after_delete", sum(held_bytes(cluster)) / before, "x", "target: 0"))


def retention(out: Report, _size: int) -> None:
    """Measure what two regions keep of a job that moves between them."""
    site = {"jurisdiction": "DE", "coordinates": (50.11, 8.68), "agents": 1}
    plan = {"federation": REGIONS[0], "region": [site | {"id": name} for name in REGIONS]}
    cluster = make_cluster()

    async def measure() -> None:
        async with Client.from_context("dev", config=cluster.layout.context_file) as client:
            await train_and_delete(out, cluster, User(client))

    try:
        cluster.up(plan=ClusterPlan.model_validate(plan))
        asyncio.run(measure())
    finally:
        cluster.end()


async def load_chunks(store: Store, root: Path) -> None:
    """Give one reference the rows of `STORED_CHUNKS` chunks."""
    table = await open_table(root, store=store)
    kept = table.new("bench", "kept", "results", StorageClass.RESULT)
    digests = sorted(hashlib.sha256(b"%d" % n).hexdigest() for n in range(STORED_CHUNKS))
    await table.add(kept, {digests[0]: CHUNK_BYTES})
    blob = await store.get(SHARD, BLOB, f"bench/{digests[0]}")
    member = await store.get(SHARD, MEMBER, f"{kept.key}/{digests[0]}")
    assert blob is not None
    assert member is not None
    epoch = (await store.acquire(SHARD)).epoch
    for start in range(0, STORED_CHUNKS, BULK_CHUNKS):
        batch = digests[start : start + BULK_CHUNKS]
        rows = [Put(BLOB, f"bench/{each}", blob) for each in batch]
        rows += [Put(MEMBER, f"{kept.key}/{each}", member, kept.key, each) for each in batch]
        await store.commit([ShardCommit(SHARD, epoch, 0, rows)])


async def collect_ms(table: References, root: Path, count: int) -> float:
    """Store chunks with an expired reference, and return how long it takes to free them."""
    digests = [os.urandom(32).hex() for _ in range(count)]
    if digests:
        await table.add(table.new("bench", "old", "lease", keep_ms=0), dict.fromkeys(digests, 1))
    for digest in digests:
        path = root / "projects/bench" / digest[:2] / digest
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"x")
    start_s = time.perf_counter()
    await table.expire(lambda _: asyncio.sleep(0))
    assert await table.collect() == count
    elapsed_s = time.perf_counter() - start_s
    assert not stored_digests(root)
    return elapsed_s * 1000


def collection(out: Report, _size: int) -> None:
    """Measure the collector with SQLite and a local blob root."""

    async def measure(directory: Path) -> None:
        store, root = open_store(f"sqlite:///{directory}/store.sqlite"), directory / "blobs"
        for name in ("alone", "of_million"):
            if name == "of_million":
                await load_chunks(store, root)
            table = await open_table(root, store=store)
            for count in (0, 1_000, 10_000):
                times = [await collect_ms(table, root, count) for _ in range(3)]
                out.add(Figure(f"collect_{count}_{name}", statistics.median(times), "ms"))
        await store.close()
        size = (directory / "store.sqlite").stat().st_size
        out.add(Figure("database_per_chunk", size / STORED_CHUNKS, "B"))

    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(measure(Path(directory)))
