"""An epoch of a DataLoader over a mounted bucket, for `staging.py`.

The baseline is `rclone mount` on the host, without a sandbox or limits. It runs with its defaults
and with a disk cache as large as the run's disk, and the faster one counts. Each mount is new.
"""

import os
import statistics
import subprocess
import tempfile
import zlib
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

from bench.harness import Figure
from bench.staging_site import DistantBucket, distant_bucket, site_federation
from intertie.base.values import changed
from intertie.model.spec import DataItem, Resources
from intertie.model.states import TaskState
from tests.support.cluster import User, connect
from tests.support.s3_server import BUCKET
from tests.support.waiting import eventually_sync

OBJECTS = 2_000
OBJECT_BYTES = 1_000_000
ROUNDS = 3
PYTHON = Path(__file__).parents[1].joinpath(".tools", "ml").resolve() / "bin" / "python"
EPOCH = """
import pathlib, sys, time, zlib
from torch.utils.data import DataLoader

def checksum(paths):
    return sum(zlib.crc32(path.read_bytes()) for path in paths)

started = time.perf_counter()
paths = sorted(pathlib.Path(sys.argv[1]).glob("*/*"))
options = {"batch_size": 8, "shuffle": True, "num_workers": 4, "multiprocessing_context": "fork"}
print(sum(DataLoader(paths, collate_fn=checksum, **options)), time.perf_counter() - started)
"""


async def mount_figures(scale: float = 1.0) -> AsyncIterator[Figure]:
    """Read four times as much as the run's disk holds, in turn with plain rclone."""
    count = int(OBJECTS * scale)
    disk_bytes = count * OBJECT_BYTES // 4
    baselines = [(), ("--vfs-cache-mode=full", f"--vfs-cache-max-size={disk_bytes}B")]
    ours = []
    theirs: dict[Sequence[str], list[float]] = {options: [] for options in baselines}
    with distant_bucket() as bucket, site_federation(1, str(PYTHON.parent)) as cluster:
        checksum = _fill(bucket, count)
        async with connect(cluster) as user:
            for _ in range(ROUNDS):
                for options, times in theirs.items():
                    times.append(_seconds(_on_host(bucket, options), checksum))
                ours.append(_seconds(await _in_task(user, bucket, disk_bytes), checksum))
    ours_s = statistics.median(ours)
    plain_s, cached_s = map(statistics.median, theirs.values())
    text = f"{ours_s:.1f} s, rclone {plain_s:.1f} s, with its disk cache {cached_s:.1f} s"
    yield Figure("mount_vs_rclone", ours_s / min(plain_s, cached_s), "x", text)


def _fill(bucket: DistantBucket, count: int) -> int:
    checksum = 0
    for first in range(0, count, 100):
        numbers = range(first, min(count, first + 100))
        objects = {f"samples/{first}/{number}": os.urandom(OBJECT_BYTES) for number in numbers}
        bucket.put_all(objects)
        checksum += sum(map(zlib.crc32, objects.values()))
    return checksum


def _seconds(output: bytes, checksum: int) -> float:
    found, seconds = output.split()
    assert int(found) == checksum, "the epoch has read other bytes than the bucket has"
    return float(seconds)


async def _in_task(user: User, bucket: DistantBucket, disk_bytes: int) -> bytes:
    data = (DataItem(name="x", uri=bucket.s3.uri("samples/"), mode="mount"),)
    spec = user.spec("", command=("python", "-c", EPOCH, "data/x"), data=data, env=bucket.s3.env)
    resources = Resources(cpu=2_000, memory=1 << 30, disk=disk_bytes)
    task = await user.wait(await user.create(changed(spec, resources=resources)), 1_800)
    assert task.state is TaskState.SUCCEEDED, (task.message, await user.logs(task, "stderr"))
    return await user.logs(task)


def _on_host(bucket: DistantBucket, options: Sequence[str]) -> bytes:
    with tempfile.TemporaryDirectory(dir=bucket.directory) as home:
        mount = Path(home, "mount")
        mount.mkdir()
        env = {**bucket.s3.env, "HOME": home, "PATH": os.environ["PATH"]}
        command = [
            *("rclone", "mount", f":s3:{BUCKET}/samples/", str(mount), "--read-only", "--quiet"),
            *("--s3-env-auth", "--s3-provider=Other", f"--s3-endpoint={env['AWS_ENDPOINT_URL']}"),
            *("--use-server-modtime", "--no-checksum", *options),
        ]
        with subprocess.Popen(command, env=env) as rclone:
            try:
                eventually_sync(mount.is_mount, what="the mount")
                return subprocess.check_output([PYTHON, "-Wignore", "-c", EPOCH, mount])
            finally:
                rclone.terminate()
