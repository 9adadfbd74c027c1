"""Logs and outputs of a task. The federation relays them only where residency allows it."""

import codecs
import re
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing
from urllib.parse import quote

from starlette.responses import JSONResponse, Response, StreamingResponse

from intertie.errors import IntertieError, Reason, error
from intertie.formats.text import format_time
from intertie.model.outputs import TaskOutput
from intertie.model.task import Task
from intertie.model.task_logs import STREAMS
from intertie.sdk.calls.outputs import list_outputs, read_output
from intertie.sdk.calls.task_log import LogQuery, TaskLogReader
from intertie.sdk.client import Client
from intertie.sdk.resources import LogChunk
from serverlib.console.rendering import error_text
from serverlib.console.visit import Visit

LOG_WINDOW_BYTES = 128 << 10
LOG_LINES = 1_000
MAX_OUTPUTS = 200
MAX_LISTING_BYTES = 2 << 20
"""About 3,000 files. The listing is built in the event loop."""
_TERMINAL_CODES = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")


def client_and_name(visit: Visit) -> tuple[Client, str]:
    """Return a client for the project in the URL, and the full name of the task there."""
    project, id_ = visit.request.path_params["project"], visit.request.path_params["id"]
    return Client(visit.connection, project=project), f"projects/{project}/tasks/{id_}"


async def read_log(visit: Visit) -> Response:
    """Return the last lines of a task's log, or of the selected run, rank and stream."""
    client, name = client_and_name(visit)
    stream = visit.query("stream", "")
    query = LogQuery(
        run=visit.number("run"),
        ranks=[visit.number("rank")] if visit.query("rank", "") else None,
        streams=[stream] if stream else STREAMS,
        tail=LOG_LINES,
        max_tail_bytes=LOG_WINDOW_BYTES,
    )
    notices: list[str] = []
    try:
        task = await client.get_task(name)
        reader = TaskLogReader(visit.connection, task, query, notices.append)
        lines = [line async for line in reader.chunks()]
    except IntertieError as exc:
        if exc.entry.code == "PERMISSION_DENIED":
            raise
        shown = error_text(visit.request, error(exc.reason, exc.message))
        is_final = exc.reason is Reason.RESIDENCY_VIOLATION
        return JSONResponse({"error": f"{shown.text} {shown.english}".strip(), "final": is_final})
    texts = _log_texts(lines, task, has_times=bool(visit.query("times", "")))
    text = "\n".join([*texts, *(f"[intertie: {notice}]" for notice in notices)])
    return JSONResponse(
        {"text": text, "skipped": bool(reader.shortened_ranks), "final": task.is_final}
    )


def _log_texts(lines: Sequence[LogChunk], task: Task, *, has_times: bool) -> Iterator[str]:
    is_gang = any(len(run.nodes) > 1 for run in task.runs)
    for number, line in enumerate(lines):
        if number and lines[number - 1].run != line.run:
            yield f"[intertie: run {line.run} begins]"
        # The rest of a split character arrives later.
        text = codecs.getincrementaldecoder("utf-8")("replace").decode(line.data, task.is_final)
        text = _TERMINAL_CODES.sub("", text).rstrip("\r\n")
        if has_times:
            text = f"{format_time(line.time_ms, precise=True) or '-'} {text}"
        yield f"rank {line.rank} | {text}" if is_gang else text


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

    async def body() -> AsyncGenerator[bytes]:
        async with aclosing(content):
            yield first
            async for chunk in content:
                yield chunk

    disposition = f"attachment; filename*=UTF-8''{quote(path.rpartition('/')[2])}"
    headers = {"Content-Disposition": disposition, "Content-Length": str(output.size)}
    return StreamingResponse(body(), media_type="application/octet-stream", headers=headers)
