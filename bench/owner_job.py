"""A CPU job: `python3 owner_job.py PROCESSES SECONDS` prints its steps per second and its cores."""

import os
import sys
from multiprocessing import get_context


def compute(seconds: float) -> tuple[float, float]:
    before = os.times()
    steps = 0
    while (now := os.times()).elapsed < before.elapsed + seconds:
        sum(range(20_000))
        steps += 1
    elapsed_s = now.elapsed - before.elapsed
    cpu_s = now.user + now.system - before.user - before.system
    return steps / elapsed_s, cpu_s / elapsed_s


if __name__ == "__main__":
    count = int(sys.argv[1])
    with get_context("fork").Pool(count) as pool:
        results = pool.map(compute, [float(sys.argv[2])] * count, chunksize=1)
    print(*map(sum, zip(*results, strict=True)))
