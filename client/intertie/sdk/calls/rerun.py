"""Build the spec that repeats a task, and find the steps of a pipeline to repeat (ADR 64)."""

import logging
import os
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol

from intertie.api.federation.v1.task_service_pb2 import RetryTaskRequest
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.interfaces import IdSource
from intertie.base.removal import temporary_directory
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.formats.specfile import parse_spec
from intertie.formats.specwriter import for_new_task, format_spec
from intertie.model.arrays import array_id_of
from intertie.model.builds import builds_of
from intertie.model.code import is_same_code, restricted_code_error
from intertie.model.dependencies import counterpart_arrays, whole_upstreams
from intertie.model.images import image_of
from intertie.model.names import PIPELINE_LABEL, TaskName, rerun_name
from intertie.model.retry import RetryLimits
from intertie.model.run_record import (
    CONSTRAINTS_FILE,
    GIT_COMMIT_VARIABLE,
    RecordedRun,
    git_commit,
    image_origins,
)
from intertie.model.sharing import is_merged
from intertie.model.snapshot_choice import retry_notice
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.task import Run, Task
from intertie.model.texts import abbreviated
from intertie.rules.residency import EMPTY_POLICY
from intertie.rules.residency.trust import destination_refusal
from intertie.sdk.calls.names import TaskSource, quoted
from intertie.sdk.calls.packing import pack, python_files
from intertie.sdk.calls.payloads import PayloadSender, read_spec, with_details
from intertie.sdk.calls.pins import python_of, with_image_digest, with_packages, without_added_pins
from intertie.sdk.calls.project_residency import read_trust
from intertie.sdk.calls.upload import Uploader
from intertie.sdk.policy.client import current_policy
from intertie.sdk.resources import Region
from intertie.wire.tasks import RETRY_LIMITS, spec_to_pb, task_from_pb

RERUN_LABEL = "rerun-of"
_SEARCHED_MEMBERS = 50
_SOFTWARE_FIELDS = ("run.image", "run.python", "run.variants", "run.workdir", "run.files")

_log = logging.getLogger("intertie.files")


class RecordSource(TaskSource, Protocol):
    """The part of `Client` that reads tasks and their records."""

    async def run_record(self, task: Task, run: Run) -> RecordedRun:
        """Return what a run had installed."""
        ...

    def list_regions(self) -> AsyncIterator[Region]:
        """Yield all regions."""
        ...


async def rerun_spec(
    client: RecordSource, task: Task, changes: Mapping[str, str], request_id: str
) -> tuple[TaskSpec, str]:
    """Return the spec of a new task, and the text for `constraints_upload`.

    Log a warning for each version that it cannot pin.
    """
    if task.is_workspace or task.is_service:
        raise error(
            Reason.WRONG_STATE,
            f"{task.display_name} is a workspace or a service, whose name can exist only once.",
            remedy="Use `intertie workspace start`, or `intertie service deploy`.",
        )
    if task.members is not None and task.members.schedule:
        raise error(
            Reason.WRONG_STATE,
            f"{task.display_name or task.id} runs on a schedule, which can have further steps.",
            remedy="Cancel the schedule and submit its file again, or name one run: NAME[INDEX].",
        )
    spec = _as_new(await read_spec(client.connection, task), task, request_id)
    if task.spec is not None and is_merged(task.spec):
        _log.warning("the ranks now share their checkpoint directory, and nothing is merged")
    connection = client.connection
    if not connection.is_in_run and connection.identity.current.identity.name != task.user:
        _log.warning("this runs the code of %s with your rights and secrets", task.user)
        spec = changed(spec, accept_writers=(), run=changed(spec.run, secret_scope=""))
    if task.lineage is not None and not connection.is_in_run:
        writers = abbreviated(task.lineage.writers)
        _log.warning("its code was submitted from a run in %s, and now gets your rights", writers)
    section, constraints = await _pinned(client, task, spec.run, changes)
    spec = changed(spec, run=section)
    if "indexes" in changes:
        spec = changed(spec, array=0)
    if changes:
        spec = _with_changes(spec, changes)
    if "name" in changes and spec.name:
        await _check_name_is_free(client, spec.name, request_id)
    return spec, constraints


