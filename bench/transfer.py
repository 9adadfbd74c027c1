"""Speed and memory of file transfers: `python -m bench.transfer [-o json]`.

Small files: `intertie submit --wait` of a work directory with 10,000 files, against the same job
with the files in one tar, which the client packs and the task unpacks. Then the same for outputs.

Large file: upload with the SDK and download as an output, against a bare Python gRPC stream with
TLS, SHA-256 and fsync. TRANSFER_MIB sets the size (2048).
"""

import asyncio
import hashlib
import multiprocessing
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median
from typing import Any

import grpc

from bench.harness import Figure, Report, report
from bench.processes import federation, pids
from devcluster.cluster import Cluster
from intertie.model.spec import FileRef, Resources, RunSpec, TaskSpec
from intertie.model.states import TaskState
from intertie.sdk.calls.packing import pack
from intertie.sdk.client import Client

FILES, FILE_BYTES, ROUNDS = 10_000, 2_000, 3
MIB = 1 << 20
LARGE_MIB = int(os.environ.get("TRANSFER_MIB", "2048"))


def run(cluster: Cluster, directory: Path, script: str) -> float:
    """Return the seconds that a shell script with `intertie` commands takes."""
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    env = {**os.environ, "PATH": path, "INTERTIE_CONFIG": str(cluster.layout.context_file)}
    start = time.perf_counter()
    subprocess.run(
        ["sh", "-ec", script], cwd=directory, env=env, check=True, stdout=subprocess.DEVNULL
    )
    return time.perf_counter() - start


def small_files(out: Report, cluster: Cluster, root: Path) -> None:
    """Measure both ways in turn, with new content each time so that no cache helps."""
    count = f"test $(find . -type f -name 'f*' | wc -l) = {FILES}"
    keep = '"$INTERTIE_OUTPUT_DIR"'
    tasks = {
        "files": ("tree", count),
        "tar": ("packed", f"tar xf all.tar; {count}"),
        "files-out": ("packed", f"tar xf all.tar -C {keep}"),
        "tar-out": ("packed", f"mkdir t; tar xf all.tar -C t; tar cf {keep}/out.tar -C t ."),
    }
    for name, (workdir, command) in tasks.items():
        section = f"  workdir: {workdir}\n  shell: true\n  command: >-\n    {command}\n"
        (root / f"{name}.yaml").write_text(f"run:\n{section}")
    (root / "packed").mkdir()
    submit = "intertie submit -q --wait"
    download = f"intertie task outputs $({submit} {{}}.yaml) --download got"
    scripts = (
        f"{submit} files.yaml",
        f"tar cf packed/all.tar -C tree .; {submit} tar.yaml",
        download.format("files-out"),
        f"{download.format('tar-out')}; tar xf got/out.tar -C got",
    )
    rounds = []
    for number in range(ROUNDS):
        rng = random.Random(number)
        for i in range(FILES):
            path = root / "tree" / f"d{i // 100}" / f"f{i}.txt"
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(rng.randbytes(FILE_BYTES))
        seconds = []
        for script in scripts:
            seconds.append(run(cluster, root, script))
            if (root / "got").exists():
                assert len(list(root.glob("got/*/f*"))) == FILES, "files are missing"
                (root / "got").rename(tempfile.mkdtemp(dir=root))
        rounds.append(seconds)
    for index, name in enumerate(("small_files", "tar", "small_outputs", "tar_outputs")):
        out.add(Figure(f"{name}_s", median(each[index] for each in rounds), "s"))
    for index, name in ((0, "small_files_vs_tar"), (2, "small_outputs_vs_tar")):
        ratio = median(each[index] / each[index + 1] for each in rounds)
        out.add(Figure(name, ratio, "x", "target: at most 2"))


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


def serve_bare(root: Path, pipe: Connection) -> None:
    """Serve one upload and one download method until the pipe closes."""
    methods: dict[str, Any] = {
        "Up": grpc.stream_unary_rpc_method_handler(lambda data, _: store(data, root / "stored")),
        "Down": grpc.unary_stream_rpc_method_handler(lambda *_: chunks(root / "stored")),
    }
    server = grpc.server(
        ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("B", methods)]
    )
    pair = ((root / "key.pem").read_bytes(), (root / "cert.pem").read_bytes())
    port = server.add_secure_port("localhost:0", grpc.ssl_server_credentials([pair]))
    server.start()
    pipe.send(port)
    pipe.recv()


