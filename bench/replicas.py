"""Submit throughput with one and with two replicas: `python -m bench.replicas [-o json]`.

Sends the batches of `bench.submit` to replicas on PostgreSQL (fsync on) and etcd. With two
replicas, each gets half, and the standby forwards its half to the leader (ADR 8). The two cases run
in turn, each on a new database.
"""

import asyncio
from statistics import median

from bench.failover import REPLICAS, cluster
from bench.harness import Figure, Report, report
from bench.submit import BATCH, BATCHES, WARM_UP, batches, send_batches, upload
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub

ROUNDS = 3


async def measure(out: Report) -> None:
    """Report the medians over all rounds."""
    rounds = [(await _rate(1), await _rate(2)) for _ in range(ROUNDS)]
    out.add(Figure("one_tasks_per_s", median(one for one, _ in rounds), "tasks/s", ">= 8,000"))
    out.add(Figure("two_tasks_per_s", median(two for _, two in rounds), "tasks/s"))
    out.add(Figure("two_to_one", median(two / one for one, two in rounds), "times"))


async def _rate(replicas: int) -> float:
    async with cluster(REPLICAS[:replicas]) as running:
        channels = [running.channel([name]) for name in running.ports]
        stubs = [TaskServiceStub(channel) for channel in channels]
        await upload(channels[0])
        await send_batches(stubs, batches(0, WARM_UP))
        requests, clock = batches(100_000, BATCHES), asyncio.get_running_loop().time
        started = clock()
        await send_batches(stubs, requests)
        return BATCH * BATCHES / (clock() - started)


if __name__ == "__main__":
    asyncio.run(measure(report("replicas", __doc__ or "")))
