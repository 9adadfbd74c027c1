"""One log for the whole task."""

import asyncio
import re
from pathlib import Path
from typing import Any

import pytest

from intertie.model.states import TaskState
from tests.support.cluster import RealCluster, User, last_run
from tests.support.waiting import eventually

TIME = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z"
ALTERNATE = r"""
import array, fcntl, os, sys, termios
for fd, data in ((1, b"out\n"), (2, b"\xff\0\n"), (1, b"\r1%"), (1, b"\r2%\n"), (2, b"no end")):
    os.write(fd, data)
    unread = array.array("i", [1])
    while unread[0]:  # Two pipes have an order only once they are read.
        fcntl.ioctl(fd, termios.FIONREAD, unread)
sys.exit(3)
"""


async def test_the_log_has_all_runs_in_order_with_times(cluster: RealCluster, user: User) -> None:
    task = await user.submit("", command=("python3", "-c", ALTERNATE), attempts=1)
    name = str(task.name)
    await user.wait(task)
    await user.client.retry_task(name)
    await user.wait_until(task, lambda t: len(t.runs) == 2 and t.is_final, "the second run")

    async def read(**options: Any) -> bytes:
        parts = user.client.logs(name, stream="combined", **options)
        return b"".join([part async for part in parts])

    once = b"out\n\xff\0\n\r1%\r2%\nno end"
    assert await read() == await read(follow=True) == await read(since="1h") == once * 2
    assert await read(run=1) == once
    assert await read(tail=5) == b"no end" + b"out\n\xff\0\n2%\nno end"
    assert await read(tail=0) == await read(tail=0, follow=True) == b""

    options = ("task", "logs", task.id, "--stdout")
    stamped = cluster.cli(*options, "--timestamps", "--tail=3").stdout
    found = re.fullmatch(rf"{TIME} 2%\n({TIME}) out\n{TIME} 2%\n", stamped)
    assert found, stamped
    assert cluster.cli(*options, "--since", found[1], "--tail=9").stdout == "out\n2%\n"
    assert "--since" in cluster.cli(*options, "--since=yesterday").stderr


@pytest.mark.heavy
@pytest.mark.short_leases
async def test_the_log_outlives_its_node(
    cluster: RealCluster, user: User, liveness_file: Path
) -> None:
    script = (
        'if [ -s "$1" ]; then echo third; else echo > "$1"; echo first; echo second; sleep 600; fi'
    )
    task = await user.submit(script, str(liveness_file), move=True)
    followed = bytearray()

    async def follow() -> None:
        async for data in user.client.logs(str(task.name), follow=True):
            followed.extend(data)

    following = asyncio.create_task(follow())
    node = (await user.wait_running(task)).node
    await eventually(lambda: b"second" in followed, what="the first lines")
    await asyncio.to_thread(cluster.kill, node)
    assert (await user.logs(task, run=1)).startswith(b"first\nsecond\n")
    ended = await user.wait(task)
    assert (ended.state, last_run(ended).placements) == (TaskState.SUCCEEDED, 2)
    await following
    printed = cluster.cli("task", "logs", task.id)
    assert printed.stdout == followed.decode() == "first\nsecond\nthird\n"
    assert "the last output before that may be missing" in printed.stderr
