"""The process driver: run a task's command directly on the host, as a child of the supervisor."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial

from edge_agent.domain.events import (
    EventSink,
    ExtendDeadline,
    MeasureUsage,
    PurgeRun,
    RunKey,
    StartProcess,
    StartRejected,
    StopProcess,
    StopTargetMissing,
)
from edge_agent.drivers import translate
from edge_agent.drivers.accounts import create_account
from edge_agent.drivers.base import TaskDriver
from edge_agent.drivers.environment import SYSTEM_PATH, rendezvous_port, task_argv, task_environment
from edge_agent.drivers.isolation import PrivateMounts, private_mounts
from edge_agent.drivers.supervisor_client import SupervisorClient, TooLargeError
from edge_agent.drivers.supervisor_session import SupervisorSession
from edge_agent.staging.directories import Directories, RunDirectories
from edge_agent.staging.tree_pool import TreePool
from edge_agent.supervisor import protocol
from edge_agent.supervisor.protocol import ProtocolError
from edge_agent.supervisor.report import RunView
from edge_agent.supervisor.spec import Limits, StartSpec
from intertie.errors import IntertieError
from intertie.model.agent_session import StartRun
from intertie.model.pool import Device
from intertie.telemetry.logs import logger

_log = logger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskSettings:
    """Settings that apply to every task on this node. `edge_agent.config` describes them."""

    task_path: tuple[str, ...]
    uid_base: int
    log_bytes: int
    pids: int
    grace_ms: int
    devices: Mapping[int, Device]
    """The node's accelerators by index."""


class ProcessDriver(TaskDriver):
    """Translates the core's requests into supervisor requests.

    Only `start_spec` depends on how a task is executed. Another kind of execution under the same
    supervisor needs only another `start_spec`.
    """

    def __init__(
        self,
        supervisor: SupervisorSession,
        directories: Directories,
        trees: TreePool,
        settings: TaskSettings,
        post: EventSink,
    ) -> None:
        self._supervisor = supervisor
        self._directories = directories
        self._trees = trees
        self._settings = settings
        self._post = post

    def start(self, request: StartProcess) -> None:
        """Create the run's directories and start it, unless the supervisor has been replaced."""
        try:
            spec = self.start_spec(request, self._trees.create(request.key, request.slot))
        except (IntertieError, OSError) as error:
            evidence = {"staging": f"cannot create the run's directories: {error}"}
            self._post(StartRejected(key=request.key, retry=False, evidence=evidence))
            return
        if request.supervisor == self._supervisor.incarnation:
            self._supervisor.submit(partial(self._start, request.key, spec))

    def stop(self, request: StopProcess) -> None:
        """Send SIGTERM now, and SIGKILL after the notice period."""
        self._supervisor.submit(partial(self._stop, request))

    def stats(self, request: MeasureUsage) -> None:
        """Read the run's CPU time and peak memory from the supervisor."""
        self._supervisor.submit(partial(self._stats, request))

    def extend_deadline(self, request: ExtendDeadline) -> None:
        """Send the new deadline to the supervisor, which enforces it."""
        self._supervisor.submit(partial(self._extend_deadline, request))

    def destroy(self, request: PurgeRun) -> None:
        """Delete the supervisor's record of an ended run."""
        self._supervisor.submit(partial(self._destroy, request))

    def recover(self) -> None:
        """Reconnect to the supervisor, which lists all of its runs."""
        self._supervisor.reconnect()

    def start_spec(self, request: StartProcess, directories: RunDirectories) -> StartSpec:
        """Build the supervisor's start request from the run's execution spec.

        Raises:
            OSError: The files for the run's user account cannot be written.
        """
        command, settings = request.command, self._settings
        uid = self._directories.uid(request.slot)
        hello = self._supervisor.hello
        can_mount = hello is not None and protocol.OWN_MOUNTS in hello.features
        mounts = self._mounts(command, directories) if can_mount else PrivateMounts()
        account = create_account(uid, directories, can_mount=can_mount)
        environment = task_environment(
            command,
            directories,
            path=(*settings.task_path, SYSTEM_PATH, str(self._directories.bin)),
            user=account.name,
            devices=settings.devices,
            port=rendezvous_port(settings.uid_base, request.slot),
        )
        return StartSpec(
            run=translate.run_name(command.task, command.run),
            token=translate.supervisor_token(command.token),
            argv=task_argv(command.execution),
            env=environment | {name: request.secrets[name] for name in command.execution.secrets},
            masked=tuple(request.secrets.values()),
            cwd=directories.work,
            stdout=directories.log("stdout"),
            stderr=directories.log("stderr"),
            log_bytes=settings.log_bytes,
            uid=uid,
            gid=uid,
            limits=Limits(
                memory_bytes=command.memory or None,
                cpu_millis=command.cpu or None,
                pids=settings.pids,
                disk_bytes=command.disk or None,
            ),
            timeout_ms=command.execution.timeout or None,
            deadline_boot_ns=request.deadline_ns,
            grace_ms=settings.grace_ms,
            control_dir=directories.control,
            disk_dirs=tuple(directories.task_owned()),
            tmp_dir=mounts.tmp_dir,
            shm_bytes=mounts.shm_bytes,
            hidden=mounts.hidden,
            etc_dir=account.etc_dir,
            tmp_link=directories.scratch,
        )

    def _mounts(self, command: StartRun, directories: RunDirectories) -> PrivateMounts:
        devices, task_path = self._settings.devices, self._settings.task_path
        allocated = [devices[index] for index in command.devices if index in devices]
        return private_mounts(directories.scratch, command.memory, allocated, outside=task_path)

    async def _start(self, key: RunKey, spec: StartSpec, client: SupervisorClient) -> None:
        try:
            body = await client.request("start", **spec.to_body())
        except TooLargeError:
            self._post(StartRejected(key=key, retry=False, evidence={"errno": "E2BIG"}))
        except ProtocolError as error:
            self._post(translate.to_start_rejected(key, error))
        else:
            self._supervisor.post_update(RunView.from_body(body))

    async def _stop(self, request: StopProcess, client: SupervisorClient) -> None:
        try:
            body = await client.request("stop", **translate.stop_fields(request))
        except ProtocolError as error:
            if error.reason == protocol.NOT_FOUND:
                self._post(StopTargetMissing(request.key))
            else:
                _log.warning("stop rejected", run=str(request.key), reason=error.reason)
        else:
            self._supervisor.post_update(RunView.from_body(body))

    async def _stats(self, request: MeasureUsage, client: SupervisorClient) -> None:
        body = await client.request("usage", **translate.run_fields(request.key, request.n))
        self._post(translate.to_usage_measured(request.key, body))

    async def _extend_deadline(self, request: ExtendDeadline, client: SupervisorClient) -> None:
        hello = self._supervisor.hello
        assert hello is not None, "connected without a hello"
        await client.request(
            "extend", deadline_boot_ns=request.deadline_ns, boot_id=hello.boot_id, runs=None
        )

    async def _destroy(self, request: PurgeRun, client: SupervisorClient) -> None:
        await client.request("purge", **translate.run_fields(request.key, request.n))
