"""Cold and warm starts with inputs from S3, for `staging.py`.

Intertie's time is that of a whole task, from its submission to its end. Bytes are counted on the
link, so they include listings and headers.
"""

import asyncio
import os
import random
import statistics
import subprocess
import time
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

from bench.harness import Figure
from bench.processes import peak_mib, pids
from bench.staging_site import DistantBucket, distant_bucket, site_federation
from intertie.base.background import wait_first
from intertie.model.spec import DataItem, Gang
from intertie.model.states import TaskState
from tests.support.cluster import RealCluster, User, connect
from tests.support.s3_server import WEED

OBJECTS = 10_000
OBJECT_BYTES = 16_000
WEIGHT_BYTES = 2_000_000_000
SHARDS = 8
NODES = 4
ROUNDS = 3
SETTLE_S = 5.0
"""Lets the upload to the site cache end before the next measurement."""


async def small_object_figures(scale: float = 1.0) -> AsyncIterator[Figure]:
    """Fetch many small objects, in turn with s5cmd. Then change one of them."""
    count = int(OBJECTS * scale)
    rng = random.Random(0)
    ours, theirs = [], []
    with distant_bucket() as bucket, site_federation(1) as cluster:
        async with connect(cluster) as user:
            for number in range(ROUNDS):
                prefix = f"small-{number}/"
                keys = [f"{prefix}{i // 500}/{i}" for i in range(count)]
                bucket.put_all({key: rng.randbytes(OBJECT_BYTES) for key in keys})
                theirs.append(_s5cmd(bucket, prefix))
                took_s, cold_bytes = await _stage(user, bucket, prefix, count)
                ours.append(took_s)
                await asyncio.sleep(SETTLE_S)
            ours_s, theirs_s = statistics.median(ours), statistics.median(theirs)
            text = f"{ours_s:.1f} s, s5cmd {theirs_s:.1f} s"
            yield Figure("small_objects_vs_s5cmd", ours_s / theirs_s, "x", text)
            bucket.s3.put(keys[count // 2], rng.randbytes(OBJECT_BYTES))
            took_s, warm_bytes = await _stage(user, bucket, prefix, count)
            yield Figure("changed_input_bytes", warm_bytes / cold_bytes, "x", f"{took_s:.1f} s")


async def site_cache_figures(scale: float = 1.0) -> AsyncIterator[Figure]:
    """Start a gang whose nodes all need the same weights."""
    shard_bytes = int(WEIGHT_BYTES * scale / SHARDS)
    peaks: dict[str, float] = {}
    with distant_bucket() as bucket, site_federation(NODES) as cluster:
        for number in range(SHARDS):
            bucket.s3.put(f"weights/{number}", os.urandom(shard_bytes))
        async with connect(cluster) as user:
            staging = asyncio.create_task(_stage(user, bucket, "weights/", SHARDS, NODES))
            await wait_first(staging, _watch_memory(cluster, peaks))
    took_s, received = staging.result()
    yield Figure("origin_bytes_ratio", received / (SHARDS * shard_bytes), "x", f"{took_s:.1f} s")
    largest = max(peaks, key=peaks.__getitem__)
    yield Figure("input_process_memory", peaks[largest], "MiB", f"the largest is {largest}")


async def _stage(
    user: User, bucket: DistantBucket, prefix: str, files: int, nodes: int = 1
) -> tuple[float, int]:
    """Run a task with an input. Return its seconds, and the bytes that came from the origin."""
    os.sync()
    before = bucket.received_bytes()
    started = time.perf_counter()
    task = await user.submit(
        f"test $(find data/x/ -type f | wc -l) = {files}",
        data=(DataItem(name="x", uri=bucket.s3.uri(prefix)),),
        env=bucket.s3.env,
        large=True,
        gang=Gang(nodes=nodes) if nodes > 1 else None,
    )
    task = await user.wait(task, 1_800)
    assert task.state is TaskState.SUCCEEDED, task.message
    return time.perf_counter() - started, bucket.received_bytes() - before


def _s5cmd(bucket: DistantBucket, prefix: str) -> float:
    env = {**bucket.s3.env, "AWS_REGION": "us-east-1"}
    options = ("--log=error", f"--endpoint-url={env['AWS_ENDPOINT_URL']}")
    copy = ("cp", bucket.s3.uri(f"{prefix}*"), f"{bucket.directory}/{prefix}")
    os.sync()
    started = time.perf_counter()
    subprocess.run([WEED.with_name("s5cmd"), *options, *copy], env=env, check=True)
    return time.perf_counter() - started


async def _watch_memory(cluster: RealCluster, peaks: dict[str, float]) -> None:
    while True:
        await asyncio.to_thread(_sample_memory, cluster, peaks)
        await asyncio.sleep(1)


def _sample_memory(cluster: RealCluster, peaks: dict[str, float]) -> None:
    peaks |= {name: peak_mib(pid) for name, pid in pids(cluster).items()}
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, StopIteration):  # The process has ended.
            if b"edge_agent.run_files.transfer.worker" in (path / "cmdline").read_bytes():
                peaks["a transfer"] = max(peaks.get("a transfer", 0), peak_mib(int(path.name)))
