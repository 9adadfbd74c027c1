"""Speed and cost of large checkpoints: `python -m bench.checkpoint [--size 4GiB] [-o json]`.

A task writes one file and exits; the save lasts from then until the client sees the task end. A
second task resumes from it; the restore lasts from its submission to its first instruction. It then
changes 1% of the file. The baseline copies the same chunks over parallel gRPC streams with TLS,
SHA-256 at each receiver and at the uploader, and fsync at the server. Both restores read from the
disk, because a large checkpoint does not stay in the page cache.

Then a gang of four resumes from its shards. The first two tasks run again in a region whose
blob root is in S3.

`pause_share` is the pause that a busy program sees during a snapshot, divided by the default
interval. The same measure over an equal time without a snapshot shows the machine's noise.
`interval_*` is the shortest interval that keeps a pause under 1%, with 100,000 files or an open
file that is overwritten in place. The agent lengthens the interval to that by itself.

`checkpoint_store.py` has the parts `retention` and `collection`, which ignore `--size`.
So do `shared` and `shared-release`, in `checkpoint_shared.py`. The latter runs only if it is named.
"""

import argparse
import asyncio
import hashlib
import multiprocessing
import os
import sqlite3
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import grpc

from bench.checkpoint_shared import shared_against_release, shared_save
from bench.checkpoint_store import collection, retention
from bench.harness import CLUSTER, TEST_BED, Figure, Report, require
from bench.processes import federation, peak_mib, pids, usage
from devcluster import configs
from devcluster.cluster import Cluster
from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.model.chunks import CHUNK_BYTES, chunk_ranges
from intertie.model.spec import CheckpointSpec, Gang, Resources, RunSpec, TaskSpec
from intertie.model.states import TaskState
from intertie.model.units import parse_bytes
from intertie.model.validate.defaults import CHECKPOINT_INTERVAL_MS
from intertie.sdk.client import Client
from intertie.tree.packer import WINDOW
from tests.support.cluster import User, count_metric
from tests.support.s3_server import S3Server
from tools.environment import ML_VENV

MIB = 1 << 20
RANKS = 4
DAY_MS = 86_400_000
PAUSE_SNAPSHOTS = 3
LONG_GAP_S = 0.1
MAX_PAUSE_SHARE = 0.01
ENTER = 'date +%s.%N; cd "$INTERTIE_CHECKPOINT_DIR"; '
LEAVE = "; sync; date +%s.%N"


def chunks(path: Path) -> Iterator[bytes]:
    """Yield a file in messages of 1 MiB."""
    with path.open("rb") as file:
        while data := file.read(MIB):
            yield data


def store(messages: Iterator[bytes], path: Path) -> bytes:
    """Write messages to a file durably, and return their digest."""
    digest = hashlib.sha256()
    with path.open("wb") as file:
        for data in messages:
            digest.update(data)
            file.write(data)
        file.flush()
        os.fsync(file.fileno())
    return digest.digest()


@dataclass(frozen=True, slots=True)
class Step:
    """What one task took. The region's traffic and the agents' file I/O are in bytes."""

    task_id: str
    start_s: float
    end_s: float
    region_in: float
    region_out: float
    read: float
    written: float


def counters(cluster: Cluster) -> list[float]:
    """Return the counters behind the last four fields of `Step`."""
    port = next(iter(cluster.description.regions.values())).ports.telemetry
    read = written = 0
    for name, pid in pids(cluster).items():
        if name in cluster.description.agents:
            # These count read(2) and write(2), but not the calls that gRPC uses for sockets.
            lines = Path(f"/proc/{pid}/io").read_text(encoding="ascii").splitlines()
            fields = dict(line.split(": ") for line in lines)
            read += int(fields["rchar"])
            written += int(fields["wchar"])
    return [count_metric(port, "in"), count_metric(port, "out"), read, written]


def evict_from_page_cache(root: Path) -> None:
    """Drop the cached content of the stored chunks below a directory."""
    os.sync()
    for directory, _, names in os.walk(root):
        for path in (Path(directory, name) for name in names):
            with suppress(FileNotFoundError):  # An agent is deleting an ended run.
                if path.is_file():
                    with path.open("rb") as file:
                        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


