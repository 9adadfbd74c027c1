"""A cancelled call leaves no process behind."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from subprocess import PIPE, Popen

from serverlib.runtime.subprocesses import communicate
from tests.support.waiting import eventually


async def test_a_process_is_reaped_if_the_caller_is_cancelled_while_all_threads_are_busy() -> None:
    loop = asyncio.get_running_loop()
    loop.set_default_executor(ThreadPoolExecutor(1))
    with Popen(["sleep", "60"], stdin=PIPE) as process:  # noqa: ASYNC220 - as in the callers
        release = threading.Event()
        busy = loop.run_in_executor(None, release.wait)
        call = asyncio.create_task(communicate(process, b"input"))
        loop.call_soon(call.cancel)
        await asyncio.wait([call])
        process.kill()
        release.set()
        await busy
        await eventually(lambda: process.returncode is not None, what="the process is reaped")
