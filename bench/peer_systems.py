"""Run one peer for bench/peers.py: `python peer_systems.py NAME`, in the peers' environment.

Each peer gets two workers with one core each, and is warm before the clock starts. Each line of
input names a measurement, and is answered by a line of JSON.
"""

import json
import os
import statistics
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from importlib import import_module, metadata

WORKERS = 2
CALLS = 2_000
BATCHED_CALLS = 100_000
BATCH_SIZE = 1_000
WINDOW = 64 * WORKERS
"""How many unfinished calls Intertie's `map` allows without batching."""
COMMANDS = 2_000
SINGLE_CALLS = 300
WARM_UP = 200
TRUE = "/bin/true"

Measurements = dict[str, Callable[[], float]]


def per_second(run: Callable[[int], object], count: int) -> float:
    """Return the rate of `run(count)`, which must make that many calls and wait for them."""
    run(WARM_UP)
    started = time.perf_counter()
    run(count)
    return count / (time.perf_counter() - started)


def median_ms(call: Callable[[int], object]) -> float:
    """Return the median time of one call at a time."""
    took = []
    for number in range(SINGLE_CALLS):
        started = time.perf_counter()
        call(number)
        took.append(time.perf_counter() - started)
    return statistics.median(took) * 1_000


@contextmanager
def start_ray() -> Iterator[Measurements]:
    """Ray has no `map`, so each usual way to write one is measured."""
    ray = import_module("ray")

    class Echo:
        def no_op(self, x: int) -> int:
            return x

    def no_op(x: int) -> int:
        return x

    def all_at_once(count: int) -> None:
        assert ray.get([task.remote(i) for i in range(count)]) == list(range(count))

    def windowed(count: int) -> None:
        pending = deque[object]()
        results = []
        for i in range(count):
            pending.append(task.remote(i))
            if len(pending) == WINDOW:
                results.append(ray.get(pending.popleft()))
        assert results + ray.get(list(pending)) == list(range(count))

    def on_actors(count: int) -> None:
        pending = [actors[i % WORKERS].no_op.remote(i) for i in range(count)]
        assert ray.get(pending) == list(range(count))

    def batched(count: int) -> None:
        inputs = list(range(count))
        pending = [loop.remote(inputs[at : at + BATCH_SIZE]) for at in range(0, count, BATCH_SIZE)]
        assert [x for batch in ray.get(pending) for x in batch] == inputs

    with ray.init(num_cpus=WORKERS):
        task = ray.remote(no_op)
        loop = ray.remote(lambda batch: [no_op(x) for x in batch])
        actors = [ray.remote(Echo).remote() for _ in range(WORKERS)]
        yield {
            "calls_per_s": partial(per_second, all_at_once, CALLS),
            "windowed_calls_per_s": partial(per_second, windowed, CALLS),
            "actor_calls_per_s": partial(per_second, on_actors, CALLS),
            "batched_calls_per_s": partial(per_second, batched, 5 * BATCHED_CALLS),
            "call_ms": partial(median_ms, lambda i: ray.get(task.remote(i))),
        }


@contextmanager
def start_dask() -> Iterator[Measurements]:
    options = {"n_workers": WORKERS, "threads_per_worker": 1, "dashboard_address": None}
    with import_module("distributed").Client(**options) as client:

        def run(count: int) -> None:
            client.gather(client.map(abs, range(count), pure=False))

        yield {
            "calls_per_s": partial(per_second, run, CALLS),
            "call_ms": partial(median_ms, lambda i: client.submit(abs, i, pure=False).result()),
        }


@contextmanager
def start_hyperqueue() -> Iterator[Measurements]:
    hyperqueue = import_module("hyperqueue")
    with tempfile.TemporaryDirectory() as directory, hyperqueue.LocalCluster(directory) as hq:
        for _ in range(WORKERS):
            hq.start_worker(hyperqueue.cluster.WorkerConfig(cores=1))
        client = hq.client()

        def run(count: int) -> None:
            job = hyperqueue.Job(default_workdir=directory)
            for _ in range(count):
                job.program([TRUE], stdout=None, stderr=None)
            client.wait_for_jobs([client.submit(job)])

        # Its client polls once a second, which would distort a short measurement.
        yield {"commands_per_s": partial(per_second, run, 8 * COMMANDS)}


PEERS = {"ray": start_ray, "distributed": start_dask, "hyperqueue": start_hyperqueue}


def main(name: str) -> None:
    """Answer requests until the input ends."""
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # The peers print their own messages.
    with PEERS[name]() as measurements:
        for request in map(str.strip, sys.stdin):
            answer = metadata.version(name) if request == "version" else measurements[request]()
            print(json.dumps(answer), file=answers, flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