async def run_task(cluster: Cluster, script: str, size: int, **fields: Any) -> Step:
    """Run a shell script in the checkpoint directory."""
    spec = TaskSpec(
        run=RunSpec(command=("sh", "-ec", ENTER + script + LEAVE)),
        resources=Resources(disk=size + 64 * MIB),
        checkpoint=CheckpointSpec(
            interval=DAY_MS, always_restore=True
        ),  # The scripts load nothing.
        **fields,
    )
    clock, before = SystemClock(), counters(cluster)
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        submitted_s = clock.now().utc_ms / 1000
        task = await client.wait(str((await client.create_task(spec)).name))
        ended_s = clock.now().utc_ms / 1000
        assert (task.state, task.message) == (TaskState.SUCCEEDED, ""), task.message
        used = [now - then for now, then in zip(counters(cluster), before, strict=True)]
        log = b"".join([part async for part in client.logs(str(task.name))])
    first_s, last_s = map(float, log.split())
    return Step(task.id, first_s - submitted_s, ended_s - last_s, *used)


async def save_and_restore(cluster: Cluster, size: int) -> tuple[Step, Step]:
    """Save a file, then restore it and change 1% of it."""
    saved = await run_task(cluster, f"head -c {size} /dev/urandom > model", size)
    evict_from_page_cache(cluster.layout.root)
    overwrite = f"dd of=model bs=1M seek={size // 3} oflag=seek_bytes conv=notrunc status=none"
    script = f"test $(stat -c %s model) = {size}; head -c {size // 100} /dev/urandom | {overwrite}"
    return saved, await run_task(cluster, script, size, resume_from=saved.task_id)


def serve_bare(root: Path, pipe: Connection) -> None:
    """Store and serve chunks by digest until the pipe closes."""

    def receive(messages: Iterator[bytes], _: object) -> bytes:
        return store(messages, root / next(messages).hex())

    methods: dict[str, Any] = {
        "Up": grpc.stream_unary_rpc_method_handler(receive),
        "Down": grpc.unary_stream_rpc_method_handler(lambda digest, _: chunks(root / digest.hex())),
    }
    handler = grpc.method_handlers_generic_handler("B", methods)
    server = grpc.server(ThreadPoolExecutor(WINDOW), [handler])
    pair = ((root / "key.pem").read_bytes(), (root / "cert.pem").read_bytes())
    port = server.add_secure_port("localhost:0", grpc.ssl_server_credentials([pair]))
    server.start()
    pipe.send(port)
    pipe.recv()


class BareCopy(NamedTuple):
    """The baseline. The CPU time is that of both ends."""

    save_s: float
    restore_s: float
    save_cpu_s: float


def copy_bare(
    channel: grpc.Channel, root: Path, source: int, target: int, size: int, server_pid: int
) -> BareCopy:
    """Upload a file's chunks, and download them into another file."""
    up: Any = channel.stream_unary("/B/Up")
    down: Any = channel.unary_stream("/B/Down")

    def upload(chunk: tuple[int, int]) -> tuple[int, bytes]:
        offset, length = chunk
        pieces = [os.pread(source, MIB, at) for at in range(offset, offset + length, MIB)]
        digest = hashlib.sha256()
        for piece in pieces:
            digest.update(piece)
        assert up(iter([digest.digest(), *pieces])) == digest.digest()
        return offset, digest.digest()

    def download(chunk: tuple[int, bytes]) -> None:
        offset, expected = chunk
        digest = hashlib.sha256()
        for piece in down(expected):
            digest.update(piece)
            offset += os.pwrite(target, piece, offset)
        assert digest.digest() == expected

    with ThreadPoolExecutor(WINDOW) as pool:
        before_s = time.process_time() + usage(server_pid).cpu_s
        start = time.perf_counter()
        uploaded = list(pool.map(upload, chunk_ranges(size)))
        upload_s = time.perf_counter() - start
        cpu_s = time.process_time() + usage(server_pid).cpu_s - before_s
        evict_from_page_cache(root)
        start = time.perf_counter()
        list(pool.map(download, uploaded))
        return BareCopy(upload_s, time.perf_counter() - start, cpu_s)


def measure_bare(root: Path, size: int) -> BareCopy:
    """Measure the baseline's save and restore."""
    request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout key.pem -out cert.pem"
    subprocess.run(["openssl", *request.split()], cwd=root, check=True, capture_output=True)
    store((os.urandom(length) for _, length in chunk_ranges(size)), root / "model")
    ours, theirs = multiprocessing.Pipe()
    server = multiprocessing.get_context("spawn").Process(target=serve_bare, args=(root, theirs))
    server.start()
    credentials = grpc.ssl_channel_credentials((root / "cert.pem").read_bytes())
    options = [("grpc.enable_http_proxy", 0)]
    try:
        with (
            grpc.secure_channel(f"localhost:{ours.recv()}", credentials, options) as channel,
            (root / "model").open("rb") as source,
            (root / "copy").open("wb") as target,
        ):
            return copy_bare(channel, root, source.fileno(), target.fileno(), size, server.pid or 0)
    finally:
        server.kill()
        server.join()


