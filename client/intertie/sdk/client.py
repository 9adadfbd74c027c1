"""The asynchronous client of a federation.

    async with Client.from_context() as client:
        task = await client.create_task(load_spec(path), base=path.parent)
        done = await client.wait(str(task.name))

Methods return values from `intertie.model` and `intertie.sdk.resources`, and raise `IntertieError`
(docs/reference/errors.md). Every call has a deadline. UNAVAILABLE and RATE_LIMITED are retried,
with the same request_id. `intertie.SyncClient` offers the same methods without asyncio.
"""

import asyncio
import logging
from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    AsyncIterator,
    Callable,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import aclosing
from datetime import datetime, timedelta
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self
from uuid import UUID, uuid5

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from intertie.api.federation.v1 import (
    region_service_pb2,
    region_service_pb2_grpc,
    secret_service_pb2,
)
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.secret_service_pb2_grpc import SecretServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.interfaces import IdSource
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.formats.sweep import SweepMember
from intertie.model.arrays import member_id
from intertie.model.condition import ServiceStatus
from intertie.model.debug import RankStats
from intertie.model.dependencies import upstreams_of
from intertie.model.inputs import uploaded_digests
from intertie.model.lending import WhatIfReclaim
from intertie.model.names import PIPELINE_LABEL, full_name
from intertie.model.outputs import TaskOutput
from intertie.model.pool_overview import (
    PoolOverview,
)
from intertie.model.retry import RetryLimits
from intertie.model.run_record import RecordedRun
from intertie.model.secrets import Secret
from intertie.model.sharing import with_exact_directories
from intertie.model.snapshot_choice import (
    as_of_run,
    check_final_checkpoint,
    has_only_last_disk,
    older_copy_notice,
)
from intertie.model.spec import TaskSpec
from intertie.model.storage import StorageReport
from intertie.model.task import Plan, Run, Task, TaskEvent
from intertie.model.task_logs import COMBINED, STREAMS
from intertie.model.validate import with_defaults
from intertie.rules.latency.stats import Stats
from intertie.rules.residency import Policy
from intertie.rules.residency.cache_keys import source_digests
from intertie.rules.residency.payload import payload_features, with_payload, without_payload
from intertie.sdk.calls.array_outputs import (
    download_array_outputs,
    index_of_output,
    list_array_outputs,
)
from intertie.sdk.calls.batches import BatchSubmitter
from intertie.sdk.calls.cancel import BatchCanceller
from intertie.sdk.calls.checkpoints import Checkpoint, open_trees, read_checkpoint
from intertie.sdk.calls.debug import (
    ExecOutput,
    Terminal,
    active_run,
    execute,
    read_history,
    read_stats,
)
from intertie.sdk.calls.download import download_entries, max_run_bytes
from intertie.sdk.calls.latency import measure, needs_measuring, with_measurements
from intertie.sdk.calls.log_read import decode_log, read_log, wait_for_run
from intertie.sdk.calls.names import find_task
from intertie.sdk.calls.outputs import download_outputs, list_outputs
from intertie.sdk.calls.packing import Packed, pack
from intertie.sdk.calls.payloads import PayloadSender, with_details
from intertie.sdk.calls.pipelines import link, standalone, steps_from, with_ids
from intertie.sdk.calls.project_residency import ProjectResidency
from intertie.sdk.calls.records import RecordedTask, read_run_record, read_task_record
from intertie.sdk.calls.save import SAVE_TIMEOUT_S, CheckpointSave
from intertie.sdk.calls.secrets import attach_secrets, set_secret
from intertie.sdk.calls.services import ServiceCalls
from intertie.sdk.calls.status import ServerFeatures, get_pool_overview, get_status, get_storage
from intertie.sdk.calls.submit import submit
from intertie.sdk.calls.sweeps import read_sweep
from intertie.sdk.calls.task_log import (
    LogQuery,
    TaskLogReader,
    get_task_with_retries,
    since_time_ms,
    warn,
)
from intertie.sdk.calls.updates import wait_for_update
from intertie.sdk.calls.upload import OnProgress
from intertie.sdk.calls.watch import OnTask, wait_all, watch
from intertie.sdk.calls.workspaces import WorkspaceCalls
from intertie.sdk.connection import Connection, Endpoint, OnRetry, Timeouts
from intertie.sdk.contexts import Context
from intertie.sdk.current_context import select_context
from intertie.sdk.entrypoints import entrypoint_warnings, log_entrypoint_warnings
from intertie.sdk.resources import (
    REGION,
    RTT,
    Created,
    LogChunk,
    Region,
    Rtt,
)
from intertie.sdk.resources import WatchBatch as WatchBatch
from intertie.sdk.tunnel.archive import CopyResult
from intertie.sdk.tunnel.copy import copy_in, copy_out
from intertie.sdk.tunnel.forward import OnConnectionError, PortForward, listen_on, port_target
from intertie.sdk.tunnel.ssh import open_ssh
from intertie.sdk.tunnel.stream import TaskDialer, TunnelStream
from intertie.wire.canonical import encode_spec
from intertie.wire.secrets import SECRET_INFO
from intertie.wire.tasks import (
    RETRY_LIMITS,
    TASK,
    UPDATE_SETTINGS,
    WHAT_IF_RECLAIM,
    event_from_pb,
    plan_from_pb,
    run_from_pb,
    spec_from_pb,
    spec_to_pb,
    task_from_pb,
    tasks_of_page,
)

if TYPE_CHECKING:
    from intertie.sdk.metering.client import MeteringClient

PAGE = 200
TASK_PAGE = 500
_MAX_SINGLE_MEMBERS = 8
"""Up to so many members are quicker to get one by one than to list with their array."""
DELETE_BATCH = 500

_log = logging.getLogger("intertie.files")


