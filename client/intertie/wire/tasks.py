"""Converters for tasks, specs, runs, events, plans and services (federation.v1)."""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Any

from intertie.api.federation.v1 import (
    files_pb2,
    service_routes_pb2,
    serving_service_pb2,
    task_pb2,
    task_service_pb2,
    task_spec_pb2,
)
from intertie.base.values import changed
from intertie.errors import CallerError
from intertie.model.chunks import Extent
from intertie.model.lending import WhatIfReclaim
from intertie.model.names import TaskName
from intertie.model.outputs import TaskOutput
from intertie.model.retry import RetryLimits
from intertie.model.service_routes import KeyUsage
from intertie.model.services import Service, ServiceKey
from intertie.model.spec import FileRef, Replicas, TaskSpec
from intertie.model.task import OutputTree, Plan, Run, Task, TaskEvent, WorkspaceChanges
from intertie.model.task_updates import UpdateSettings
from intertie.model.validate.counts import check_counts
from intertie.wire.canonical import check_size, encode_spec
from intertie.wire.mapping import mapper
from intertie.wire.matching import Override
from intertie.wire.strictness import check_known


def _read_name(text: str) -> tuple[Any, ...]:
    try:
        name = TaskName.parse(text)
    except CallerError as error:
        raise ValueError(error.fields[0].description) from None
    return name.project, name.id


def _read_etag(text: str) -> tuple[Any, ...]:
    if not (text.isascii() and text.isdigit() and len(text) < 16):
        raise ValueError(f"{text[:60]!r} is not an etag of a task")
    return (int(text),)


SPEC = mapper(TaskSpec, task_spec_pb2.TaskSpec)
TASK = mapper(
    Task,
    task_pb2.Task,
    (
        Override(("project", "id"), "name", _read_name, lambda task: str(task.name)),
        Override(("version",), "etag", _read_etag, lambda task: str(task.version)),
    ),
)
RUN = mapper(Run, task_pb2.Run)
EVENT = mapper(TaskEvent, task_pb2.TaskEvent)
PLAN = mapper(Plan, task_pb2.Plan)
WHAT_IF_RECLAIM = mapper(WhatIfReclaim, task_service_pb2.WhatIfReclaim)
RETRY_LIMITS = mapper(RetryLimits, task_service_pb2.RetryLimits)
UPDATE_SETTINGS = mapper(UpdateSettings, task_pb2.UpdateSettings)
WORKSPACE_CHANGES = mapper(WorkspaceChanges, task_pb2.WorkspaceChanges)
FILE_REF = mapper(FileRef, task_spec_pb2.FileRef)
OUTPUT_TREE = mapper(OutputTree, files_pb2.OutputTree)
EXTENT = mapper(Extent, files_pb2.Extent)
TASK_OUTPUT = mapper(TaskOutput, task_service_pb2.TaskOutput)
SERVICE = mapper(Service, serving_service_pb2.Service)
SERVICE_KEY = mapper(ServiceKey, serving_service_pb2.ServiceKey)
KEY_USAGE = mapper(KeyUsage, service_routes_pb2.KeyUsage)
REPLICAS = mapper(Replicas, task_spec_pb2.Replicas)

spec_from_pb, spec_to_pb = SPEC.from_pb, SPEC.to_pb
task_from_pb, task_to_pb = TASK.from_pb, TASK.to_pb
run_from_pb, run_to_pb = RUN.from_pb, RUN.to_pb
event_from_pb, event_to_pb = EVENT.from_pb, EVENT.to_pb
plan_from_pb, plan_to_pb = PLAN.from_pb, PLAN.to_pb


def tasks_of_page(messages: Iterable[task_pb2.Task], *, skip_unreadable: bool) -> Iterator[Task]:
    """Convert a page in which a task without a spec has that of the task before it.

    With `skip_unreadable`, a task that only a newer version can read causes a warning.
    """
    spec, spec_message = None, None
    for message in messages:
        if message.HasField("spec"):
            spec, spec_message = None, message.spec
        elif spec is None and spec_message is not None:  # The task that had it was unreadable.
            message.spec.CopyFrom(spec_message)
        for task in TASK.readable([message]) if skip_unreadable else [task_from_pb(message)]:
            spec = task.spec or spec
            yield changed(task, spec=spec)


async def requested_spec(
    message: task_spec_pb2.TaskSpec, pause: Callable[[], Awaitable[None]]
) -> TaskSpec:
    """Convert the spec of a request, if it is small enough.

    `pause` is called between the steps, each of which takes up to about 30 ms.

    Raises:
        IntertieError: TOO_LARGE, UNKNOWN_FIELD or INVALID_FIELD.
    """
    check_counts(message)
    check_known(message, "spec")
    await pause()
    spec = spec_from_pb(message)
    await pause()
    check_size(encode_spec(spec))
    await pause()
    return spec
