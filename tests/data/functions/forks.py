"""Fork after using Intertie, in a program that has imported gRPC first."""

import multiprocessing
import os
import sys

import grpc  # noqa: F401 - as TensorBoard does

import intertie


@intertie.function(cpu=0.1, memory="128MiB", retries=0)
def double(x):
    return 2 * x


def call(x):
    return double.remote(x)


def refusal(work):
    try:
        work()
    except intertie.IntertieError as exc:
        return str(exc)
    return ""


if __name__ == "__main__":
    client = intertie.SyncClient.from_context()
    assert call(1) == 2
    assert list(client.list_tasks())
    assert "GRPC_ENABLE_FORK_SUPPORT" not in os.environ

    if (pid := os.fork()) == 0:
        assert len(os.listdir("/proc/self/task")) == 1  # noqa: PTH208 - gRPC's threads would crash
        assert "spawn" in refusal(lambda: list(client.list_tasks()))
        assert "spawn" in refusal(intertie.SyncClient.from_context)
        assert "spawn" in refusal(lambda: double.spawn(1))
        sys.exit()  # Unlike multiprocessing, this runs the exit handlers and the finalizers.
    assert os.waitpid(pid, 0)[1] == 0
    with multiprocessing.get_context("fork").Pool(1) as pool:
        assert "spawn" in refusal(lambda: pool.map(call, [1]))

    assert call(2) == 4
    assert list(client.list_tasks())
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        assert pool.map(call, [3]) == [6]