class Client(WorkspaceCalls, ServiceCalls):
    """Submits, inspects and controls the tasks of one project.

    Methods identify a task by its full name, `projects/{project}/tasks/{id}`, and raise NOT_FOUND
    if it does not exist. Use a client from one event loop only.

    Args:
        endpoint: Federation address and client identity.
        project: Project name. Defaults to the project in the client certificate.
        ids: Generates request IDs. They are time-ordered, so the server appends to its index.
        timeouts: Call deadline and retry limits.
        on_retry: Called with the error before each retry.
        beacons: Overrides of advertised beacon addresses, as region ID to host:port.
    """

    def __init__(
        self,
        endpoint: Endpoint | Connection,
        *,
        project: str = "",
        ids: IdSource | None = None,
        timeouts: Timeouts = Timeouts(),
        on_retry: OnRetry | None = None,
        beacons: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(endpoint, ids=ids, timeouts=timeouts, on_retry=on_retry)
        self._project = project
        self._beacons = dict(beacons or {})
        self._residency = ProjectResidency(self.connection, self._get_policy)

    @classmethod
    def from_context(
        cls,
        name: str = "",
        *,
        config: Path | None = None,
        project: str = "",
        timeouts: Timeouts = Timeouts(),
        on_retry: OnRetry | None = None,
    ) -> Self:
        """Create a client from a context in the configuration file.

        Args:
            name: Context name. Defaults to the current context.
            config: Configuration file. Defaults to INTERTIE_CONFIG or
                `~/.config/intertie/config.toml`.
            project: Overrides the project of the context.
            timeouts: Call deadline and retry limits.
            on_retry: Called with the error before each retry.

        Raises:
            IntertieError: CONFIG_INVALID if the file or the context is missing or invalid.
        """
        context: Context = select_context(name, config)
        return cls(
            context.federation(),
            project=project or context.project,
            timeouts=timeouts,
            on_retry=on_retry,
            beacons=context.beacons,
        )

    @cached_property
    def metering(self) -> "MeteringClient":
        """The client for metering logs, prices and statements, on the same connection."""
        from intertie.sdk.metering.client import MeteringClient  # slow to import

        return MeteringClient(self.connection)

    @property
    def project(self) -> str:
        """The project that this client works in.

        Raises:
            IntertieError: CONFIG_INVALID if neither the caller nor the certificate names one.
        """
        project_name = self._project or self.connection.identity.current.identity.project
        if not project_name:
            raise error(
                Reason.CONFIG_INVALID,
                f"{self.connection.identity.current.identity} does not belong to a project.",
                remedy="Pass --project, or set project in the context.",
            )
        return project_name

    @property
    def _parent(self) -> str:
        return f"projects/{self.project}"

    # --- submit ----------------------------------------------------------------------------------

    async def upload(self, packed: Packed, on_progress: OnProgress | None = None) -> int:
        """Upload the files of a packed spec to the federation or, if restricted, to regions.

        Args:
            packed: The result of `pack`.
            on_progress: Called as the upload proceeds.

        Returns:
            The total size of the uploaded files, in bytes.

        Raises:
            IntertieError: RESIDENCY_VIOLATION, before anything is sent, if neither a gateway nor
                the federation may store the task's payload.
        """
        packed = Packed(await self._residency.apply(self._parent, packed.spec), packed.blobs)
        return await PayloadSender(self.connection, self._parent).upload(packed, on_progress)

    async def measure_latency(self, spec: TaskSpec) -> TaskSpec:
        """Add measured round-trip times to a spec with `latency.origin: here`.

        Other specs are returned unchanged.

        Raises:
            IntertieError: UNREACHABLE if no region's beacon responds.
        """
        if not needs_measuring(spec):
            return spec
        return with_measurements(spec, await self.measure_rtts())

    async def _resolve(self, spec: TaskSpec) -> TaskSpec:
        """Fill in what needs the network: residency, upstream tasks and measured latency."""
        if upstreams_of(spec) or spec.connect or spec.resume_from:
            (spec,) = await link(
                self,
                [spec],
                self._get_policy,
                must_be_viable=False,
                check_paths=not self.connection.is_in_server,
            )
        return await self.measure_latency(await self._residency.apply(self._parent, spec))

    async def _get_policy(self) -> Policy:
        from intertie.sdk.policy.client import current_policy  # slow to import

        return await current_policy(self.connection)

    async def link_pipeline(self, specs: Sequence[TaskSpec]) -> list[TaskSpec]:
        """Check the dependencies of a pipeline or a single task. Nothing is submitted.

        A name refers to another of the specs, or else to an existing task of the project.

        Returns:
            The specs with upstream tasks first, with IDs for existing tasks, and with the residency
            that they inherit through `task:` inputs.

        Raises:
            IntertieError: INVALID_FIELD for a cycle; NOT_FOUND for an unknown upstream task;
                WRONG_STATE if it has failed or was cancelled; RESIDENCY_VIOLATION.
        """
        linked = await link(
            self,
            specs,
            self._get_policy,
            must_be_viable=True,
            check_paths=not self.connection.is_in_server,
        )
        restrict = await self._residency.read(self._parent, linked)
        return [restrict(spec) for spec in linked] if restrict else linked

    async def create_pipeline(
        self,
        specs: Sequence[TaskSpec],
        *,
        base: Path | None = None,
        request_id: str = "",
        fail_if_unmatched: bool = False,
        on_progress: OnProgress | None = None,
        on_task: OnTask | None = None,
        from_step: str = "",
    ) -> list[Task]:
        """Validate all tasks of a pipeline, then submit them and return them, upstream first.

        The arguments and errors are those of `create_task` and `link_pipeline`. `on_task` receives
        each task as it is created. If a call is interrupted, repeating it with the same
        `request_id` submits only the missing tasks. All tasks get the same `pipeline` label.
        `from_step` submits only that step and those that need it, as `submit --from` does.
        """
        specs = steps_from(specs, from_step) if from_step else specs
        pipeline_id = UUID(request_id or self._ids.uuid7())
        label = {PIPELINE_LABEL: pipeline_id.hex[-8:]}
        linked = await self.link_pipeline([changed(s, labels={**label, **s.labels}) for s in specs])
        linked = await self.save_workspace_inputs(linked, base=base)
        for spec in linked:
            await self.validate_task(
                standalone(spec), base=base, fail_if_unmatched=fail_if_unmatched
            )
        created: dict[str, Task] = {}
        for spec in linked:
            created[spec.name] = await self.create_task(
                with_ids(spec, created),
                base=base,
                request_id=str(uuid5(pipeline_id, spec.name)),
                on_progress=on_progress,
            )
            if on_task is not None:
                on_task(created[spec.name])
        return list(created.values())

    async def create_task(
        self,
        spec: TaskSpec,
        *,
        base: Path | None = None,
        request_id: str = "",
        fail_if_unmatched: bool = False,
        on_progress: OnProgress | None = None,
        files: Mapping[str, Path] | None = None,
        on_plan: Callable[[Plan], None] | None = None,
    ) -> Task:
        """Upload a task's files and submit it. The task is durable when this returns.

        Args:
            spec: The task to run.
            base: The directory that `run.workdir` and `run.files` are relative to. Defaults to the
                working directory.
            request_id: Idempotency key (a UUID): the same ID and spec return the same task.
                Generated if empty. To repeat a request with `latency.origin: here`, reuse the spec
                from `measure_latency`, because every measurement differs.
            fail_if_unmatched: Fail instead of waiting if no region could ever run the task.
            on_progress: Called as the upload proceeds.
            files: Local files to add, by their path in the task's work directory.
            on_plan: Receives what `explain_task` would return, without a second round trip. It is
                not called if the server cannot supply that.

        Returns:
            The new task or array. For a service, the task of its new revision.

        Raises:
            IntertieError: INVALID_FIELD for an invalid spec; RESIDENCY_VIOLATION if neither a
                gateway nor the federation may store the task's payload.
        """
        resolved = await self._resolve(spec)
        (resolved,) = await self.save_workspace_inputs([resolved], base=base)
        packed = pack(resolved, base or Path(), files)
        log_entrypoint_warnings(spec)
        request = pb.CreateTaskRequest(
            parent=self._parent,
            request_id=request_id or self._ids.uuid7(),
            fail_if_unmatched=fail_if_unmatched,
        )
        return await submit(self.connection, request, packed, on_progress, on_plan)

    async def validate_task(
        self, spec: TaskSpec, *, base: Path | None = None, fail_if_unmatched: bool = False
    ) -> TaskSpec:
        """Run all checks of `create_task` without uploading or creating anything.

        Returns:
            The spec as the federation would accept it.
        """
        packed = pack(await self._resolve(spec), base or Path())
        sent = await PayloadSender(self.connection, self._parent).dry_run(packed.spec)
        request = pb.CreateTaskRequest(
            parent=self._parent,
            canonical_spec=encode_spec(sent),
            request_id=self._ids.uuid7(),
            validate_only=True,
            fail_if_unmatched=fail_if_unmatched,
            pending_uploads=[]
            if sent.payload
            else uploaded_digests(sent) & {ref.sha256 for ref in packed.blobs},
        )
        response = await self.connection.unary(TaskServiceStub, "CreateTask", request)
        accepted = changed(spec_from_pb(response.spec), payload=None)
        return (sent.payload and with_payload(accepted, packed.spec)) or accepted

    async def create_tasks(
        self, specs: Iterable[TaskSpec], *, request_ids: Sequence[str] = ()
    ) -> list[Created]:
        """Submit many tasks in concurrent batches.

        Args:
            specs: Packed specs whose files are already uploaded (`pack`, `upload`).
            request_ids: One idempotency key per spec. Generated if empty.

        Returns:
            One result per spec, in order. A spec whose payload may be stored nowhere is not sent;
            its result is RESIDENCY_VIOLATION.
        """
        spec_list = list(specs)
        ids = list(request_ids) or [self._ids.uuid7() for _ in spec_list]
        restrict = await self._residency.read(self._parent, spec_list)
        prepared = await PayloadSender(self.connection, self._parent).send_all(spec_list, restrict)
        refused = {i: exc for i, exc in enumerate(prepared) if isinstance(exc, IntertieError)}
        encoded = [
            encode_spec(with_exact_directories(spec))
            for spec in prepared
            if isinstance(spec, TaskSpec)
        ]
        ids = [id_ for i, id_ in enumerate(ids) if i not in refused]
        submitter = BatchSubmitter(self.connection, self._parent)
        sent = iter(await submitter.create(encoded, ids))
        results = [
            Created(error=refused[i]) if i in refused else next(sent) for i in range(len(spec_list))
        ]
        if not request_ids:  # No earlier request can have used a generated ID.
            return results
        return await submitter.refuse_changed_payloads(results, prepared, spec_list)

    # --- tasks -----------------------------------------------------------------------------------

    async def get_task(self, name: str) -> Task:
        """Return a task by its full name."""
        request = pb.GetTaskRequest(name=name)
        return task_from_pb(await self.connection.unary(TaskServiceStub, "GetTask", request))

    async def find_task(self, text: str, *, any_user: bool = False) -> Task:
        """Return a task by its ID or full name, or your newest task with that display name.

        Args:
            text: The name or ID. `[INDEX]` after it selects a member of an array.
            any_user: Also accept the display name of another user's task, if none of yours has it.

        Raises:
            IntertieError: NOT_FOUND if none matches.
        """
        return await find_task(self, text, any_user=any_user)

    def list_members(self, array: Task, *, created_only: bool = False) -> AsyncIterator[Task]:
        """Yield the members of an array by index. `created_only` omits future members."""
        assert array.members is not None, "the task is not an array"
        limit = array.members.created if created_only else None
        return self.list_tasks(f'group = "{array.id}"', limit=limit)

    async def with_details(self, task: Task, *, payload: bool = True) -> Task:
        """Complete a task whose payload regions store. Other tasks are returned unchanged.

        The federation has placeholders for such a task's command, files, outputs and most error
        messages. This reads them from gateways, and logs a warning for what it cannot read.

        Args:
            task: A task from any other method.
            payload: False reads only the messages.
        """
        return await with_details(self.connection, task, payload=payload)

    async def run_record(self, task: Task, run: Run) -> RecordedRun:
        """Return the installed packages and the usage of one of `task.runs`, from its region.

        Raises:
            IntertieError: REGION_UNREACHABLE, or NOT_FOUND if the run's results have expired.
        """
        return await read_run_record(self.connection, task, run)

    async def task_record(self, task: Task) -> RecordedTask:
        """Return a task's installed packages, and the usage of all its runs.

        A run whose region does not answer within a few seconds is named in `gaps`.
        """
        return await read_task_record(self.connection, task)

    async def sweep_members(
        self, array: Task, members: Sequence[Task] | None = None
    ) -> list[SweepMember]:
        """Return the parameters, run time and `metrics.json` of all or some members of an array.

        A member whose metrics cannot be read has a `problem` (docs/tasks/sweeps.md).
        """
        if members is None:
            members = [member async for member in self.list_members(array)]
        if array.payload is not None:
            spec = (await self.with_details(array)).spec  # Regions store the matrix.
            members = [changed(member, spec=spec) for member in members]
        return await read_sweep(self.connection, array, members)

    async def list_tasks(
        self,
        filter: str = "",  # noqa: A002 - the AIP-160 name
        *,
        limit: int | None = None,
        skip_unreadable: bool = False,
    ) -> AsyncIterator[Task]:
        """Yield the project's tasks, newest first. An array counts as one task.

        The filter `group = "ID"` lists the members of that array instead, by index.

        Args:
            filter: An AIP-160 filter expression. Empty matches all tasks.
            limit: Maximum number of tasks. None means no limit.
            skip_unreadable: Warn about a task whose state only a newer version knows, and omit
                it. By default it raises VERSION_UNSUPPORTED, so that nothing acts on a part of
                the list.
        """
        request = pb.ListTasksRequest(
            parent=self._parent,
            page_size=min(limit or TASK_PAGE, TASK_PAGE),
            filter=filter,
            omit_repeated_specs=True,
        )
        async for page in self._pages("ListTasks", request):
            for task in tasks_of_page(page.tasks[:limit], skip_unreadable=skip_unreadable):
                yield task
            if limit is not None and (limit := limit - len(page.tasks)) <= 0:
                return

    async def list_task_page(
        self,
        filter: str = "",  # noqa: A002 - the AIP-160 name
        page_token: str = "",
    ) -> tuple[list[Task], str]:
        """Return a page of up to 50 tasks, and the next page's token ("" after the last page).

        With a selective filter, a page can be short or empty although more pages follow.
        """
        request = pb.ListTasksRequest(parent=self._parent, filter=filter, page_token=page_token)
        page = await self.connection.unary(TaskServiceStub, "ListTasks", request)
        return TASK.readable(page.tasks), page.next_page_token

    async def count_task_page(
        self,
        by: str,
        filter: str = "",  # noqa: A002 - the AIP-160 name
        page_token: str = "",
    ) -> tuple[dict[str, int], str]:
        """Count up to 1,000 tasks of `list_tasks` by a filter field, such as `labels.team`.

        Returns:
            The count of each value, and the token of the next page or empty.
        """
        request = pb.ListTasksRequest(
            parent=self._parent, filter=filter, page_token=page_token, count_by=by
        )
        page = await self.connection.unary(TaskServiceStub, "ListTasks", request)
        return dict(page.counts), page.next_page_token

    async def count_tasks(self, filter: str = "") -> int:  # noqa: A002 - the AIP-160 name
        """Return the number of the project's tasks that match an AIP-160 filter."""
        request = pb.ListTasksRequest(parent=self._parent, filter=filter, count_only=True)
        return sum([page.count async for page in self._pages("ListTasks", request)])

    async def cancel_task(self, name: str, reason: str = "", *, etag: str = "") -> Task:
        """Cancel a task and return it. It stays CANCELLING until its region confirms the stop.

        Args:
            name: Full name of the task.
            reason: Recorded in the task's events.
            etag: If set, fail with ETAG_MISMATCH unless the task still has this etag.
        """
        request = pb.CancelTaskRequest(
            name=name, reason=reason, request_id=self._ids.uuid7(), etag=etag
        )
        return task_from_pb(await self.connection.unary(TaskServiceStub, "CancelTask", request))

    async def cancel_tasks(
        self,
        names: Sequence[str],
        reason: str = "",
        *,
        on_progress: Callable[[int], None] | None = None,
    ) -> list[Task | IntertieError]:
        """Cancel many tasks of the project in batches. It is safe to repeat after an error.

        A task is cancelled before those that it depends on, so their end does not fail it.

        Args:
            names: Full names of tasks, arrays or members.
            reason: Recorded in the events of each task.
            on_progress: Called after each batch with the number of results so far.

        Returns:
            One result per name, in order: the task without its `spec`, or the error that
            `cancel_task` would raise. WRONG_STATE means that it has succeeded or failed.
        """
        canceller = BatchCanceller(self.connection, self._parent, self._ids)
        return await canceller.cancel(names, reason, on_progress)

    async def share_task(self, name: str, users: Sequence[str]) -> Task:
        """Set the members who may enter one of your unfinished tasks, and read its home.

        They can read its secrets too. An empty list makes the task private again.
        """
        request = pb.ShareTaskRequest(name=name, users=users)
        return task_from_pb(await self.connection.unary(TaskServiceStub, "ShareTask", request))

    async def delete_tasks(self, names: Sequence[str]) -> list[str]:
        """Delete finished tasks or arrays with their payload and results. Metering records stay.

        Returns:
            The regions that have not confirmed yet. They delete their copies when they can.

        Raises:
            IntertieError: WRONG_STATE if a task has not ended, or a live task depends on it.
        """
        pending: list[str] = []
        for start in range(0, len(names), DELETE_BATCH):
            batch = names[start : start + DELETE_BATCH]
            request = pb.DeleteTasksRequest(parent=self._parent, tasks=batch)
            response = pb.DeleteTasksResponse(more=True)
            while response.more:
                response = await self.connection.unary(TaskServiceStub, "DeleteTasks", request, 300)
            pending = list(response.pending_regions)
        return pending

    async def update_task(
        self, name: str, changes: Mapping[str, str], reason: str = "", *, wait_s: float = 30.0
    ) -> Task:
        """Change an unfinished task or array, and return it when the change is in effect.

        Args:
            name: Full name of the task.
            changes: YAML values by field path, such as `{"run.timeout": "8h"}`. The others are
                `tolerance.deadline`, `priority`, `max_parallel`, `budget.*` and `resources.*`.
            reason: Recorded in the task's events.
            wait_s: How long to wait for regions. With 0, read the result from `Task.update`.

        Raises:
            IntertieError: The errors of a submission; WRONG_STATE if the change is refused for the
                task or one of its members; WAIT_TIMED_OUT if it is still pending.
        """
        from intertie.formats.specfile import parse_settings  # slow to import

        spec = (await self.get_task(name)).spec
        assert spec is not None, "GetTask returns the spec"
        settings = parse_settings(spec, changes)
        request = pb.UpdateTaskRequest(
            name=name,
            reason=reason,
            request_id=self._ids.uuid7(),
            settings=UPDATE_SETTINGS.to_pb(settings),
        )
        task = task_from_pb(await self.connection.unary(TaskServiceStub, "UpdateTask", request))
        return await wait_for_update(self, task, settings, wait_s) if wait_s else task

    async def rerun_task(
        self, name: str, changes: Mapping[str, str] | None = None, *, request_id: str = ""
    ) -> Task:
        """Submit a new task with the files, image and package versions of an earlier one.

        It has the caller's rights and secrets. A warning is logged for what cannot be pinned.
        Its name gets a suffix such as `-rerun-3f9a1c`, so the old name still means the old task.

        Args:
            name: Full name of a task, an array or a member, in any state.
            changes: YAML values by field path, such as `{"run.env.LR": "0.01"}`.
            request_id: See `create_task`.

        Raises:
            IntertieError: NOT_FOUND if its files have expired; INVALID_FIELD if `changes` has the
                name of one of the caller's tasks; the errors of `create_task`.
        """
        from intertie.sdk.calls import rerun  # slow to import

        task = await self.get_task(name)
        request_id = request_id or self._ids.uuid7()
        spec, constraints = await rerun.rerun_spec(self, task, changes or {}, request_id)
        (spec,) = await self.link_pipeline([spec])
        try:
            with rerun.constraints_upload(constraints) as files:
                return await self.create_task(spec, request_id=request_id, files=files)
        except IntertieError as exc:
            raise rerun.with_expiry_explained(exc, task) from None

    async def rerun_failed(
        self, name: str, *, limits: RetryLimits | None = None, code: Mapping[str, str] | None = None
    ) -> list[Task]:
        """Repeat the members and pipeline steps that are failed or held, from their checkpoints.

        They keep their IDs, so the steps that wait for them go on.

        Args:
            name: Full name of a task or array, or of any step of a pipeline.
            limits: New, higher limits for that task or array.
            code: Corrections of its code, as YAML values by field path. `{"run.workdir": "."}`
                uploads the current files. Members that are running or have succeeded keep theirs.

        Returns:
            The steps that are now unfinished, upstream first.

        Raises:
            IntertieError: WRONG_STATE if there is nothing to repeat; the errors of `retry_task`.
        """
        from intertie.sdk.calls import rerun  # slow to import

        task = await self.get_task(name)
        return await rerun.repeat_failed(self, task, limits or RetryLimits(), code or {}, self._ids)

    async def retry_task(
        self,
        name: str,
        reason: str = "",
        *,
        etag: str = "",
        limits: RetryLimits | None = None,
        accept_outputs: bool = False,
        previous_checkpoint: bool = False,
        from_start: bool = False,
        accept_writers: Sequence[str] = (),
    ) -> Task:
        """Restart a FAILED or HELD task from its checkpoint, reset its attempts and return it.

        For an array, this retries its failed and held members. Tasks that failed because they
        depend on this one wait for it again.

        Args:
            name: Full name of the task. The task keeps this name.
            reason: Recorded in the task's events.
            etag: If set, fail with ETAG_MISMATCH unless the task still has this etag.
            limits: New, higher limits.
            accept_outputs: Start no run, and let a task succeed that is held for a cut output or
                an incomplete restore.
            previous_checkpoint: Discard the newest snapshot and use the one before it.
            from_start: Start without the checkpoint, also if the task is waiting for it.
            accept_writers: Resume although these less trusted regions wrote the checkpoint.
        """
        request = pb.RetryTaskRequest(
            name=name,
            reason=reason,
            request_id=self._ids.uuid7(),
            etag=etag,
            limits=RETRY_LIMITS.to_pb(limits or RetryLimits()),
            accept_outputs=accept_outputs,
            previous_checkpoint=previous_checkpoint,
            from_start=from_start,
            accept_writers=accept_writers,
        )
        return task_from_pb(await self.connection.unary(TaskServiceStub, "RetryTask", request))

    async def fence_run(self, name: str, attestation: str = "", *, etag: str = "") -> Task:
        """Force-fence a task's newest run, so that the task can be rescheduled, and return the
        task.

        The run's region or node must be unreachable. If the run is alive, the task runs twice.
        After a user's call, the run stays billable and counts against budgets and the device quota
        until its end is known. An administrator attests that it is dead, which ends its billing.

        Args:
            name: Full name of the task.
            attestation: How the caller verified that the run has stopped. Optional for users.
            etag: If set, fail with ETAG_MISMATCH unless the task still has this etag.
        """
        request = pb.FenceRunRequest(
            name=name, attestation=attestation, request_id=self._ids.uuid7(), etag=etag
        )
        return task_from_pb(await self.connection.unary(TaskServiceStub, "FenceRun", request))

    async def plan_task(
        self,
        spec: TaskSpec,
        *,
        base: Path | None = None,
        regions_down: Sequence[str] = (),
        reclaims: Sequence[WhatIfReclaim] = (),
        policy: bytes = b"",
    ) -> Plan:
        """Evaluate a spec against every region without submitting it.

        Only routing metadata is sent, and the digests that find cached software and inputs.

        Args:
            spec: The task to evaluate.
            base: The directory that relative paths in the spec start from.
            regions_down: What-if: IDs of regions to treat as unavailable.
            reclaims: What-if: resources that owners reclaim.
            policy: What-if: canonical bytes of a residency policy to apply instead.

        Returns:
            The chosen region, if any, and the checks for each region.
        """
        packed = pack(await self._resolve(spec), base or Path())
        await ServerFeatures(self.connection).check(packed.spec)
        what_if = pb.WhatIf(
            regions_down=regions_down,
            reclaims=[WHAT_IF_RECLAIM.to_pb(reclaim) for reclaim in reclaims],
            policy=policy,
        )
        request = pb.PlanTaskRequest(
            parent=self._parent,
            spec=spec_to_pb(without_payload(packed.spec)),
            what_if=what_if,
            source_digests=source_digests(with_defaults(packed.spec)),
            payload_features=payload_features(packed.spec),
        )
        plan = plan_from_pb(await self.connection.unary(TaskServiceStub, "PlanTask", request))
        return changed(plan, warnings=(*plan.warnings, *entrypoint_warnings(spec)))

    async def explain_task(self, name: str, *, decision: int = 0) -> Plan:
        """Explain, for each region, why a task runs there, waits or cannot run there.

        Args:
            name: Full name of the task.
            decision: A run number, to replay the stored routing decision that started that run. 0
                evaluates the current state.
        """
        request = pb.ExplainTaskRequest(name=name, decision=decision)
        return plan_from_pb(await self.connection.unary(TaskServiceStub, "ExplainTask", request))

    async def list_task_events(self, name: str) -> AsyncIterator[TaskEvent]:
        """Yield the events of a task, oldest first."""
        request = pb.ListTaskEventsRequest(parent=name, page_size=PAGE)
        async for page in self._pages("ListTaskEvents", request):
            for event in page.events:
                yield event_from_pb(event)

    async def list_runs(self, name: str) -> AsyncIterator[Run]:
        """Yield the runs of a task, oldest first."""
        async for page in self._pages("ListRuns", pb.ListRunsRequest(parent=name, page_size=PAGE)):
            for run in page.runs:
                yield run_from_pb(run)

    def watch_tasks(
        self,
        names: Sequence[str] = (),
        *,
        resume_token: str = "",
        send_initial: bool = False,
    ) -> AsyncGenerator[WatchBatch, None]:
        """Stream task changes until the caller stops, reconnecting as needed.

        Args:
            names: Up to 1,000 full names. Empty watches all tasks of the project.
            resume_token: Token of an earlier batch. Empty starts now.
            send_initial: Start with the current states of the named tasks.

        Returns:
            Batches of changes. The first batch may be empty; no change after it is missed.
        """
        return watch(
            self.connection,
            self._parent,
            tasks=names,
            resume_token=resume_token,
            send_initial=send_initial,
        )

    async def wait(
        self, name: str, *, timeout_s: float | None = None, on_task: OnTask | None = None
    ) -> Task:
        """Wait until a task is final or held, and return it.

        Args:
            name: Full name of the task.
            timeout_s: Maximum wait in seconds. None waits indefinitely.
            on_task: Called with the task after each change.

        Raises:
            IntertieError: WAIT_TIMED_OUT after `timeout_s`. The task keeps running.
        """
        return (await self.wait_all([name], timeout_s=timeout_s, on_task=on_task))[name]

    async def wait_all(
        self,
        names: Iterable[str],
        *,
        timeout_s: float | None = None,
        on_task: OnTask | None = None,
    ) -> dict[str, Task]:
        """Wait for several tasks, as `wait` does, and return them by full name.

        Raises:
            IntertieError: WAIT_TIMED_OUT after `timeout_s`. The tasks keep running.
        """
        try:
            async with asyncio.timeout(timeout_s):
                return await wait_all(self.connection, self._parent, names, on_task)
        except TimeoutError:
            raise error(
                Reason.WAIT_TIMED_OUT,
                f"Timed out after {timeout_s} s waiting for the tasks to finish.",
                remedy=(
                    "The tasks are still active. Wait again, or check them with `intertie task "
                    "show`."
                ),
            ) from None

    # --- logs and outputs ------------------------------------------------------------------------

    async def task_log(
        self,
        name: str,
        *,
        run: int = 0,
        ranks: Sequence[int] | None = None,
        streams: Sequence[str] = STREAMS,
        since: str | timedelta | datetime | None = None,
        tail: int | None = None,
        timestamps: bool = False,
        follow: bool = False,
    ) -> AsyncGenerator[LogChunk, None]:
        """Stream the log of a whole task. Each chunk has its run, rank, stream and time.

        A line `[intertie: ...]` marks each gap. The logger `intertie.files` warns if an earlier
        run, or the newest output on a node, cannot be read.

        Args:
            name: Full name of the task.
            run: Run number. 0 selects all runs.
            ranks: The ranks of a gang. None selects all.
            streams: `stdout`, `stderr` or both.
            since: Only output from this time on, or of the last duration such as `"5m"`.
            tail: Only this many last lines of each rank. A progress bar shows only its last state.
            timestamps: Begin each line with its time in RFC 3339.
            follow: Keep reading until the task is final or held, or the selected run has ended.

        Raises:
            IntertieError: NOT_FOUND if there is no such run or rank; RESIDENCY_VIOLATION.
        """
        query = LogQuery(
            run=run,
            ranks=ranks,
            streams=streams,
            since_ms=since_time_ms(since, self.connection.clock.now().utc_ms),
            tail=tail,
            timestamps=timestamps,
            follow=follow,
        )
        task = await (
            get_task_with_retries(self.connection, name) if follow else self.get_task(name)
        )
        async with aclosing(TaskLogReader(self.connection, task, query).chunks()) as chunks:
            async for chunk in chunks:
                yield chunk

    async def logs(
        self,
        name: str,
        *,
        run: int = 0,
        stream: str = "stdout",
        offset: int | None = None,
        tail_bytes: int = 0,
        follow: bool = False,
        rank: int = 0,
        since: str | timedelta | datetime | None = None,
        tail: int | None = None,
        timestamps: bool = False,
    ) -> AsyncIterator[bytes]:
        """Stream the bytes of one rank's `stdout`, `stderr`, or both as `combined`.

        The arguments are those of `task_log`. With `offset` or `tail_bytes`, this reads a single
        run as `log_chunks` does.
        """
        if offset is None and not tail_bytes:
            chunks = self.task_log(
                name,
                run=run,
                ranks=[rank],
                streams=STREAMS if stream == COMBINED else [stream],
                since=since,
                tail=tail,
                timestamps=timestamps,
                follow=follow,
            )
        elif since is not None or tail is not None or timestamps:
            field = "tail_bytes" if tail_bytes else "offset"
            raise invalid(field, "cannot be combined with since, tail or timestamps")
        else:
            chunks = self.log_chunks(
                name,
                run=run,
                stream=stream,
                offset=offset or 0,
                tail_bytes=tail_bytes,
                follow=follow,
                rank=rank,
            )
        async with aclosing(chunks) as opened:
            async for chunk in opened:
                yield chunk.data

    async def log_chunks(
        self,
        name: str,
        *,
        run: int = 0,
        stream: str = "stdout",
        offset: int = 0,
        tail_bytes: int = 0,
        follow: bool = False,
        rank: int = 0,
    ) -> AsyncGenerator[LogChunk, None]:
        """Stream one log of one run by its byte offsets, resuming after a disconnect.

        Args:
            name: Full name of the task.
            run: Run number. 0 selects the newest run.
            stream: `stdout`, `stderr` or `combined`.
            offset: Absolute byte offset to start at.
            tail_bytes: If positive, start this many bytes before the end instead.
            follow: Keep reading until the run has ended.
            rank: Rank within a gang.
        """
        task = await self.get_task(name)
        if follow and not run and task.run is None:
            task = await wait_for_run(self.connection, task)
        run = run or (task.run.n if task.run is not None else 0)
        request = pb.ReadTaskLogsRequest(
            run=run, rank=rank, stream=stream, offset=offset, tail_bytes=tail_bytes, follow=follow
        )
        chunks = decode_log(
            read_log(self.connection, task, request, warn),
            LogChunk(run, stream, 0, b"", rank=rank),
            None if tail_bytes else offset,
            follow=follow,
            by_time=False,
        )
        async with aclosing(chunks) as opened:
            async for chunk in opened:
                yield chunk

    def follow_logs(
        self, name: str, streams: Sequence[str] = STREAMS, *, ranks: Sequence[int] = (0,)
    ) -> AsyncGenerator[LogChunk, None]:
        """Stream the logs of all runs as they are written, until the task is final or held.

        `ranks` selects the ranks of a gang. Each chunk names its run, stream and rank.
        """
        return self.task_log(name, ranks=ranks, streams=streams, follow=True)

    async def list_outputs(self, name: str, *, run: int = 0) -> AsyncIterator[TaskOutput]:
        """Yield the outputs of a task: those of all ranks of its last run, sorted by path.

        The outputs of an array are those of its members, each below a directory named `INDEX`.
        `run` selects what an earlier run left.
        """
        task = await self.get_task(name)
        if run and all(each.n != run for each in task.runs):
            remedy = "See `intertie task runs`. For an array, name one member."
            raise error(Reason.NOT_FOUND, f"{task.name} has no run {run}.", remedy=remedy)
        if task.members is None:
            for output in await list_outputs(self.connection, task, run=run):
                yield output
            return
        members = [member async for member in self.list_members(task, created_only=True)]
        for output in await list_array_outputs(self.connection, task, members):
            yield output

    async def download_outputs(
        self,
        name: str,
        directory: Path,
        outputs: Sequence[TaskOutput] | None = None,
        *,
        force: bool = False,
        on_progress: OnProgress | None = None,
    ) -> list[Path]:
        """Download a task's output tree and return the local path of each entry.

        Args:
            name: Full name of the task.
            directory: Target directory. Created if missing.
            outputs: Entries from `list_outputs`. Defaults to all of them.
            force: Overwrite existing files (docs/tasks/files.md).
            on_progress: Called with the bytes received so far.

        Raises:
            IntertieError: ALREADY_EXISTS for a conflict, before anything is written;
                DIGEST_MISMATCH if the content differs from the region's listing.
        """
        task = await self.get_task(name)
        if task.members is not None:
            return await self._download_members(task, directory, outputs, force, on_progress)
        if outputs is None:
            outputs = await list_outputs(self.connection, task)
        return await download_outputs(
            self.connection, task, outputs, directory, on_progress, force=force
        )

    async def _download_members(
        self,
        array: Task,
        directory: Path,
        outputs: Sequence[TaskOutput] | None,
        force: bool,
        on_progress: OnProgress | None,
    ) -> list[Path]:
        indexes = set(map(index_of_output, outputs or ()))
        members: dict[int, Task] = {}
        if outputs is None or len(indexes) > _MAX_SINGLE_MEMBERS:
            members = {m.index: m async for m in self.list_members(array, created_only=True)}
        for index in indexes - members.keys():
            members[index] = await self.get_task(member_id(str(array.name), index))
        if outputs is None:
            outputs = await list_array_outputs(self.connection, array, list(members.values()))
        return await download_array_outputs(
            self.connection, array, members, outputs, directory, on_progress, force=force
        )

    async def download_output(
        self,
        name: str,
        output: TaskOutput,
        directory: Path,
        on_progress: OnProgress | None = None,
        *,
        force: bool = False,
    ) -> Path:
        """Download one entry from `list_outputs`, as `download_outputs` does."""
        (path,) = await self.download_outputs(
            name, directory, [output], force=force, on_progress=on_progress
        )
        return path

    async def get_checkpoint(
        self,
        name: str,
        *,
        rank: int = 0,
        previous: bool = False,
        run: int = 0,
        last_disk: bool = False,
    ) -> Checkpoint:
        """List the files of a task's checkpoint, or of its last disk if it has none.

        Args:
            name: Full name of the task.
            rank: The rank whose version is used when several ranks wrote the same path.
            previous: List the snapshot before the newest one.
            run: List what this run wrote last, for example before the task restarted.
            last_disk: List the last disk that is no checkpoint, of `run` or of any run.

        Raises:
            IntertieError: NOT_FOUND if there is no such snapshot; RESIDENCY_VIOLATION if the
                checkpoint may not be sent to this client; WRONG_STATE if the task has succeeded,
                but its last snapshot was not stored.
        """
        task = await self.get_task(name)
        last_disk = last_disk or has_only_last_disk(task, run)
        if not (run or last_disk or previous):
            check_final_checkpoint(task)
        if not run and not last_disk and (notice := older_copy_notice(task)):
            _log.warning("%s", notice)
        task = as_of_run(task, run, last_disk=last_disk)
        found = await read_checkpoint(self.connection, task, rank=rank, previous=previous)
        if last_disk and task.checkpoint is not None:
            run = task.checkpoint.token.epoch.n
        return changed(found, run=run, is_last_disk=last_disk)

    async def save_checkpoint(
        self,
        name: str,
        *,
        timeout_s: float = SAVE_TIMEOUT_S,
        on_status: Callable[[str], None] = lambda _: None,
    ) -> Task:
        """Take a snapshot of a running task or workspace, and return the task once it is stored.

        Args:
            name: Full name of the task.
            timeout_s: How long to wait. A snapshot that has been requested is still taken.
            on_status: Receives a line whenever the run's conditions change, or a limit delays it.

        Raises:
            IntertieError: WRONG_STATE if the task is not running or its files cannot be saved;
                NOT_FOUND if it has nothing to save; WAIT_TIMED_OUT after `timeout_s`.
        """
        task = await self.get_task(name)
        save = CheckpointSave(self.connection, task, lambda: self.get_task(name), on_status)
        return await save.wait(timeout_s)

    async def download_checkpoint(
        self,
        checkpoint: Checkpoint,
        directory: Path,
        *,
        force: bool = False,
        on_progress: OnProgress | None = None,
    ) -> list[str]:
        """Download a checkpoint and return warnings for the user.

        Args:
            checkpoint: The result of `get_checkpoint`.
            directory: Target directory. Created if missing.
            force: Overwrite existing files (docs/tasks/files.md).
            on_progress: Called with the bytes received so far.
        """
        task = as_of_run(
            await self.get_task(checkpoint.task),
            checkpoint.run,
            last_disk=checkpoint.is_last_disk,
        )
        contents, _ = await open_trees(self.connection, task, checkpoint.manifests)
        return await download_entries(
            directory,
            contents,
            checkpoint.files,
            on_progress,
            force=force,
            max_bytes=max_run_bytes(task),
        )

    # --- secrets ---------------------------------------------------------------------------------

    async def set_secret(
        self, name: str, value: str, *, within: Sequence[str] = (), shared: bool = False
    ) -> Secret:
        """Create or replace a secret. Runs that start later get the new value.

        Args:
            name: Name of the environment variable, as in `run.secrets`.
            value: Up to 32 KiB of text. No method returns it.
            within: Zones or jurisdiction paths. Regions there store the value, and tasks that use
                it run only there.
            shared: Let all members use it. A member's own secret of that name takes precedence.

        Raises:
            IntertieError: INVALID_FIELD; RESIDENCY_VIOLATION if nothing in the area can store it.
        """
        return await set_secret(self.connection, self._parent, name, value, within, shared)

    async def list_secrets(self) -> list[Secret]:
        """Return your secrets and the shared ones by name, without their values."""
        request = secret_service_pb2.ListSecretsRequest(parent=self._parent)
        response = await self.connection.unary(SecretServiceStub, "ListSecrets", request)
        return [SECRET_INFO.from_pb(secret) for secret in response.secrets]

    async def delete_secret(self, name: str, *, shared: bool = False) -> Secret:
        """Delete your secret, or a `shared` one. Raises NOT_FOUND or PERMISSION_DENIED."""
        request = secret_service_pb2.DeleteSecretRequest(
            parent=self._parent, secret=name, shared=shared
        )
        response = await self.connection.unary(SecretServiceStub, "DeleteSecret", request)
        return SECRET_INFO.from_pb(response)

    async def attach_secrets(
        self, spec: TaskSpec, values: Mapping[str, str], *, request_id: str = ""
    ) -> TaskSpec:
        """Store secrets for one submission, and return the spec to submit within a day.

        The values belong to the tasks that are created from the returned spec, including their
        retries and array members, and are deleted with the last of them.

        Args:
            spec: The task. If it is restricted, eligible regions store the values.
            values: Values by name. The names are added to `run.secrets`.
            request_id: The ID of the submission, if it may be repeated.
        """
        if not values:
            return spec
        request_id = request_id or self._ids.uuid7()
        spec = await self._residency.apply(self._parent, spec)
        return await attach_secrets(self.connection, self._parent, spec, values, request_id)

    # --- debugging -------------------------------------------------------------------------------

    async def task_stats(self, name: str) -> list[RankStats]:
        """Measure the CPU, memory and GPU usage of each rank. This takes about a second.

        Raises:
            IntertieError: WRONG_STATE if the task is not running.
        """
        return await read_stats(self.connection, await self.get_task(name))

    async def task_stats_history(self, name: str) -> list[list[RankStats]]:
        """Return `task_stats` for every 15 seconds of the run's last two hours, oldest first."""
        return await read_history(self.connection, await self.get_task(name))

    async def exec(
        self,
        name: str,
        command: Sequence[str],
        *,
        rank: int = 0,
        stdin: bytes | AsyncIterable[bytes | Terminal] = b"",
        terminal: Terminal | None = None,
    ) -> AsyncGenerator[ExecOutput, None]:
        """Run a command inside a running task. Yield its output, and last its exit code.

        Closing the iterator early kills the command.

        Args:
            name: Full name of the task.
            command: Program and arguments.
            rank: Rank within a gang.
            stdin: The command's input. A `Terminal` item changes the size of the window.
            terminal: Run the command in a pseudo-terminal of this size.

        Raises:
            IntertieError: WRONG_STATE if the task is not running; PERMISSION_DENIED if the lending
                policy forbids it; RESIDENCY_VIOLATION if this client may not read the task's logs.
        """
        task = await self.get_task(name)
        outputs = execute(self.connection, task, command, rank=rank, stdin=stdin, terminal=terminal)
        async with aclosing(outputs):
            async for output in outputs:
                yield output

    async def connect_port(self, name: str, port: int, *, rank: int = 0) -> TunnelStream:
        """Connect to a TCP port on the loopback interface of a running task.

        Raises:
            IntertieError: As `exec`. For a closed port, WRONG_STATE with `metadata["port"]`.
        """
        return await self._dialer(name, rank).open(port_target(port))

    async def forward_port(
        self,
        name: str,
        port: int,
        *,
        local_port: int = 0,
        address: str = "127.0.0.1",
        rank: int = 0,
        on_error: OnConnectionError | None = None,
    ) -> PortForward:
        """Forward a local port to a running task, and to its later runs, in the background.

        Args:
            name: Full name of the task.
            port: A TCP port on the task's loopback interface.
            local_port: The port to listen on, or 0 for any free one.
            address: The address to listen on. Whoever reaches it reaches the task's port.
            rank: Rank within a gang.
            on_error: Receives the error of each failed connection. By default it is logged.

        Raises:
            IntertieError: WRONG_STATE if the task is not running; PORT_IN_USE.
        """
        target = port_target(port)
        dialer = self._dialer(name, rank)
        active_run(await dialer.refresh())
        return PortForward(dialer, target, listen_on(address, local_port), on_error)

    async def connect_ssh(
        self, name: str, host_key: Ed25519PrivateKey, *, rank: int = 0
    ) -> TunnelStream:
        """Start an SSH server with this host key inside a running task, and connect to it.

        The user `intertie` logs in without credentials. The node and the relays see the key, so use
        it for one task only. Raises the errors of `exec`.
        """
        return await open_ssh(self._dialer(name, rank), host_key)

    async def copy_to_task(
        self,
        name: str,
        source: str | Path,
        target: str = ".",
        *,
        rank: int = 0,
        on_progress: OnProgress | None = None,
    ) -> CopyResult:
        """Copy a local file or directory into a running task. It appears when it is complete.

        `target` is the new path, or an existing directory to copy into. It is relative to the
        task's working directory. Check `skipped` of the result.

        Raises:
            IntertieError: As `exec`; INVALID_FIELD if `source` cannot be read; WRONG_STATE if the
                task cannot store the copy.
        """
        return await copy_in(self._dialer(name, rank), str(source), target, on_progress)

    async def copy_from_task(
        self,
        name: str,
        source: str,
        target: str | Path = ".",
        *,
        rank: int = 0,
        force: bool = False,
        on_progress: OnProgress | None = None,
    ) -> CopyResult:
        """Copy a file or directory out of a running task. Only complete files appear.

        Special files and links that leave the copy are only listed in `skipped` of the result.
        In a directory that is not empty, so are `.git` and, without `force`, other hidden paths.

        Raises:
            IntertieError: As `exec`; WRONG_STATE if the task cannot read `source`; INVALID_FIELD if
                `target` cannot be written.
        """
        return await copy_out(self._dialer(name, rank), source, str(target), on_progress, force)

    def _dialer(self, name: str, rank: int) -> TaskDialer:
        return TaskDialer(self.connection, lambda: self.get_task(name), rank)

    # --- regions ---------------------------------------------------------------------------------

    async def get_region(self, id_: str) -> Region:
        """Return a region by its ID (`eu`) or full name (`regions/eu`)."""
        request = region_service_pb2.GetRegionRequest(name=full_name("regions", id_))
        stub = region_service_pb2_grpc.RegionServiceStub
        return REGION.from_pb(await self.connection.unary(stub, "GetRegion", request))

    async def list_regions(self) -> AsyncIterator[Region]:
        """Yield all regions, ordered by ID."""
        request = region_service_pb2.ListRegionsRequest(page_size=PAGE)
        stub = region_service_pb2_grpc.RegionServiceStub
        async for page in self.connection.pages(stub, "ListRegions", request):
            for region in page.regions:
                yield REGION.from_pb(region)

    async def status(self) -> ServiceStatus:
        """Return the health of the responding replica and of its regions."""
        return await get_status(self.connection)

    async def get_home_overview(self) -> PoolOverview | None:
        """Return who holds the devices of the project's home, or None if it has no home.

        Raises:
            IntertieError: WRONG_STATE if the home does not answer.
        """
        overview = await get_pool_overview(self.connection)
        return overview if overview.region else None

    async def get_storage(self, name: str = "") -> StorageReport:
        """Return what is stored for the project, or for the task with a full name."""
        return await get_storage(self.connection, name or self._parent)

    async def measure_rtts(self) -> dict[str, Stats]:
        """Measure round-trip times from this machine to each region whose beacon responds."""
        regions = [region async for region in self.list_regions()]
        advertised = {region.id: region.beacon for region in regions if region.beacon}
        return await measure(
            {id_: self._beacons.get(id_, address) for id_, address in advertised.items()}
        )

    async def list_rtts(self) -> AsyncIterator[Rtt]:
        """Yield the round-trip times of all ordered pairs of regions, even unmeasured ones."""
        request = region_service_pb2.ListRttsRequest(page_size=PAGE)
        stub = region_service_pb2_grpc.RegionServiceStub
        async for page in self.connection.pages(stub, "ListRtts", request):
            for rtt in page.rtts:
                yield RTT.from_pb(rtt)

    def _pages(self, method: str, request: object) -> AsyncIterator[Any]:
        return self.connection.pages(TaskServiceStub, method, request)
