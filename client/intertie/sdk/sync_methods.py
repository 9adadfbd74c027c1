"""Generated from `Client` by tools/sync_methods.py. Do not edit; run `make docs`."""

# ruff: noqa: A002 - the arguments have the same names as in Client

from collections.abc import (
    AsyncIterable,
    Callable,
    Generator,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from datetime import datetime, timedelta
from pathlib import Path

from intertie.errors import IntertieError
from intertie.formats.sweep import SweepMember
from intertie.identity.spiffe import Role
from intertie.model.condition import ServiceStatus
from intertie.model.debug import RankStats
from intertie.model.lending import WhatIfReclaim
from intertie.model.outputs import TaskOutput
from intertie.model.pool_overview import PoolOverview
from intertie.model.retry import RetryLimits
from intertie.model.run_record import RecordedRun
from intertie.model.secrets import Secret
from intertie.model.services import Service
from intertie.model.spec import DataItem, Replicas, TaskSpec
from intertie.model.storage import StorageReport
from intertie.model.task import Plan, Run, Task, TaskEvent, WorkspaceChanges
from intertie.model.task_logs import STREAMS
from intertie.model.workspaces import Workspace
from intertie.rules.latency.stats import Stats
from intertie.sdk.calls.checkpoints import Checkpoint
from intertie.sdk.calls.debug import (
    ExecOutput,
    Terminal,
)
from intertie.sdk.calls.packing import Packed
from intertie.sdk.calls.records import RecordedTask
from intertie.sdk.calls.save import SAVE_TIMEOUT_S
from intertie.sdk.calls.services import DEFAULT_KEY
from intertie.sdk.calls.upload import OnProgress
from intertie.sdk.calls.watch import OnTask
from intertie.sdk.calls.workspaces import (
    JupyterServer,
)
from intertie.sdk.client import Client
from intertie.sdk.loop_thread import LoopThread
from intertie.sdk.resources import Created, LogChunk, Region, Rtt, WatchBatch
from intertie.sdk.tunnel.archive import CopyResult
from intertie.sdk.tunnel.forward import OnConnectionError, PortForward


class SyncMethods:
    """The methods that `SyncClient` forwards to a `Client` on a background loop."""

    _client: Client
    _loop: LoopThread

    @property
    def project(self) -> str:
        """The project that this client works in."""
        return self._client.project

    def upload(self, packed: Packed, on_progress: OnProgress | None = None) -> int:
        """Upload the files of a packed spec to the federation or, if restricted, to regions."""
        return self._loop.run(self._client.upload(packed, on_progress))

    def measure_latency(self, spec: TaskSpec) -> TaskSpec:
        """Add measured round-trip times to a spec with `latency.origin: here`."""
        return self._loop.run(self._client.measure_latency(spec))

    def link_pipeline(self, specs: Sequence[TaskSpec]) -> list[TaskSpec]:
        """Check the dependencies of a pipeline or a single task. Nothing is submitted."""
        return self._loop.run(self._client.link_pipeline(specs))

    def create_pipeline(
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
        """Validate all tasks of a pipeline, then submit them and return them, upstream first."""
        return self._loop.run(
            self._client.create_pipeline(
                specs,
                base=base,
                request_id=request_id,
                fail_if_unmatched=fail_if_unmatched,
                on_progress=on_progress,
                on_task=on_task,
                from_step=from_step,
            )
        )

    def create_task(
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
        """Upload a task's files and submit it. The task is durable when this returns."""
        return self._loop.run(
            self._client.create_task(
                spec,
                base=base,
                request_id=request_id,
                fail_if_unmatched=fail_if_unmatched,
                on_progress=on_progress,
                files=files,
                on_plan=on_plan,
            )
        )

    def validate_task(
        self, spec: TaskSpec, *, base: Path | None = None, fail_if_unmatched: bool = False
    ) -> TaskSpec:
        """Run all checks of `create_task` without uploading or creating anything."""
        return self._loop.run(
            self._client.validate_task(spec, base=base, fail_if_unmatched=fail_if_unmatched)
        )

    def create_tasks(
        self, specs: Iterable[TaskSpec], *, request_ids: Sequence[str] = ()
    ) -> list[Created]:
        """Submit many tasks in concurrent batches."""
        return self._loop.run(self._client.create_tasks(specs, request_ids=request_ids))

    def get_task(self, name: str) -> Task:
        """Return a task by its full name."""
        return self._loop.run(self._client.get_task(name))

    def find_task(self, text: str, *, any_user: bool = False) -> Task:
        """Return a task by its ID or full name, or your newest task with that display name."""
        return self._loop.run(self._client.find_task(text, any_user=any_user))

    def list_members(self, array: Task, *, created_only: bool = False) -> Iterator[Task]:
        """Yield the members of an array by index. `created_only` omits future members."""
        return self._loop.iterate(self._client.list_members(array, created_only=created_only))

    def with_details(self, task: Task, *, payload: bool = True) -> Task:
        """Complete a task whose payload regions store. Other tasks are returned unchanged."""
        return self._loop.run(self._client.with_details(task, payload=payload))

    def run_record(self, task: Task, run: Run) -> RecordedRun:
        """Return the installed packages and the usage of one of `task.runs`, from its region."""
        return self._loop.run(self._client.run_record(task, run))

    def task_record(self, task: Task) -> RecordedTask:
        """Return a task's installed packages, and the usage of all its runs."""
        return self._loop.run(self._client.task_record(task))

    def sweep_members(
        self, array: Task, members: Sequence[Task] | None = None
    ) -> list[SweepMember]:
        """Return the parameters, run time and `metrics.json` of all or some members of an array."""
        return self._loop.run(self._client.sweep_members(array, members))

    def list_tasks(
        self, filter: str = "", *, limit: int | None = None, skip_unreadable: bool = False
    ) -> Iterator[Task]:
        """Yield the project's tasks, newest first. An array counts as one task."""
        return self._loop.iterate(
            self._client.list_tasks(filter, limit=limit, skip_unreadable=skip_unreadable)
        )

    def list_task_page(self, filter: str = "", page_token: str = "") -> tuple[list[Task], str]:
        """Return a page of up to 50 tasks, and the next page's token ("" after the last page)."""
        return self._loop.run(self._client.list_task_page(filter, page_token))

    def count_task_page(
        self, by: str, filter: str = "", page_token: str = ""
    ) -> tuple[dict[str, int], str]:
        """Count up to 1,000 tasks of `list_tasks` by a filter field, such as `labels.team`."""
        return self._loop.run(self._client.count_task_page(by, filter, page_token))

    def count_tasks(self, filter: str = "") -> int:
        """Return the number of the project's tasks that match an AIP-160 filter."""
        return self._loop.run(self._client.count_tasks(filter))

    def cancel_task(self, name: str, reason: str = "", *, etag: str = "") -> Task:
        """Cancel a task and return it. It stays CANCELLING until its region confirms the stop."""
        return self._loop.run(self._client.cancel_task(name, reason, etag=etag))

    def cancel_tasks(
        self,
        names: Sequence[str],
        reason: str = "",
        *,
        on_progress: Callable[[int], None] | None = None,
    ) -> list[Task | IntertieError]:
        """Cancel many tasks of the project in batches. It is safe to repeat after an error."""
        return self._loop.run(self._client.cancel_tasks(names, reason, on_progress=on_progress))

    def share_task(self, name: str, users: Sequence[str]) -> Task:
        """Set the members who may enter one of your unfinished tasks, and read its home."""
        return self._loop.run(self._client.share_task(name, users))

    def delete_tasks(self, names: Sequence[str]) -> list[str]:
        """Delete finished tasks or arrays with their payload and results. Metering records stay."""
        return self._loop.run(self._client.delete_tasks(names))

    def update_task(
        self, name: str, changes: Mapping[str, str], reason: str = "", *, wait_s: float = 30.0
    ) -> Task:
        """Change an unfinished task or array, and return it when the change is in effect."""
        return self._loop.run(self._client.update_task(name, changes, reason, wait_s=wait_s))

    def rerun_task(
        self, name: str, changes: Mapping[str, str] | None = None, *, request_id: str = ""
    ) -> Task:
        """Submit a new task with the files, image and package versions of an earlier one."""
        return self._loop.run(self._client.rerun_task(name, changes, request_id=request_id))

    def rerun_failed(
        self, name: str, *, limits: RetryLimits | None = None, code: Mapping[str, str] | None = None
    ) -> list[Task]:
        """Repeat the members and pipeline steps that are failed or held, from their checkpoints."""
        return self._loop.run(self._client.rerun_failed(name, limits=limits, code=code))

    def retry_task(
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
        """Restart a FAILED or HELD task from its checkpoint, reset its attempts and return it."""
        return self._loop.run(
            self._client.retry_task(
                name,
                reason,
                etag=etag,
                limits=limits,
                accept_outputs=accept_outputs,
                previous_checkpoint=previous_checkpoint,
                from_start=from_start,
                accept_writers=accept_writers,
            )
        )

    def fence_run(self, name: str, attestation: str = "", *, etag: str = "") -> Task:
        """Force-fence a task's newest run, so that the task can be rescheduled, and return the"""
        return self._loop.run(self._client.fence_run(name, attestation, etag=etag))

    def plan_task(
        self,
        spec: TaskSpec,
        *,
        base: Path | None = None,
        regions_down: Sequence[str] = (),
        reclaims: Sequence[WhatIfReclaim] = (),
        policy: bytes = b"",
    ) -> Plan:
        """Evaluate a spec against every region without submitting it."""
        return self._loop.run(
            self._client.plan_task(
                spec, base=base, regions_down=regions_down, reclaims=reclaims, policy=policy
            )
        )

    def explain_task(self, name: str, *, decision: int = 0) -> Plan:
        """Explain, for each region, why a task runs there, waits or cannot run there."""
        return self._loop.run(self._client.explain_task(name, decision=decision))

    def list_task_events(self, name: str) -> Iterator[TaskEvent]:
        """Yield the events of a task, oldest first."""
        return self._loop.iterate(self._client.list_task_events(name))

    def list_runs(self, name: str) -> Iterator[Run]:
        """Yield the runs of a task, oldest first."""
        return self._loop.iterate(self._client.list_runs(name))

    def watch_tasks(
        self, names: Sequence[str] = (), *, resume_token: str = "", send_initial: bool = False
    ) -> Generator[WatchBatch, None, None]:
        """Stream task changes until the caller stops, reconnecting as needed."""
        return self._loop.iterate(
            self._client.watch_tasks(names, resume_token=resume_token, send_initial=send_initial)
        )

    def wait(
        self, name: str, *, timeout_s: float | None = None, on_task: OnTask | None = None
    ) -> Task:
        """Wait until a task is final or held, and return it."""
        return self._loop.run(self._client.wait(name, timeout_s=timeout_s, on_task=on_task))

    def wait_all(
        self, names: Iterable[str], *, timeout_s: float | None = None, on_task: OnTask | None = None
    ) -> dict[str, Task]:
        """Wait for several tasks, as `wait` does, and return them by full name."""
        return self._loop.run(self._client.wait_all(names, timeout_s=timeout_s, on_task=on_task))

    def task_log(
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
    ) -> Generator[LogChunk, None, None]:
        """Stream the log of a whole task. Each chunk has its run, rank, stream and time."""
        return self._loop.iterate(
            self._client.task_log(
                name,
                run=run,
                ranks=ranks,
                streams=streams,
                since=since,
                tail=tail,
                timestamps=timestamps,
                follow=follow,
            )
        )

    def logs(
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
    ) -> Iterator[bytes]:
        """Stream the bytes of one rank's `stdout`, `stderr`, or both as `combined`."""
        return self._loop.iterate(
            self._client.logs(
                name,
                run=run,
                stream=stream,
                offset=offset,
                tail_bytes=tail_bytes,
                follow=follow,
                rank=rank,
                since=since,
                tail=tail,
                timestamps=timestamps,
            )
        )

    def log_chunks(
        self,
        name: str,
        *,
        run: int = 0,
        stream: str = "stdout",
        offset: int = 0,
        tail_bytes: int = 0,
        follow: bool = False,
        rank: int = 0,
    ) -> Generator[LogChunk, None, None]:
        """Stream one log of one run by its byte offsets, resuming after a disconnect."""
        return self._loop.iterate(
            self._client.log_chunks(
                name,
                run=run,
                stream=stream,
                offset=offset,
                tail_bytes=tail_bytes,
                follow=follow,
                rank=rank,
            )
        )

    def follow_logs(
        self, name: str, streams: Sequence[str] = STREAMS, *, ranks: Sequence[int] = (0,)
    ) -> Generator[LogChunk, None, None]:
        """Stream the logs of all runs as they are written, until the task is final or held."""
        return self._loop.iterate(self._client.follow_logs(name, streams, ranks=ranks))

    def list_outputs(self, name: str, *, run: int = 0) -> Iterator[TaskOutput]:
        """Yield the outputs of a task: those of all ranks of its last run, sorted by path."""
        return self._loop.iterate(self._client.list_outputs(name, run=run))

    def download_outputs(
        self,
        name: str,
        directory: Path,
        outputs: Sequence[TaskOutput] | None = None,
        *,
        force: bool = False,
        on_progress: OnProgress | None = None,
    ) -> list[Path]:
        """Download a task's output tree and return the local path of each entry."""
        return self._loop.run(
            self._client.download_outputs(
                name, directory, outputs, force=force, on_progress=on_progress
            )
        )

    def download_output(
        self,
        name: str,
        output: TaskOutput,
        directory: Path,
        on_progress: OnProgress | None = None,
        *,
        force: bool = False,
    ) -> Path:
        """Download one entry from `list_outputs`, as `download_outputs` does."""
        return self._loop.run(
            self._client.download_output(name, output, directory, on_progress, force=force)
        )

    def get_checkpoint(
        self,
        name: str,
        *,
        rank: int = 0,
        previous: bool = False,
        run: int = 0,
        last_disk: bool = False,
    ) -> Checkpoint:
        """List the files of a task's checkpoint, or of its last disk if it has none."""
        return self._loop.run(
            self._client.get_checkpoint(
                name, rank=rank, previous=previous, run=run, last_disk=last_disk
            )
        )

    def save_checkpoint(
        self,
        name: str,
        *,
        timeout_s: float = SAVE_TIMEOUT_S,
        on_status: Callable[[str], None] = lambda _: None,
    ) -> Task:
        """Take a snapshot of a running task or workspace, and return the task once it is stored."""
        return self._loop.run(
            self._client.save_checkpoint(name, timeout_s=timeout_s, on_status=on_status)
        )

    def download_checkpoint(
        self,
        checkpoint: Checkpoint,
        directory: Path,
        *,
        force: bool = False,
        on_progress: OnProgress | None = None,
    ) -> list[str]:
        """Download a checkpoint and return warnings for the user."""
        return self._loop.run(
            self._client.download_checkpoint(
                checkpoint, directory, force=force, on_progress=on_progress
            )
        )

    def set_secret(
        self, name: str, value: str, *, within: Sequence[str] = (), shared: bool = False
    ) -> Secret:
        """Create or replace a secret. Runs that start later get the new value."""
        return self._loop.run(self._client.set_secret(name, value, within=within, shared=shared))

    def list_secrets(self) -> list[Secret]:
        """Return your secrets and the shared ones by name, without their values."""
        return self._loop.run(self._client.list_secrets())

    def delete_secret(self, name: str, *, shared: bool = False) -> Secret:
        """Delete your secret, or a `shared` one. Raises NOT_FOUND or PERMISSION_DENIED."""
        return self._loop.run(self._client.delete_secret(name, shared=shared))

    def attach_secrets(
        self, spec: TaskSpec, values: Mapping[str, str], *, request_id: str = ""
    ) -> TaskSpec:
        """Store secrets for one submission, and return the spec to submit within a day."""
        return self._loop.run(self._client.attach_secrets(spec, values, request_id=request_id))

    def task_stats(self, name: str) -> list[RankStats]:
        """Measure the CPU, memory and GPU usage of each rank. This takes about a second."""
        return self._loop.run(self._client.task_stats(name))

    def task_stats_history(self, name: str) -> list[list[RankStats]]:
        """Return `task_stats` for every 15 seconds of the run's last two hours, oldest first."""
        return self._loop.run(self._client.task_stats_history(name))

    def exec(
        self,
        name: str,
        command: Sequence[str],
        *,
        rank: int = 0,
        stdin: bytes | AsyncIterable[bytes | Terminal] = b"",
        terminal: Terminal | None = None,
    ) -> Generator[ExecOutput, None, None]:
        """Run a command inside a running task. Yield its output, and last its exit code."""
        return self._loop.iterate(
            self._client.exec(name, command, rank=rank, stdin=stdin, terminal=terminal)
        )

    def forward_port(
        self,
        name: str,
        port: int,
        *,
        local_port: int = 0,
        address: str = "127.0.0.1",
        rank: int = 0,
        on_error: OnConnectionError | None = None,
    ) -> PortForward:
        """Forward a local port to a running task, and to its later runs, in the background."""
        return self._loop.run(
            self._client.forward_port(
                name, port, local_port=local_port, address=address, rank=rank, on_error=on_error
            )
        )

    def copy_to_task(
        self,
        name: str,
        source: str | Path,
        target: str = ".",
        *,
        rank: int = 0,
        on_progress: OnProgress | None = None,
    ) -> CopyResult:
        """Copy a local file or directory into a running task. It appears when it is complete."""
        return self._loop.run(
            self._client.copy_to_task(name, source, target, rank=rank, on_progress=on_progress)
        )

    def copy_from_task(
        self,
        name: str,
        source: str,
        target: str | Path = ".",
        *,
        rank: int = 0,
        force: bool = False,
        on_progress: OnProgress | None = None,
    ) -> CopyResult:
        """Copy a file or directory out of a running task. Only complete files appear."""
        return self._loop.run(
            self._client.copy_from_task(
                name, source, target, rank=rank, force=force, on_progress=on_progress
            )
        )

    def get_region(self, id_: str) -> Region:
        """Return a region by its ID (`eu`) or full name (`regions/eu`)."""
        return self._loop.run(self._client.get_region(id_))

    def list_regions(self) -> Iterator[Region]:
        """Yield all regions, ordered by ID."""
        return self._loop.iterate(self._client.list_regions())

    def status(self) -> ServiceStatus:
        """Return the health of the responding replica and of its regions."""
        return self._loop.run(self._client.status())

    def get_home_overview(self) -> PoolOverview | None:
        """Return who holds the devices of the project's home, or None if it has no home."""
        return self._loop.run(self._client.get_home_overview())

    def get_storage(self, name: str = "") -> StorageReport:
        """Return what is stored for the project, or for the task with a full name."""
        return self._loop.run(self._client.get_storage(name))

    def measure_rtts(self) -> dict[str, Stats]:
        """Measure round-trip times from this machine to each region whose beacon responds."""
        return self._loop.run(self._client.measure_rtts())

    def list_rtts(self) -> Iterator[Rtt]:
        """Yield the round-trip times of all ordered pairs of regions, even unmeasured ones."""
        return self._loop.iterate(self._client.list_rtts())

    def create_workspace(self, spec: TaskSpec, *, base: Path | None = None) -> Workspace:
        """Create and start a workspace. Its spec needs a name, but no command."""
        return self._loop.run(self._client.create_workspace(spec, base=base))

    def save_workspace_inputs(
        self, specs: Sequence[TaskSpec], *, base: Path | None = None
    ) -> list[TaskSpec]:
        """Save the workspaces that the specs of `link_pipeline` read or resume from."""
        return self._loop.run(self._client.save_workspace_inputs(specs, base=base))

    def list_workspaces(self) -> list[Workspace]:
        """Return the project's workspaces, ordered by name."""
        return self._loop.run(self._client.list_workspaces())

    def get_workspace(self, name: str) -> Workspace:
        """Return a workspace. Its `task` works with all methods for tasks, such as `exec`."""
        return self._loop.run(self._client.get_workspace(name))

    def with_last_use(self, workspace: Workspace) -> Workspace:
        """Return a workspace with its `usage`, if it runs and its node answers within 5 seconds."""
        return self._loop.run(self._client.with_last_use(workspace))

    def wait_for_workspace(
        self, name: str, on_poll: Callable[[Workspace], None] = lambda _: None
    ) -> Workspace:
        """Wait until a workspace is running or stopped. After a stop, check its `unsaved`."""
        return self._loop.run(self._client.wait_for_workspace(name, on_poll))

    def stop_workspace(self, name: str, *, force: bool = False) -> Workspace:
        """Begin to stop a workspace and to save its home, unless it is stopped."""
        return self._loop.run(self._client.stop_workspace(name, force=force))

    def start_workspace(
        self,
        name: str,
        changes: WorkspaceChanges | None = None,
        *,
        accept_writers: Sequence[str] = (),
        data: Sequence[DataItem] | None = None,
        env: Mapping[str, str] | None = None,
    ) -> Workspace:
        """Begin to start a workspace, unless it is started. Wait for a stop that is under way."""
        return self._loop.run(
            self._client.start_workspace(
                name, changes, accept_writers=accept_writers, data=data, env=env
            )
        )

    def start_from_older_copy(self, workspace: Workspace) -> Workspace:
        """Stop waiting for the unreachable region that has a workspace's newest save."""
        return self._loop.run(self._client.start_from_older_copy(workspace))

    def delete_workspace(self, name: str) -> list[str]:
        """Stop a workspace, and permanently delete it and its home. Returns as `delete_tasks`."""
        return self._loop.run(self._client.delete_workspace(name))

    def wait_for_jupyter(self, name: str) -> JupyterServer:
        """Wait until JupyterLab listens in a running workspace. Reach it with `forward_port`."""
        return self._loop.run(self._client.wait_for_jupyter(name))

    def get_service(self, name: str) -> Service:
        """Return a service with its revisions, replicas, URLs and load."""
        return self._loop.run(self._client.get_service(name))

    def list_services(self) -> list[Service]:
        """Return the project's services, ordered by name."""
        return self._loop.run(self._client.list_services())

    def wait_for_service(
        self, name: str, task_id: str, on_poll: Callable[[Service], None] = lambda _: None
    ) -> Service:
        """Wait until the revision with this task ID has replaced all others and is ready."""
        return self._loop.run(self._client.wait_for_service(name, task_id, on_poll))

    def scale_service(self, name: str, replicas: Replicas) -> Service:
        """Replace the bounds on the number of replicas, until the next deployment."""
        return self._loop.run(self._client.scale_service(name, replicas))

    def rollback_service(self, name: str, revision: int = 0) -> Service:
        """Roll back to a revision. The default is the last earlier revision that has not failed."""
        return self._loop.run(self._client.rollback_service(name, revision))

    def delete_service(self, name: str) -> Service:
        """Stop a service and delete its keys. Its tasks and their logs stay until deleted."""
        return self._loop.run(self._client.delete_service(name))

    def create_service_key(
        self, name: str, key: str = DEFAULT_KEY, *, requests_per_minute: int = 0
    ) -> str:
        """Create the API key named `key` and return it. The server receives only its hash."""
        return self._loop.run(
            self._client.create_service_key(name, key, requests_per_minute=requests_per_minute)
        )

    def share_service_key(self, name: str, key: str, other: str) -> Service:
        """Make a key of the service `name` valid for the service `other` too, and return that."""
        return self._loop.run(self._client.share_service_key(name, key, other))

    def revoke_service_key(self, name: str, key: str) -> Service:
        """Revoke the API key named `key`. A disconnected region accepts it until it reconnects."""
        return self._loop.run(self._client.revoke_service_key(name, key))

    @property
    def role(self) -> Role:
        """The role in the client's certificate."""
        return self._client.role
