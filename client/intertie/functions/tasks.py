"""Submit worker tasks, report why they wait, and read their output and results."""

import asyncio
import json
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

from intertie.base.background import wait_first
from intertie.base.removal import temporary_directory
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.functions.options import FunctionOptions
from intertie.functions.protocol import CALLS_FILE, MAX_FRAME_BYTES, RESULTS_FILE, take_frames
from intertie.functions.shipping import worker_program
from intertie.functions.sources import log
from intertie.model.states import TaskState, WaitReason
from intertie.model.task import Task
from intertie.sdk.client import Client
from intertie.terminal import LogFilter, escape, escape_message

PROGRAM = "intertie-worker.pyz"
MAX_RESULTS_BYTES = 4 << 30
_UNMATCHED_RETRIES = 8
"""A region that has just started needs a few seconds to report its nodes."""
_REPORT_S = 3.0
_LOG_TAIL_BYTES = 2_000


async def submit(client: Client, options: FunctionOptions, batch: bytes, **role: object) -> Task:
    """Submit a worker; `role` is for `worker.main`. Fail if no region could ever run it."""
    role |= {"timeout_s": options.timeout_s, "pickle": options.results == "pickle"}
    run = changed(options.spec.run, command=("python3", PROGRAM, json.dumps(role)))
    with temporary_directory() as directory:
        files = {name: Path(directory, name) for name in (PROGRAM, CALLS_FILE)}
        files[PROGRAM].write_bytes(worker_program())
        files[CALLS_FILE].write_bytes(batch)
        create = partial(client.create_task, changed(options.spec, run=run), base=options.base)
        for _ in range(_UNMATCHED_RETRIES):
            try:
                return await create(files=files, fail_if_unmatched=True)
            except IntertieError as exc:
                if exc.reason is not Reason.NO_MATCHING_REGION:
                    raise
            await asyncio.sleep(1)
        return await create(files=files, fail_if_unmatched=True)


async def report_waiting(client: Client, task: Task, reported: set[object]) -> None:
    """Log each reason why a task has not started, unless it is in `reported`. Never returns."""
    while True:
        await asyncio.sleep(_REPORT_S)
        with suppress(IntertieError):
            if (await client.get_task(str(task.name))).state is TaskState.RUNNING:
                continue
            wait = (await client.explain_task(str(task.name))).wait
            if wait and wait.reason not in reported:
                reported.add(wait.reason)
                why = wait.detail
                if wait.reason is not WaitReason.STARTING:
                    why = f"{wait.reason}: {why}; see `intertie task explain {task.id}`"
                log.warning("%s is waiting for a worker (%s)", task.display_name, escape(why))


async def read_answers(
    client: Client, task: Task, output: "Output", calls: int
) -> list[tuple[int, bytes]]:
    """Print the output of a task. When it ends, return up to one untrusted frame for each call."""
    name, max_bytes = str(task.name), min(MAX_RESULTS_BYTES, calls * MAX_FRAME_BYTES)

    async def print_logs() -> None:
        async for chunk in client.follow_logs(name):
            output.write(chunk.data, is_stdout=chunk.stream == "stdout")

    await wait_first(print_logs(), report_waiting(client, task, output.reported))
    async for file in client.list_outputs(name):
        is_file = not (file.symlink or file.directory)
        if file.path == RESULTS_FILE and is_file and file.size <= max_bytes:
            with temporary_directory() as directory, suppress(ValueError):
                path = await client.download_output(name, file, Path(directory))
                return take_frames(bytearray(path.read_bytes()), calls)
    return []


async def describe_end(client: Client, task: Task) -> str:
    """Say how a task ended, with the end of its error output."""
    tail = b""
    with suppress(IntertieError):
        task = await client.with_details(await client.get_task(str(task.name)), payload=False)
        async for data in client.logs(str(task.name), stream="stderr", tail_bytes=_LOG_TAIL_BYTES):
            tail = (tail + data)[-_LOG_TAIL_BYTES:]
    text = f"task {task.id} is {task.state}. {task.message}\n{tail.decode(errors='replace')}"
    return escape_message(text.strip())


class Output:
    """Prints remote output without dangerous terminal sequences. `reported` has wait reasons."""

    def __init__(self) -> None:
        self.reported: set[object] = set()
        self._filters = {True: LogFilter(), False: LogFilter()}

    def write(self, data: bytes, *, is_stdout: bool) -> None:
        """Print to `sys.stdout` or `sys.stderr`."""
        text = self._filters[is_stdout].feed(data) + self._filters[is_stdout].interrupt()
        print(text, end="", file=sys.stdout if is_stdout else sys.stderr, flush=True)