async def _check_name_is_free(client: TaskSource, name: str, request_id: str) -> None:
    """A name means the user's newest task that has it, so the rerun would replace an older one."""
    query = f"display_name = {quoted(name)} AND user = {quoted(client.connection.user)}"
    async for task in client.list_tasks(query, limit=1):
        if task.request_id != request_id:
            raise invalid(
                "name",
                f"{name!r} already means {task.id}, as in the input task:{name}",
                remedy="Choose another name, or leave it out to get a new one.",
            )


def _with_changes(spec: TaskSpec, changes: Mapping[str, str]) -> TaskSpec:
    if "run.workdir" in changes:
        replaced = {".", *python_files(changed(spec.run, files=()))}
        files = tuple(each for each in spec.run.files if each.path not in replaced)
        spec = changed(spec, run=changed(spec.run, files=files))
    return parse_spec(format_spec(spec).encode(), "--set", changes)


def _as_new(spec: TaskSpec, task: Task, request_id: str) -> TaskSpec:
    """Remove what belongs to the earlier submission."""
    new = for_new_task(task, spec)
    return changed(
        new,
        name=rerun_name(spec.name, request_id),
        project=spec.project,
        labels={**new.labels, RERUN_LABEL: task.id},
        latency=spec.latency and changed(spec.latency, measured=()),
    )


async def _pinned(
    client: RecordSource, task: Task, section: RunSpec, changes: Mapping[str, str]
) -> tuple[RunSpec, str]:
    """Return the pinned section, and the text of its constraints file."""
    section = without_added_pins(section)
    task = await _started_member(client, task)
    run = _last_started(task)
    variant = run.variant if run is not None else -1
    if run is not None and (refusal := await _record_refusal(client, task, run)):
        _log.warning("the image and the packages are not pinned, because %s", refusal)
        return section, ""
    task = await with_details(client.connection, task, payload=True)
    if (run := _last_started(task)) is not None:
        section = with_image_digest(section, variant, run.image_digest)
    if (image := image_of(section, variant)) and "@" not in image:
        _log.warning("%s is not pinned, because no digest of it is recorded", image)
    if len(section.variants) > 1:
        _log.warning("only the variant of its last run has pinned versions")
    if builds_of(section):
        _log.warning("what run.build installs is not pinned: a node without its layer builds again")
    reason = "none are recorded"
    if fields := [path for path in changes if path.startswith(_SOFTWARE_FIELDS)]:
        reason = f"{fields[0]} is changed"
    elif run is not None and run.started_ms:
        try:
            software = (await client.run_record(task, run)).software
        except IntertieError as exc:
            software = None
            reason = f"its record cannot be read: {exc.message}"
        if software is not None:
            section, constraints, names = with_packages(section, variant, software)
            names += [f"{software.omitted} unrecorded ones"] if software.omitted else []
            if names:
                _log.warning("these packages cannot be pinned: %s", abbreviated(names))
            return section, constraints
    if python_of(section, variant) or section.setup:
        _log.warning("package versions are not pinned, because %s", reason)
    return section, ""


def _last_started(task: Task) -> Run | None:
    runs = task.runs_with_current_code[::-1]
    return next((each for each in runs if each.started_ms), runs[0] if runs else None)


async def _record_refusal(client: RecordSource, task: Task, run: Run) -> str:
    """Return why the regions that wrote or serve the record of a run are not trusted, or ""."""
    connection = client.connection
    if connection.is_in_run:
        return "a run cannot read which regions its project trusts"
    trust = await read_trust(connection, f"projects/{task.project}")
    regions = {run.region, run.stored_at}
    if run.image_digest:
        array = await client.get_task(str(TaskName(task.project, task.group or task.id)))
        regions.add(image_origins(task, array.members)[run.image_digest])
    policy = EMPTY_POLICY
    places = {}
    if trust.has_residency:
        policy = await current_policy(connection)
        places = {each.id: each.jurisdiction async for each in client.list_regions()}
    refusals = (destination_refusal(policy, trust, r, places.get(r, "")) for r in sorted(regions))
    return next(filter(None, refusals), "")


@contextmanager
def constraints_upload(text: str) -> Iterator[dict[str, Path]]:
    """Yield the `files` argument of `create_task` for the constraints of a rerun."""
    with temporary_directory() as directory:
        file = Path(directory, CONSTRAINTS_FILE)
        file.write_text(text)
        os.utime(file, (0, 0))  # A repeated request must have the same files.
        yield {CONSTRAINTS_FILE: file} if text else {}


