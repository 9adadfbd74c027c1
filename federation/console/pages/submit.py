"""Preview and submit a task file from the browser.

The file is untrusted, and the SDK runs inside the federation here. So `_with_uploads` resolves all
local paths against the uploaded files, and refuses what would read a file or probe the network.
The page sends its files only after a `check` of the text. The form stays in memory: nothing is
stored or logged before residency has been checked.
"""

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from weakref import WeakValueDictionary

from starlette.datastructures import UploadFile
from starlette.formparsers import MultiPartException, MultiPartParser
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response

from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.formats.specfile import parse_pipeline
from intertie.formats.specwriter import for_new_task, format_spec
from intertie.model.arrays import indexes_of
from intertie.model.inputs import BLOB, LOCAL, items_of
from intertie.model.spec import Budget, DataItem, FileRef, TaskSpec
from intertie.model.task import Lineage
from intertie.sdk.calls.latency import needs_measuring
from intertie.sdk.calls.packing import pack, python_files
from intertie.sdk.calls.payloads import PayloadSender
from intertie.sdk.calls.pipelines import standalone
from intertie.sdk.calls.scripts import check_scripts
from intertie.sdk.calls.upload import Uploader
from intertie.sdk.client import Client
from intertie.sdk.gangs.commands import MAX_FILE_BYTES
from intertie.sdk.gangs.launchers import check_launchers
from intertie.wire.canonical import encode_spec
from serverlib.console.actions import request_id_of
from serverlib.console.visit import Visit
from serverlib.rpc.slices import Slices

MAX_TEXT_BYTES = 256 << 10
MAX_UPLOAD_BYTES = 16 << 20
MAX_FILES = 100
MAX_STEPS = 50
UPLOAD_TIMEOUT_S = 120
REST_FACTOR = 9
"""So one project's task files take at most a tenth of a core."""
EXAMPLE = """\
name: hello
run:
  command: [python3, -c, "print('Hello from Intertie')"]
resources:
  cpu: 1
  memory: 512MiB
estimate:
  duration: 1m
"""
_NO_DIRECTORY = Path("/dev/null")
"""The base of relative paths. Nothing can be read below it."""
_PARSED_AT_ONCE = 16 << 10
_USE_CLI = "Use the command line: intertie submit task.yaml"
_EXECUTABLE = 0o755
"""A browser does not send the mode of a file, so each attached file can be run."""
_turns = WeakValueDictionary[str, asyncio.Lock]()
_warnings: ContextVar[list[str] | None] = ContextVar("warnings", default=None)


@dataclass(frozen=True, slots=True)
class _Form:
    text: str
    files: Mapping[FileRef, bytes]
    request_id: str
    action: str


async def show_form(visit: Visit) -> Response:
    """Show the form with an example, or with the task file of the task `from`."""
    text, project = EXAMPLE, _project(visit)
    lineage = None
    if source := visit.query("from"):
        client = Client(visit.connection, project=project)
        task = await client.get_task(f"projects/{project}/tasks/{source}")
        spec = task.spec
        if spec is None or spec.payload is not None:
            message = "Only regions have the command and files of this task."
            raise error(Reason.RESIDENCY_VIOLATION, message, remedy=_USE_CLI)
        spec = for_new_task(task, spec)
        if lineage := task.lineage:
            spec = await _with_limit_of_root(client, spec, lineage)
        if len(encode_spec(spec)) > MAX_TEXT_BYTES:
            raise error(Reason.TOO_LARGE, "The task is too large for the form.", remedy=_USE_CLI)
        async with _turn(project):
            text = await _compute(format_spec, spec)
    return visit.render(
        "tasks/submit.html",
        project=project,
        text=text,
        is_descendant=lineage is not None,
        max_bytes=MAX_UPLOAD_BYTES,
    )


async def _with_limit_of_root(client: Client, spec: TaskSpec, lineage: Lineage) -> TaskSpec:
    """Write a descendant's spending limit into its spec, because a copy of it is no descendant."""
    limit = lineage.limit
    try:
        root = await client.get_task(f"projects/{client.project}/tasks/{lineage.root}")
        limit = root.submit_limit or limit
    except IntertieError as exc:
        if exc.reason is not Reason.NOT_FOUND:
            raise
    assert limit is not None, "every root gets a limit"
    budget = spec.budget or Budget()
    if budget.total is None or budget.total.total_nanos > limit.total_nanos:
        budget = changed(budget, total=limit)
    return changed(spec, budget=budget, submit_limit=limit if spec.allow_submit else None)