def bare_transfer(root: Path) -> tuple[float, float]:
    """Return the seconds of the baseline's upload and download. Both ends hash the content."""
    request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout key.pem -out cert.pem"
    subprocess.run(["openssl", *request.split()], cwd=root, check=True, capture_output=True)
    ours, theirs = multiprocessing.Pipe()
    server = multiprocessing.get_context("spawn").Process(target=serve_bare, args=(root, theirs))
    server.start()
    credentials = grpc.ssl_channel_credentials((root / "cert.pem").read_bytes())
    options = [("grpc.enable_http_proxy", 0)]
    try:
        with grpc.secure_channel(f"localhost:{ours.recv()}", credentials, options) as channel:
            up: Any = channel.stream_unary("/B/Up")
            down: Any = channel.unary_stream("/B/Down")
            start = time.perf_counter()
            with (root / "large").open("rb") as file:
                digest = hashlib.file_digest(file, "sha256").digest()
            assert up(chunks(root / "large")) == digest
            middle = time.perf_counter()
            assert store(down(b""), root / "copy") == digest
            return middle - start, time.perf_counter() - middle
    finally:
        server.kill()
        server.join()
        for name in ("stored", "copy"):
            (root / name).unlink(missing_ok=True)


async def our_transfer(config: Path, root: Path) -> tuple[float, float, float]:
    """Return the seconds of the upload, of a task that moves the file to its outputs, and of the
    download.
    """
    spec = TaskSpec(
        run=RunSpec(
            command=("sh", "-c", 'echo >> large; mv large "$INTERTIE_OUTPUT_DIR"'),
            files=(FileRef(path="large"),),
        ),
        resources=Resources(disk=(LARGE_MIB + 64) * MIB),
    )
    async with Client.from_context("dev", config=config) as client:
        start = time.perf_counter()
        packed = pack(spec, root)
        await client.upload(packed)
        uploaded = time.perf_counter()
        task = await client.wait(str((await client.create_task(packed.spec)).name))
        assert task.state is TaskState.SUCCEEDED, task.message
        ended = time.perf_counter()
        await client.download_outputs(str(task.name), root / "results")
        downloaded = time.perf_counter()
    assert (root / "results" / "large").stat().st_size == LARGE_MIB * MIB + 1
    shutil.rmtree(root / "results")
    return uploaded - start, ended - uploaded, downloaded - ended


def measure_client(config: Path, root: Path) -> tuple[tuple[float, float, float], float]:
    """Run `our_transfer` and also return this process's peak memory."""
    return asyncio.run(our_transfer(config, root)), peak_mib(os.getpid())


def peak_mib(pid: int) -> float:
    """Return the peak resident memory of a process."""
    lines = Path(f"/proc/{pid}/status").read_text(encoding="ascii").splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) / 1024


def large_file(out: Report, cluster: Cluster, root: Path) -> None:
    """Measure one large file in both directions."""
    block = random.Random(0).randbytes(MIB)
    # The blocks differ, because equal chunks of an output are sent only once.
    store((number.to_bytes(8) + block[8:] for number in range(LARGE_MIB)), root / "large")
    bare_up, bare_down = bare_transfer(root)
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        job = pool.submit(measure_client, cluster.layout.context_file, root)
        (up, task, down), client_mib = job.result()
    rates = {"upload": up, "bare_upload": bare_up, "download": down, "bare_download": bare_down}
    for name, seconds in rates.items():
        out.add(Figure(f"{name}_rate", LARGE_MIB / seconds, "MiB/s"))
    out.add(Figure("stage_and_collect_s", task, "s", "federation to region to node to region"))
    ratio = min(bare_up / up, bare_down / down)
    out.add(Figure("transfer_vs_bare", ratio, "x", "the slower direction; target: at least 0.5"))
    peaks = {name: peak_mib(pid) for name, pid in pids(cluster).items()} | {"client": client_mib}
    for name, mib in peaks.items():
        out.add(Figure(f"peak_memory_{name}", mib, "MiB", "target: under 200"))


def main() -> None:
    """Start a federation, measure, stop it."""
    out = report("transfer", __doc__ or "")
    with federation(agents=1) as cluster, tempfile.TemporaryDirectory() as directory:
        large_file(out, cluster, Path(directory))
        small_files(out, cluster, Path(directory))


if __name__ == "__main__":
    main()