async def _started_member(client: TaskSource, task: Task) -> Task:
    """Return the first member of an array that has started with its code, or else the task."""
    if task.members is None:
        return task
    members = [m async for m in client.list_tasks(f'group = "{task.id}"', limit=_SEARCHED_MEMBERS)]
    for member in members:
        has_same_code = member.spec and task.spec and is_same_code(member.spec, task.spec)
        if has_same_code and any(run.started_ms for run in member.runs_with_current_code):
            return member
    return task


def with_expiry_explained(exc: IntertieError, task: Task) -> IntertieError:
    """Reword the refusal of a spec whose files are no longer stored. Keep other errors."""
    if exc.reason is not Reason.INVALID_FIELD or "sha256" not in exc.metadata:
        return exc
    return error(
        Reason.NOT_FOUND,
        f"The uploaded files of {task.display_name or task.id} have expired, or are not stored "
        "where the new task may have them.",
        remedy=f"Submit its task file again. For its git commit, see: intertie task show {task.id}",
    )


async def repeat_failed(
    client: TaskSource, task: Task, limits: RetryLimits, code: Mapping[str, str], ids: IdSource
) -> list[Task]:
    """See `Client.rerun_failed`."""
    steps = await _pipeline_steps(client, task)
    if not any(step.has_failed_work for step in ([task] if code else steps)):
        raise error(
            Reason.WRONG_STATE,
            f"Nothing of {task.display_name or task.id} has failed or is held.",
            remedy=f"To run all of it again: intertie task rerun {task.id}",
        )
    corrected = await _upload_code(client, task, code) if code else None
    unfinished = []
    for listed in steps:
        step = await client.get_task(str(listed.name))  # A retry also restarts dependent steps.
        request = RetryTaskRequest(name=str(step.name), request_id=ids.uuid7())
        if step.id == task.id:
            request.limits.CopyFrom(RETRY_LIMITS.to_pb(limits))
            if corrected is not None:
                request.code.CopyFrom(spec_to_pb(corrected).run)
        if step.has_failed_work or request.limits.ListFields() or request.HasField("code"):
            notice = retry_notice(step)
            reply = await client.connection.unary(TaskServiceStub, "RetryTask", request)
            step = task_from_pb(reply)
            if notice:
                _log.warning("%s", notice)
        if not (step.is_final or step.is_service or step.is_workspace):
            unfinished.append(step)
    return unfinished


async def _upload_code(client: TaskSource, task: Task, changes: Mapping[str, str]) -> TaskSpec:
    """Return the spec of a task with changes to its `run` section, and upload its new files."""
    assert task.spec is not None, "GetTask returns the spec"
    sender = PayloadSender(client.connection, f"projects/{task.project}")
    if task.spec.payload is not None or not await sender.may_relay(task.spec):
        raise restricted_code_error(task)
    spec = for_new_task(task, task.spec)
    if any(path.startswith(_SOFTWARE_FIELDS) for path in changes):
        spec = changed(spec, run=without_added_pins(spec.run))
    packed = pack(_with_changes(spec, changes), Path())
    await Uploader(client.connection, None, task.spec.residency).upload(packed.blobs)
    run = packed.spec.run
    if run.files != task.spec.run.files and (commit := git_commit(packed.spec)):
        run = changed(run, env={**run.env, GIT_COMMIT_VARIABLE: commit})  # See `with_code`.
    return changed(packed.spec, run=run)


async def _pipeline_steps(client: TaskSource, task: Task) -> list[Task]:
    """Return the tasks that were submitted together with a task, upstream first."""
    pipeline = task.spec.labels.get(PIPELINE_LABEL) if task.spec else None
    if not pipeline or task.group:
        return [task]
    steps = [t async for t in client.list_tasks(f'labels.{PIPELINE_LABEL} = "{pipeline}"')]
    # A user can give several submissions the same label, so only connected steps count.
    edges = [
        {step.id, *map(array_id_of, whole_upstreams(step.spec)), *counterpart_arrays(step.spec)}
        for step in steps
        if step.spec is not None
    ]
    connected = {task.id}
    while more := [ids for ids in edges if ids & connected and not ids <= connected]:
        connected.update(*more)
    return [step for step in reversed(steps) if step.id in connected and step.user == task.user]