def add_peak_memory(out: Report, cluster: Cluster, prefix: str) -> None:
    """Report the peak memory of the region and of the only agent."""
    for name, pid in pids(cluster).items():
        if name in (*cluster.description.regions, *cluster.description.agents):
            figure = f"{prefix}peak_memory_{name}"
            out.add(Figure(figure, peak_mib(pid), "MiB", "target: under 300"))


def single_node(out: Report, size: int) -> None:
    """Measure a task on one node against the baseline."""
    with tempfile.TemporaryDirectory() as directory:
        bare_save_s, bare_restore_s, _ = measure_bare(Path(directory), size)
    with federation(agents=1) as cluster:
        saved, restored = asyncio.run(save_and_restore(cluster, size))
        for name, seconds, bare_s in (
            ("save", saved.end_s, bare_save_s),
            ("restore", restored.start_s, bare_restore_s),
        ):
            out.add(Figure(f"{name}_rate", size / MIB / seconds, "MiB/s"))
            out.add(Figure(f"bare_{name}_rate", size / MIB / bare_s, "MiB/s"))
            out.add(Figure(f"{name}_vs_bare", bare_s / seconds, "x", "target: at least 0.7"))
        out.add(Figure("resend_share", restored.region_in / size, "x", "target: at most 0.05"))
        out.add(Figure("reads_per_save", saved.read / size, "x", "target: 1"))
        out.add(Figure("writes_per_restore", restored.written / size, "x", "target: 1"))
        add_peak_memory(out, cluster, "")


def gang(out: Report, size: int) -> None:
    """Measure how much a gang downloads. Each rank saves one shard, with its rank in the name."""
    shard, nodes = "shard-$INTERTIE_NODE_RANK", Gang(nodes=RANKS)
    with federation(agents=RANKS) as cluster:
        script = f"head -c {size // RANKS} /dev/urandom > {shard}"
        first = asyncio.run(run_task(cluster, script, size, gang=nodes))
        script = f"test $(stat -c %s {shard}) = {size // RANKS}"
        second = asyncio.run(run_task(cluster, script, size, resume_from=first.task_id, gang=nodes))
        out.add(Figure("gang_restore_ratio", second.region_out / size, "x", "target: at most 1.1"))


def measure_bare_s3(s3: S3Server) -> float:
    """Return the MiB/s of plain parallel PUTs of 512 MiB."""
    chunk, count = os.urandom(CHUNK_BYTES), 64

    def put(number: int) -> None:
        s3.store.put(f"bare/{number}", chunk, use_multipart=False)

    with ThreadPoolExecutor(WINDOW) as pool:
        # The first large writes to a new SeaweedFS can stall for 15 s, and some of them fail.
        wait([pool.submit(put, number) for number in range(count, count + 4 * WINDOW)])
        start = time.perf_counter()
        list(pool.map(put, range(count)))
        return count * CHUNK_BYTES / MIB / (time.perf_counter() - start)


def with_s3(out: Report, size: int) -> None:
    """Measure a task on one node of a region whose blob root is in S3."""

    class S3Cluster(Cluster):
        def _config(self, name: str) -> dict[str, configs.Table]:
            tables = super()._config(name)
            if name in self.description.regions:
                tables[""] = {**tables[""], "blobs": s3.uri("blobs")}
            return tables

    with (
        tempfile.TemporaryDirectory() as directory,
        S3Server(Path(directory)) as s3,
        patch.dict(os.environ, s3.env),
        federation(agents=1, kind=S3Cluster) as cluster,
    ):
        out.add(Figure("s3_bare_save_rate", measure_bare_s3(s3), "MiB/s"))
        saved, restored = asyncio.run(save_and_restore(cluster, size))
        out.add(Figure("s3_save_rate", size / MIB / saved.end_s, "MiB/s"))
        out.add(Figure("s3_restore_rate", size / MIB / restored.start_s, "MiB/s"))
        port = next(iter(cluster.description.regions.values())).ports.telemetry
        crossed = sum(count_metric(port, each, "blob_bytes") for each in ("in", "out"))
        out.add(Figure("s3_region_share", crossed / (2 * size), "x", "target: under 0.01"))
        add_peak_memory(out, cluster, "s3_")


def pause_between(log: bytes, start_s: float, end_s: float) -> float:
    """Return the longest gap in a period, or the sum of the long ones: a freeze may be repeated."""
    whole_lines, _, _ = log.rpartition(b"\n")  # The job may be within its last line.
    lines = (map(float, line.split()) for line in whole_lines.splitlines())
    gaps = [gap_s for at_s, gap_s in lines if start_s < at_s <= end_s]
    return max([*gaps, sum(gap_s for gap_s in gaps if gap_s > LONG_GAP_S)])


