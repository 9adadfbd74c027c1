"""Logs and outputs of a task. The federation relays them only where residency allows it."""

import codecs
import re
from collections.abc import AsyncGenerator
from contextlib import aclosing
from urllib.parse import quote

from starlette.responses import JSONResponse, Response, StreamingResponse

from intertie.errors import IntertieError, Reason, error
from intertie.model.outputs import TaskOutput
from intertie.model.task import Task
from intertie.sdk.calls.outputs import list_outputs, read_output
from intertie.sdk.client import Client
from serverlib.console.visit import Visit

LOG_WINDOW_BYTES = 128 << 10
MAX_OUTPUTS = 200
MAX_LISTING_BYTES = 2 << 20
"""About 3,000 files. The listing is built in the event loop."""
_TERMINAL_CODES = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")


def client_and_name(visit: Visit) -> tuple[Client, str]:
    """Return a client for the project in the URL, and the full name of the task there."""
    project, id_ = visit.request.path_params["project"], visit.request.path_params["id"]
    return Client(visit.connection, project=project), f"projects/{project}/tasks/{id_}"


async def read_log(visit: Visit) -> Response:
    """Return what a log has after `offset`, or only its end if that is more than one window."""
    client, name = client_and_name(visit)
    offset = visit.number("offset", 2**62)
    try:
        is_complete = (await client.get_task(name)).is_final
        start, data = await _read_window(visit, offset)
        if len(data) >= LOG_WINDOW_BYTES:
            start, data = await _read_window(visit, offset, LOG_WINDOW_BYTES)
    except IntertieError as exc:
        if exc.entry.code == "PERMISSION_DENIED":
            raise
        return JSONResponse(
            {"error": exc.message, "final": exc.reason is Reason.RESIDENCY_VIOLATION}
        )
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    text = _TERMINAL_CODES.sub("", decoder.decode(data, is_complete))
    end = start + len(data) - len(decoder.getstate()[0])  # A split character is read again.
    text = re.sub(r"\r\n?", "\n", text)
    return JSONResponse({"text": text, "start": start, "end": end, "final": is_complete})


async def _read_window(visit: Visit, offset: int, tail_bytes: int = 0) -> tuple[int, bytes]:
    client, name = client_and_name(visit)
    run = visit.number("run")
    rank = visit.number("rank")
    stream = visit.query("stream", "stdout")
    chunks = client.log_chunks(
        name, run=run, rank=rank, stream=stream, offset=offset, tail_bytes=tail_bytes
    )
    data = b""
    async with aclosing(chunks):
        async for chunk in chunks:
            data += chunk.data
            offset = chunk.end - len(data)
            if len(data) >= LOG_WINDOW_BYTES:
                break
    return offset, data


async def _list(visit: Visit, task: Task) -> list[TaskOutput]:
    # Nothing is written to a directory here, and the task's patterns can be very slow to match.
    return await list_outputs(
        visit.connection, task, only_declared=False, max_bytes=MAX_LISTING_BYTES
    )


async def show_outputs(visit: Visit) -> Response:
    """List the output files of a task, or say why only the command line can."""
    client, name = client_and_name(visit)
    task = await client.get_task(name)
    files, problem = [], None
    try:
        files = [each for each in await _list(visit, task) if not each.directory]
    except IntertieError as exc:
        problem = exc
    return visit.render(
        "tasks/outputs.html", task=task, files=files, limit=MAX_OUTPUTS, problem=problem
    )


async def download_output(visit: Visit) -> Response:
    """Send one output file as a download, which no browser displays: the task chose its content."""
    client, name = client_and_name(visit)
    task, path = await client.get_task(name), visit.request.query_params.get("path", "")
    output = next((o for o in await _list(visit, task) if o.path == path), None)
    if output is None or not output.sha256:
        raise error(Reason.NOT_FOUND, f"{name} has no output file {path[:200]!r}.")
    content = read_output(visit.connection, task, output)
    first = await anext(content)  # A refusal must come before the headers are sent.

    async def body() -> AsyncGenerator[bytes, None]:
        async with aclosing(content):
            yield first
            async for chunk in content:
                yield chunk

    disposition = f"attachment; filename*=UTF-8''{quote(path.rpartition('/')[2])}"
    headers = {"Content-Disposition": disposition, "Content-Length": str(output.size)}
    return StreamingResponse(body(), media_type="application/octet-stream", headers=headers)
