"""Submit throughput of one replica over mutual TLS: `python -m bench.submit [-o json]`.

The store is SQLite with synchronous=FULL, or PostgreSQL with fsync (`--store postgres`). Every task
has a distinct, realistic spec. Requests are built before timing starts. The client shares the
machine's cores with the replica.
"""

import asyncio
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from hashlib import sha256
from typing import Any

import grpc.aio
import uvloop

from bench.harness import Figure, Replica, Report, at_concurrency, quantile, replica, report
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.blob_service_pb2 import UploadBlobRequest
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.clock import SystemIds
from intertie.model.spec import FileRef, OutputSpec, Resources, RunSpec, TaskSpec
from intertie.wire.canonical import encode_spec
from tests.support.postgres import running_postgres

PARENT = "projects/bench"
BATCH = 100
BATCHES = 300
BATCHES_AT_ONCE = 16
CONNECTIONS = 2
SINGLES = 6_000
SINGLES_AT_ONCE = 100
ALONE = 600
WARM_UP = 20
IDS = SystemIds()
"""Generates time-ordered request IDs as the SDK does, which the store inserts faster."""
CONTENTS = 97
"""Distinct files that the tasks share."""


def make_item(number: int) -> pb.BatchCreateTasksItem:
    """Return a unique, realistic training task."""
    spec = TaskSpec(
        name=f"resnet-{number}",
        labels={"team": "vision", "experiment": f"sweep-{number % 97}", "seed": str(number)},
        run=RunSpec(
            command=(
                "python",
                "train.py",
                "--epochs=90",
                f"--seed={number}",
                "--lr=0.1",
                "--data=inputs/train.npz",
            ),
            env={"OMP_NUM_THREADS": "4", "RUN_NAME": f"resnet-{number}", "WANDB_MODE": "offline"},
            files=(
                _file("train.py", number),
                _file("inputs/train.npz", number + 1),
            ),
            timeout=14_400_000,
        ),
        resources=Resources(cpu=4_000, memory=16 << 30, disk=64 << 30),
        outputs=(OutputSpec(path="model.npz"), OutputSpec(path="metrics.json")),
    )
    return pb.BatchCreateTasksItem(canonical_spec=encode_spec(spec), request_id=IDS.uuid7())


def _content(number: int) -> bytes:
    return b"content %d" % (number % CONTENTS)


def _file(path: str, number: int) -> FileRef:
    data = _content(number)
    return FileRef(path=path, sha256=sha256(data).hexdigest(), size=len(data))


async def upload(channel: grpc.aio.Channel) -> None:
    """Upload the files that the tasks refer to; a project may only use blobs that it uploaded."""
    stub: Any = BlobServiceStub(channel)
    for number in range(CONTENTS):
        data = _content(number)
        chunk = UploadBlobRequest(
            residency={}, sha256=sha256(data).hexdigest(), size_bytes=len(data), offset=0, data=data
        )
        await stub.UploadBlob(iter([chunk]), timeout=60)


def batches(first: int, count: int) -> list[pb.BatchCreateTasksRequest]:
    """Return `count` batch requests, with tasks numbered from `first`."""
    return [
        pb.BatchCreateTasksRequest(
            parent=PARENT, requests=[make_item(first + i * BATCH + j) for j in range(BATCH)]
        )
        for i in range(count)
    ]


def _singles(first: int, count: int) -> list[pb.CreateTaskRequest]:
    items = (make_item(first + i) for i in range(count))
    return [
        pb.CreateTaskRequest(
            parent=PARENT, canonical_spec=item.canonical_spec, request_id=item.request_id
        )
        for item in items
    ]


async def measure(out: Report) -> None:
    """Report all figures."""
    with ExitStack() as stack:
        await _measure(out, stack.enter_context(postgres()) if out.store == "postgres" else [])


@contextmanager
def postgres() -> Iterator[Sequence[str]]:
    """Start a PostgreSQL server and yield the replica setting that selects it."""
    with running_postgres(fsync=True, settings=["shared_buffers = 512MB"]) as server:
        yield [f"store={server.url()}"]


async def _measure(out: Report, settings: Sequence[str]) -> None:
    async with replica(settings) as server:
        stubs: list[Any] = [
            TaskServiceStub(server.channel("project/bench/ann")) for _ in range(CONNECTIONS)
        ]
        await upload(server.channel("project/bench/ann"))
        await send_batches(stubs, batches(0, WARM_UP))
        await _measure_batches(out, server, stubs)
        await _measure_singles(out, server, stubs)
        await _measure_alone(out, stubs)


async def send_batches(stubs: Sequence[Any], requests: list[pb.BatchCreateTasksRequest]) -> None:
    """Send batches concurrently, round-robin over the stubs. Every task must be accepted."""

    async def call(number: int) -> None:
        stub = stubs[number % len(stubs)]
        response = await stub.BatchCreateTasks(requests[number], timeout=60)
        refused = [result for result in response.results if not result.task]
        assert not refused, refused[0]

    await at_concurrency(len(requests), BATCHES_AT_ONCE, call)


async def _measure_batches(out: Report, server: Replica, stubs: Sequence[Any]) -> None:
    requests = batches(100_000, BATCHES)
    clock, used = asyncio.get_running_loop().time, server.cpu_seconds()
    started = clock()
    await send_batches(stubs, requests)
    took, used = clock() - started, server.cpu_seconds() - used
    count = BATCH * BATCHES
    out.add(
        Figure("batch_tasks_per_s", count / took, "tasks/s", ">= 10,000; bare gRPC+SQLite 33,000")
    )
    out.add(Figure("batch_server_cpu_us", used / count * 1e6, "us/task"))


async def _measure_singles(out: Report, server: Replica, stubs: Sequence[Any]) -> None:
    requests = _singles(200_000, SINGLES)
    clock, used = asyncio.get_running_loop().time, server.cpu_seconds()
    started = clock()
    await at_concurrency(
        SINGLES,
        SINGLES_AT_ONCE,
        lambda n: stubs[n % len(stubs)].CreateTask(requests[n], timeout=60),
    )
    took, used = clock() - started, server.cpu_seconds() - used
    out.add(
        Figure("single_tasks_per_s", SINGLES / took, "tasks/s", ">= 1,000; bare gRPC+SQLite 1,900")
    )
    out.add(Figure("single_server_cpu_us", used / SINGLES * 1e6, "us/task"))


async def _measure_alone(out: Report, stubs: Sequence[Any]) -> None:
    requests = _singles(300_000, ALONE)
    took = await at_concurrency(ALONE, 1, lambda n: stubs[0].CreateTask(requests[n], timeout=60))
    out.add(Figure("single_p50_ms", quantile(took, 0.50) * 1000, "ms"))
    out.add(Figure("single_p99_ms", quantile(took, 0.99) * 1000, "ms", "<= 15"))


if __name__ == "__main__":
    uvloop.run(measure(report("submit", __doc__ or "", stores=("sqlite", "postgres"))))
    sys.exit(0)
