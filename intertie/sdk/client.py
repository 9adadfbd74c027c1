"""The client of a federation: one method per thing that a person may want done.

    async with Client.from_context() as client:
        task = await client.create_task(load_spec(path), base=path.parent)
        done = await client.wait(str(task.name))

Values are those of `intertie.model` and `intertie.sdk.resources`; errors are `IntertieError` with a
reason of the catalogue. Every call has a deadline, and only UNAVAILABLE is retried, with the same
request_id. For one event loop; `intertie.SyncClient` is the same without one.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Mapping, Sequence
from contextlib import aclosing
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from intertie.api.federation.v1 import region_service_pb2, region_service_pb2_grpc
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.errors import IntertieError, Reason, error
from intertie.latency import Stats
from intertie.model.condition import ServiceStatus
from intertie.model.lending import WhatIfReclaim
from intertie.model.names import TaskName, full_name
from intertie.model.retry import RetryLimits
from intertie.model.spec import TaskSpec
from intertie.model.task import Plan, Run, Task, TaskEvent
from intertie.ports import IdSource
from intertie.residency import constraints_of
from intertie.residency.payload import without_payload
from intertie.sdk.calls.batches import Batches
from intertie.sdk.calls.checkpoints import Checkpoint, read_blob, read_checkpoint
from intertie.sdk.calls.client import ServiceClient
from intertie.sdk.calls.following import follow
from intertie.sdk.calls.log_gaps import mark_gaps
from intertie.sdk.calls.nearness import measure, measured, needs_measuring
from intertie.sdk.calls.outputs import download_outputs, list_outputs
from intertie.sdk.calls.packing import Packed, pack
from intertie.sdk.calls.reading import STREAMS, read_log
from intertie.sdk.calls.status import ask_status
from intertie.sdk.calls.uploading import OnProgress, Uploader
from intertie.sdk.calls.watching import OnTask, wait_all, watch
from intertie.sdk.connection import Endpoint, OnRetry, Patience
from intertie.sdk.contexts import Context, load_contexts
from intertie.sdk.resources import (
    REGION,
    RTT,
    Created,
    LogChunk,
    Region,
    Rtt,
    TaskOutput,
)
from intertie.sdk.resources import WatchBatch as WatchBatch
from intertie.tree.download import download_tree
from intertie.wire.canonical import encode_spec
from intertie.wire.tasks import (
    RETRY_LIMITS,
    WHAT_IF_RECLAIM,
    event_from_pb,
    plan_from_pb,
    run_from_pb,
    spec_from_pb,
    spec_to_pb,
    task_from_pb,
)

if TYPE_CHECKING:
    from intertie.sdk.metering.client import MeteringClient

PAGE = 200


class Client(ServiceClient):
    """See the module's text.

    Args:
        endpoint: where the federation is and who we are.
        project: the project; that of the identity if empty.
        ids: makes request_ids, in the order of time so that the server's index grows at its end.
        patience: deadlines and how long to retry.
        on_retry: told why a call is tried again.
        beacons: host:port of beacons that are reached otherwise than they say, by region.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        *,
        project: str = "",
        ids: IdSource | None = None,
        patience: Patience = Patience(),
        on_retry: OnRetry | None = None,
        beacons: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(endpoint, ids=ids, patience=patience, on_retry=on_retry)
        self._project = project
        self._beacons = dict(beacons or {})

    @classmethod
    def from_context(
        cls,
        name: str = "",
        *,
        config: Path | None = None,
        project: str = "",
        patience: Patience = Patience(),
        on_retry: OnRetry | None = None,
    ) -> Self:
        """A client of a context of the configuration file, the current one if none is named."""
        context: Context = load_contexts(config).get(name)
        return cls(
            context.federation(),
            project=project or context.project,
            patience=patience,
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
        """The project that names and lists are of.

        Raises:
            IntertieError: CONFIG_INVALID if neither the identity nor the caller names one.
        """
        own = self._project or self.connection.identity.current.identity.project
        if not own:
            raise error(
                Reason.CONFIG_INVALID,
                f"{self.connection.identity.current.identity} belongs to no project.",
                remedy="Name one: --project, or project in the context.",
            )
        return own

    @property
    def _parent(self) -> str:
        return f"projects/{self.project}"

    # --- submit ----------------------------------------------------------------------------------

    async def upload(self, packed: Packed, on_progress: OnProgress | None = None) -> int:
        """Upload what the federation lacks of a packed spec's files; the bytes that were sent.

        Raises:
            IntertieError: RESIDENCY_VIOLATION, before anything is sent, if a federation replica
                may not have the task's payload.
        """
        await self._check_residency(packed.spec)
        return await Uploader(self.connection, on_progress).upload(packed.blobs)

    async def _check_residency(self, spec: TaskSpec) -> None:
        """Ask, with routing metadata only, whether a packed spec's payload may be sent."""
        if constraints_of(spec).is_restricted:
            metadata = spec_to_pb(without_payload(spec))
            request = pb.CheckResidencyRequest(parent=self._parent, spec=metadata)
            await self.connection.unary(TaskServiceStub, "CheckResidency", request)

    async def located(self, spec: TaskSpec) -> TaskSpec:
        """A spec that is bound to `here` with what this client measures; others as they are."""
        if not needs_measuring(spec):
            return spec
        return measured(spec, await self.measure_rtts())

    async def create_task(
        self,
        spec: TaskSpec,
        *,
        base: Path | None = None,
        request_id: str = "",
        fail_if_unmatched: bool = False,
        on_progress: OnProgress | None = None,
    ) -> Task:
        """Submit a task; the first one of an array. It is durable when this returns.

        Args:
            spec: what to run.
            base: the directory that `run.workdir` and `run.files` are relative to; here if absent.
            request_id: a UUID; the same id and spec give the same task. Made if absent. Of a
                spec that is bound to `here` repeat what `located` gave, for no two measurements
                are the same.
            fail_if_unmatched: fail if no region could ever run it, instead of waiting.
            on_progress: told how far the upload is.
        """
        packed = pack(await self.located(spec), base or Path())
        await self.upload(packed, on_progress)
        request = pb.CreateTaskRequest(
            parent=self._parent,
            canonical_spec=encode_spec(packed.spec),
            request_id=request_id or self._ids.uuid7(),
            fail_if_unmatched=fail_if_unmatched,
        )
        return task_from_pb(await self.connection.unary(TaskServiceStub, "CreateTask", request))

    async def validate_task(
        self, spec: TaskSpec, *, base: Path | None = None, fail_if_unmatched: bool = False
    ) -> TaskSpec:
        """Have everything checked and create nothing; the spec as it would be accepted."""
        packed = pack(await self.located(spec), base or Path())
        await self._check_residency(packed.spec)
        request = pb.CreateTaskRequest(
            parent=self._parent,
            canonical_spec=encode_spec(packed.spec),
            request_id=self._ids.uuid7(),
            validate_only=True,
            fail_if_unmatched=fail_if_unmatched,
            pending_uploads=[ref.sha256 for ref in packed.blobs],
        )
        answer = await self.connection.unary(TaskServiceStub, "CreateTask", request)
        return spec_from_pb(answer.spec)

    async def create_tasks(
        self, specs: Iterable[TaskSpec], *, request_ids: Sequence[str] = ()
    ) -> list[Created]:
        """Submit many tasks in batches, several in flight; one result for each, in order.

        The specs must be packed and their files uploaded (`pack`, `upload`). A spec whose payload
        the federation may not have is not sent; its result is RESIDENCY_VIOLATION.
        """
        listed = list(specs)
        ids = list(request_ids) or [self._ids.uuid7() for _ in listed]
        refused = await self._residency_errors(listed)
        encoded = [encode_spec(spec) for i, spec in enumerate(listed) if i not in refused]
        ids = [id_ for i, id_ in enumerate(ids) if i not in refused]
        sent = iter(await Batches(self.connection, self._parent).create(encoded, ids))
        return [
            Created(error=refused[i]) if i in refused else next(sent) for i in range(len(listed))
        ]

    async def _residency_errors(self, specs: Sequence[TaskSpec]) -> dict[int, IntertieError]:
        """Return, by index, why specs must not be sent. What has passed is not checked again."""
        passed: set[object] = set()
        errors: dict[int, IntertieError] = {}
        for i, spec in enumerate(specs):
            want = constraints_of(spec)
            if want in passed:
                continue
            try:
                await self._check_residency(spec)
            except IntertieError as problem:
                if problem.entry.code not in ("INVALID_ARGUMENT", "FAILED_PRECONDITION"):
                    raise
                errors[i] = problem
            else:
                passed.add(want)
        return errors

    # --- tasks -----------------------------------------------------------------------------------

    async def get_task(self, name: str) -> Task:
        """A task by its full name."""
        request = pb.GetTaskRequest(name=name)
        return task_from_pb(await self.connection.unary(TaskServiceStub, "GetTask", request))

    async def list_tasks(
        self,
        filter: str = "",  # noqa: A002 - AIP-160's word
        *,
        limit: int | None = None,
    ) -> AsyncIterator[Task]:
        """Tasks that match an AIP-160 filter, up to `limit`: newest first, arrays by index."""
        size = min(limit or PAGE, PAGE)
        request = pb.ListTasksRequest(parent=self._parent, page_size=size, filter=filter)
        async for page in self._pages("ListTasks", request):
            for task in page.tasks[:limit]:
                yield task_from_pb(task)
            if limit is not None and (limit := limit - len(page.tasks)) <= 0:
                return

    async def count_tasks(self, filter: str = "") -> int:  # noqa: A002 - AIP-160's word
        """The number of tasks of the project that match an AIP-160 filter."""
        request = pb.ListTasksRequest(parent=self._parent, filter=filter, count_only=True)
        return sum([page.count async for page in self._pages("ListTasks", request)])

    async def cancel_task(self, name: str, reason: str = "", *, etag: str = "") -> Task:
        """Ask that a task end; it is CANCELLING until its region confirms."""
        request = pb.CancelTaskRequest(
            name=name, reason=reason, request_id=self._ids.uuid7(), etag=etag
        )
        return task_from_pb(await self.connection.unary(TaskServiceStub, "CancelTask", request))

    async def retry_task(
        self,
        name: str,
        reason: str = "",
        *,
        etag: str = "",
        limits: RetryLimits | None = None,
        previous_checkpoint: bool = False,
    ) -> Task:
        """Restart a FAILED or HELD task from its checkpoint, with all its attempts.

        Args:
            name: full name of the task; it stays the same.
            reason: recorded in the task's events.
            etag: if set, the task must still have this etag.
            limits: limits to raise.
            previous_checkpoint: discard the newest snapshot and use the one before it.
        """
        request = pb.RetryTaskRequest(
            name=name,
            reason=reason,
            request_id=self._ids.uuid7(),
            etag=etag,
            limits=RETRY_LIMITS.to_pb(limits or RetryLimits()),
            previous_checkpoint=previous_checkpoint,
        )
        return task_from_pb(await self.connection.unary(TaskServiceStub, "RetryTask", request))

    async def fence_run(self, name: str, attestation: str, *, etag: str = "") -> Task:
        """Vouch that no process of a task's newest run lives, so that it may be placed again.

        For administrators. Refused while anything says that the run may live.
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
        """What would happen to a spec, region by region. Only routing metadata is sent.

        Args:
            spec: what would be asked for.
            base: the directory that relative paths of the spec start from.
            regions_down: suppose that these regions are gone.
            reclaims: suppose that owners take so much back.
            policy: suppose that this policy file is in force.
        """
        packed = pack(await self.located(spec), base or Path())
        what_if = pb.WhatIf(
            regions_down=regions_down,
            reclaims=[WHAT_IF_RECLAIM.to_pb(reclaim) for reclaim in reclaims],
            policy=policy,
        )
        request = pb.PlanTaskRequest(
            parent=self._parent, spec=spec_to_pb(without_payload(packed.spec)), what_if=what_if
        )
        return plan_from_pb(await self.connection.unary(TaskServiceStub, "PlanTask", request))

    async def explain_task(self, name: str, *, decision: int = 0) -> Plan:
        """Why a task runs, waits or cannot run, region by region.

        With the number of a run: the decision that began it, as it was kept and made again.
        """
        request = pb.ExplainTaskRequest(name=name, decision=decision)
        return plan_from_pb(await self.connection.unary(TaskServiceStub, "ExplainTask", request))

    async def list_task_events(self, name: str) -> AsyncIterator[TaskEvent]:
        """The changes of a task, oldest first."""
        request = pb.ListTaskEventsRequest(parent=name, page_size=PAGE)
        async for page in self._pages("ListTaskEvents", request):
            for event in page.events:
                yield event_from_pb(event)

    async def list_runs(self, name: str) -> AsyncIterator[Run]:
        """The runs of a task, oldest first."""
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
        """Changes of tasks for ever, over broken connections too; see `calls.watching.watch`."""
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
        """Wait until a task is final, or held for a person to decide.

        Raises:
            IntertieError: DEADLINE_EXCEEDED after `timeout_s`; the task goes on.
        """
        return (await self.wait_all([name], timeout_s=timeout_s, on_task=on_task))[name]

    async def wait_all(
        self,
        names: Iterable[str],
        *,
        timeout_s: float | None = None,
        on_task: OnTask | None = None,
    ) -> dict[str, Task]:
        """Wait for several tasks as `wait` does."""
        try:
            async with asyncio.timeout(timeout_s):
                return await wait_all(self.connection, self._parent, names, on_task)
        except TimeoutError:
            raise error(
                Reason.DEADLINE_EXCEEDED,
                f"Not all tasks had ended after {timeout_s} s.",
                remedy="They go on; wait again, or look at them (intertie task show).",
            ) from None

    # --- logs and outputs ------------------------------------------------------------------------

    async def logs(
        self,
        name: str,
        *,
        run: int = 0,
        stream: str = "stdout",
        offset: int = 0,
        tail_bytes: int = 0,
        follow: bool = False,
        rank: int = 0,
    ) -> AsyncIterator[bytes]:
        """The bytes of one log of one run (0 = the newest); goes on by offset after a break.

        `rank`: of which node of a gang. A line `[intertie: N bytes omitted; ...]` marks each gap.
        """
        chunks = self.log_chunks(
            name,
            run=run,
            stream=stream,
            offset=offset,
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
        """As `logs`, with the run and offset of each chunk."""
        if run == 0:
            newest = (await self.get_task(name)).run
            run = newest.n if newest is not None else 0
        chunks = read_log(
            self.connection,
            name,
            run=run,
            stream=stream,
            offset=offset,
            tail_bytes=tail_bytes,
            follow=follow,
            rank=rank,
        )
        async with aclosing(
            mark_gaps(chunks, None if tail_bytes else offset, follow=follow)
        ) as opened:
            async for chunk in opened:
                yield chunk

    def follow_logs(
        self, name: str, streams: Sequence[str] = STREAMS
    ) -> AsyncGenerator[LogChunk, None]:
        """The logs of all runs of a task as they are written, until it is settled."""
        return follow(self.connection, TaskName.parse(name), streams)

    async def list_outputs(self, name: str) -> AsyncIterator[TaskOutput]:
        """Yield the declared outputs of a task, of all its runs and ranks, sorted by path."""
        for output in await list_outputs(self.connection, await self.get_task(name)):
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
            name: full name of the task.
            directory: the target; created if missing.
            outputs: some entries from `list_outputs`; all by default.
            force: overwrite existing files (docs/files.md).
            on_progress: called with the bytes received so far.

        Raises:
            IntertieError: ALREADY_EXISTS for a conflict, before anything is written;
                DIGEST_MISMATCH if the region sends other content than it listed.
        """
        task = await self.get_task(name)
        if outputs is None:
            outputs = await list_outputs(self.connection, task)
        return await download_outputs(
            self.connection, task, outputs, directory, on_progress, force=force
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
        self, name: str, *, rank: int = 0, previous: bool = False
    ) -> Checkpoint:
        """List the newest or `previous` snapshot. Where ranks share a path, `rank` wins.

        Raises:
            IntertieError: NOT_FOUND if there is no such snapshot; RESIDENCY_VIOLATION.
        """
        task = await self.get_task(name)
        return await read_checkpoint(self.connection, task, rank=rank, previous=previous)

    async def download_checkpoint(
        self, checkpoint: Checkpoint, directory: Path, *, force: bool = False
    ) -> list[str]:
        """Write a checkpoint into a directory and return warnings; see `download_tree`."""
        return await download_tree(
            directory,
            checkpoint.files,
            lambda file: read_blob(self.connection, checkpoint.task, file.sha256),
            force=force,
        )

    # --- regions ---------------------------------------------------------------------------------

    async def get_region(self, id_: str) -> Region:
        """A region by its id or name."""
        request = region_service_pb2.GetRegionRequest(name=full_name("regions", id_))
        stub = region_service_pb2_grpc.RegionServiceStub
        return REGION.from_pb(await self.connection.unary(stub, "GetRegion", request))

    async def list_regions(self) -> AsyncIterator[Region]:
        """All regions, by id."""
        request = region_service_pb2.ListRegionsRequest(page_size=PAGE)
        stub = region_service_pb2_grpc.RegionServiceStub
        async for page in self.connection.pages(stub, "ListRegions", request):
            for region in page.regions:
                yield REGION.from_pb(region)

    async def status(self) -> ServiceStatus:
        """How the replica that answers is, and its regions as it sees them."""
        return await ask_status(self.connection)

    async def measure_rtts(self) -> dict[str, Stats]:
        """Round trips from here to the regions whose beacons answer, by region."""
        regions = [region async for region in self.list_regions()]
        named = {region.id: region.beacon for region in regions if region.beacon}
        return await measure({id_: self._beacons.get(id_, at) for id_, at in named.items()})

    async def list_rtts(self) -> AsyncIterator[Rtt]:
        """Round trips of all ordered pairs of regions, those that nobody measured too."""
        request = region_service_pb2.ListRttsRequest(page_size=PAGE)
        stub = region_service_pb2_grpc.RegionServiceStub
        async for page in self.connection.pages(stub, "ListRtts", request):
            for rtt in page.rtts:
                yield RTT.from_pb(rtt)

    def _pages(self, method: str, request: object) -> AsyncIterator[Any]:
        return self.connection.pages(TaskServiceStub, method, request)