async def check_database(client: Client, name: str) -> None:
    """Download a task's checkpoint, and assert that its database is intact."""
    snapshot = await client.get_checkpoint(name)
    files = tuple(file for file in snapshot.files if file.path.startswith("study.db"))
    with tempfile.TemporaryDirectory() as directory:
        await client.download_checkpoint(changed(snapshot, files=files), Path(directory))
        with closing(sqlite3.connect(Path(directory, "study.db"))) as database:
            assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            assert database.execute("SELECT count(*) FROM trials").fetchone()[0]


async def measure_pause(cluster: Cluster, spec: TaskSpec) -> tuple[float, float]:
    """Return the worst pause in seconds with a snapshot, and without one."""
    with_s, without_s = [], []
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        user = User(client)
        task = await user.create(spec)
        await user.wait_for_log(task, b"0 0", 300)
        for _ in range(PAUSE_SNAPSHOTS):
            start_s = time.perf_counter()
            await client.save_checkpoint(str(task.name))
            saved_s = time.perf_counter()
            await asyncio.sleep(saved_s - start_s)
            log = await user.logs(task)
            with_s.append(pause_between(log, start_s, saved_s))
            without_s.append(pause_between(log, saved_s, 2 * saved_s - start_s))
            await check_database(client, str(task.name))
        await client.cancel_task(str(task.name), "measured")
        await user.wait(task, 600)
    return max(with_s), max(without_s)


def add_pause(
    out: Report, name: str, database_mib: int = 1, files: int = 0, open_bytes: int = 0
) -> float:
    """Report and return the seconds for which a snapshot pauses checkpoint_job.py."""
    program = Path(__file__).with_name("checkpoint_job.py").read_text(encoding="utf-8")
    arguments = map(str, (database_mib, files, open_bytes // MIB))
    spec = TaskSpec(
        run=RunSpec(command=("python3", "-c", program, *arguments)),
        resources=Resources(disk=open_bytes + 1024 * MIB),
    )
    with federation(agents=1) as cluster:
        pause_s, noise_s = asyncio.run(measure_pause(cluster, spec))
    out.add(Figure(f"pause_{name}", pause_s * 1000, "ms"))
    out.add(Figure(f"gap_{name}", noise_s * 1000, "ms", "without a snapshot"))
    return pause_s


def pauses(out: Report, _size: int) -> None:
    """Measure how long snapshots pause a task that has the default settings."""
    worst_s = max(
        add_pause(out, "small_database"),
        add_pause(out, "large_database", database_mib=200),
        add_pause(out, "5000_files", files=5_000),
    )
    share = worst_s * 1000 / CHECKPOINT_INTERVAL_MS
    out.add(Figure("pause_share", share, "x", f"target: under {MAX_PAUSE_SHARE}"))


def interval_for_files(out: Report, _size: int) -> None:
    """Measure the interval that a disk with many files needs."""
    pause_s = add_pause(out, "100000_files", files=100_000)
    out.add(Figure("interval_100000_files", pause_s / MAX_PAUSE_SHARE, "s"))


def interval_for_overwrites(out: Report, size: int) -> None:
    """Measure the interval for a file that never rests, and so is copied during the pause."""
    pause_s = add_pause(out, "overwritten", open_bytes=size)
    out.add(Figure("interval_overwritten", pause_s / MAX_PAUSE_SHARE, "s"))


def main() -> None:
    """Measure each part in a federation of its own."""
    parts = {
        "single": single_node,
        "gang": gang,
        "shared": shared_save,
        "shared-release": shared_against_release,
        "s3": with_s3,
        "pause": pauses,
        "retention": retention,
        "collection": collection,
        "files": interval_for_files,
        "overwrites": interval_for_overwrites,
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    parser.add_argument("--size", type=parse_bytes, default="4GiB", help="size of the checkpoint")
    parser.add_argument("--only", choices=parts, help="measure only this part")
    options = parser.parse_args()
    chosen = [options.only] if options.only else [p for p in parts if p != "shared-release"]
    gang_needs = (*TEST_BED, "sshfs", "/usr/lib/openssh/sftp-server", ML_VENV / "bin/torchrun")
    needs = {
        "single": (*CLUSTER, "openssl"),
        "shared": gang_needs,
        "shared-release": gang_needs,
        "s3": (*CLUSTER, "weed"),
        "collection": (),
    }
    require(*(need for name in chosen for need in needs.get(name, CLUSTER)))
    out = Report("checkpoint", options.output == "json")
    for name in chosen:
        with patch.object(configs, "AGENT_DISK", f"{2 * options.size // MIB + 1024}MiB"):
            parts[name](out, options.size)


if __name__ == "__main__":
    main()