async def submit(visit: Visit) -> Response:
    """Plan or submit the tasks of the form. The response replaces only the panel next to it."""
    project = _project(visit)
    async with _turn(project):
        return await _submit(visit, Client(visit.connection, project=project))


def _turn(project: str) -> asyncio.Lock:
    """Return the lock that lets a project have one form in memory, and one thread, at a time.

    The API's rate limits do not cover this work, because it comes before the first call.
    """
    return _turns.setdefault(project, asyncio.Lock())


async def _compute[**P, T](function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Call a function in a thread, then rest. A busy thread holds the GIL and slows the loop."""
    cpu_s = 0.0

    def timed() -> T:
        nonlocal cpu_s
        started_s = time.thread_time()
        try:
            return function(*args, **kwargs)
        finally:
            cpu_s = time.thread_time() - started_s

    try:
        return await asyncio.to_thread(timed)
    finally:
        await asyncio.sleep(REST_FACTOR * cpu_s)


async def _submit(visit: Visit, client: Client) -> Response:
    warnings: list[str] = []
    try:
        form = await _read_form(visit.request)
        specs = await _compute(_parse if form.action == "check" else _load, form, warnings)
        linked = await client.link_pipeline(specs)
        sender = PayloadSender(visit.connection, f"projects/{client.project}")
        is_restricted = not all([await sender.may_relay(spec) for spec in linked])
        if form.action == "check" and is_restricted:
            return visit.render("tasks/preview.html", warnings=warnings, is_restricted=True)
        if form.action == "check":
            return Response(status_code=204)
        if form.action != "submit" or is_restricted:
            planned = map(standalone, linked) if len(linked) > 1 else linked
            plans = [
                (spec, len(indexes_of(spec)), await client.plan_task(spec, base=_NO_DIRECTORY))
                for spec in planned
            ]
            return visit.render(
                "tasks/preview.html", warnings=warnings, plans=plans, is_restricted=is_restricted
            )
        url = await _create(client, specs, form)
    except IntertieError as exc:
        return visit.render("tasks/preview.html", warnings=warnings, problem=exc)
    if warnings:
        return visit.render("tasks/preview.html", warnings=warnings, url=url)
    return Response(headers={"HX-Redirect": url})


def _project(visit: Visit) -> str:
    if visit.identity.project is None:
        raise error(Reason.PERMISSION_DENIED, "Only members of a project can submit tasks.")
    return visit.identity.project


async def _create(client: Client, specs: Sequence[TaskSpec], form: _Form) -> str:
    """Upload the files, create the tasks, and return the URL that shows them."""
    await Uploader(client.connection).upload(form.files)
    if len(specs) == 1:
        task = await client.create_task(specs[0], base=_NO_DIRECTORY, request_id=form.request_id)
        return f"/{task.name}"
    await client.create_pipeline(specs, base=_NO_DIRECTORY, request_id=form.request_id)
    return "/tasks"


async def _read_form(request: Request) -> _Form:
    limit = MAX_UPLOAD_BYTES + 2 * MAX_TEXT_BYTES

    async def body() -> AsyncGenerator[bytes]:
        slices, size = Slices(), 0
        async for chunk in request.stream():
            if (size := size + len(chunk)) > limit:
                raise invalid("files", f"exceed {MAX_UPLOAD_BYTES >> 20} MiB", remedy=_USE_CLI)
            # The parser handles bytes that resemble a boundary one at a time.
            for start in range(0, len(chunk) or 1, _PARSED_AT_ONCE):
                yield chunk[start : start + _PARSED_AT_ONCE]
                await slices.pause()

    parser = MultiPartParser(
        request.headers, body(), max_files=MAX_FILES, max_fields=8, max_part_size=MAX_TEXT_BYTES
    )
    parser.spool_max_size = limit  # Larger files would be written to the disk.
    try:
        async with asyncio.timeout(UPLOAD_TIMEOUT_S):
            form = await parser.parse()
    except TimeoutError:
        raise invalid("files", f"took over {UPLOAD_TIMEOUT_S}s to send", remedy=_USE_CLI) from None
    except (MultiPartException, KeyError, ClientDisconnect) as exc:
        raise invalid("form", f"cannot be read: {exc}", remedy=_USE_CLI) from None
    files: dict[FileRef, bytes] = {}
    for upload in form.getlist("files"):
        if isinstance(upload, UploadFile) and upload.filename:
            data = await upload.read()
            digest = sha256(data).hexdigest()
            ref = FileRef(path=upload.filename, sha256=digest, size=len(data), mode=_EXECUTABLE)
            files[ref] = data
    await form.close()
    if not (form_id := form.get("form_id")):
        raise invalid("form", "is incomplete", remedy="Reload the page.")
    text = str(form.get("text", ""))
    request_id = request_id_of(str(form_id), text, *map(repr, files))
    return _Form(text, files, request_id, str(form.get("action")))


def _parse(form: _Form, warnings: list[str]) -> list[TaskSpec]:
    """Parse the text. Call it in a thread, which has its own context."""
    _warnings.set(warnings)
    specs = parse_pipeline(form.text.encode(), "task.yaml")
    if len(specs) > MAX_STEPS:
        raise invalid("task.yaml", f"has more than {MAX_STEPS} tasks", remedy=_USE_CLI)
    return specs


def _load(form: _Form, warnings: list[str]) -> list[TaskSpec]:
    """Like `_parse`, and pack the specs with the attached files."""
    specs = _parse(form, warnings)
    uploads = {ref.path: ref for ref in form.files}
    if len(uploads) < len(form.files):
        raise invalid("files", "two files have the same name")
    packed = [pack(_with_uploads(spec, uploads), _NO_DIRECTORY).spec for spec in specs]
    contents = {ref.path: data[:MAX_FILE_BYTES] for ref, data in form.files.items()}
    for spec in packed:
        check_scripts(spec, contents.get)
        check_launchers(spec, contents.get)
    return packed


def _with_uploads(spec: TaskSpec, uploads: Mapping[str, FileRef]) -> TaskSpec:
    """Return a spec without local paths. Uploads that are not inputs go into the work directory."""

    def uploaded(field: str, path: str) -> FileRef:
        if path not in uploads:
            remedy = "Attach the file. For directories, use intertie submit."
            raise invalid(field, f"{path[:200]!r} is not an attached file", remedy=remedy)
        return uploads[path]

    if needs_measuring(spec):
        raise invalid("latency.origin", "a browser cannot measure `here`", remedy=_USE_CLI)
    if spec.payload is not None:
        raise invalid("payload", "is set by the client, not in a task file")
    if spec.run.workdir and (Path(spec.run.workdir) != Path() or not uploads):
        remedy = "Write `workdir: .` and attach the files, or use intertie submit."
        raise invalid("run.workdir", "can only stand for the attached files", remedy=remedy)
    files, inputs = dict(uploads), dict[DataItem, DataItem]()
    for field, item in items_of(spec):
        if item.uri.startswith(LOCAL):
            ref = uploaded(f"{field}.uri", item.uri.removeprefix(LOCAL))
            inputs[item] = changed(item, uri=BLOB + ref.sha256, size=ref.size)
            files.pop(ref.path, None)
    for i, listed in enumerate(spec.run.files):
        if listed.is_file and (not listed.sha256 or listed.path in uploads):
            ref = uploaded(f"run.files[{i}].path", listed.path)
            listed = changed(listed, sha256=ref.sha256, size=ref.size, mode=ref.mode)
        files[listed.path] = listed
    files |= {path: uploaded(field, path) for path, field in python_files(spec.run).items()}
    return changed(
        spec,
        run=changed(spec.run, workdir="", files=tuple(files.values())),
        data=tuple(inputs.get(item, item) for item in spec.data),
        model_weights=tuple(inputs.get(item, item) for item in spec.model_weights),
    )


def _divert_warning(record: logging.LogRecord) -> bool:
    """Send the parser's warnings to the page. They quote the file, so they must not be logged."""
    if (warnings := _warnings.get()) is not None:
        warnings.append(record.getMessage())
    return warnings is None


logging.getLogger("intertie.files").addFilter(_divert_warning)
