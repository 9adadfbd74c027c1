"""The process driver: run a task's command under the supervisor, in a sandbox if there is one."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial

from edge_agent.devices.inventory import NodeDevices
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
from edge_agent.drivers.accounts import register_account, user_name
from edge_agent.drivers.base import TaskDriver
from edge_agent.drivers.container import (
    container_user,
    describe_run,
    link_mounts,
    working_directory,
)
from edge_agent.drivers.devices import nearby_cpus
from edge_agent.drivers.environment import (
    expanded_environment,
    rendezvous_port,
    search_path,
    task_argv,
    task_environment,
    with_host_port,
)
from edge_agent.drivers.supervisor_client import SupervisorClient, TooLargeError
from edge_agent.drivers.supervisor_session import SupervisorSession
from edge_agent.sandbox.image import User
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.software.cdi import apply_edits
from edge_agent.staging.directories import INSIDE, Directories, RunDirectories
from edge_agent.staging.steps import Mount, Prepared
from edge_agent.staging.tree_pool import TreePool
from edge_agent.supervisor import protocol
from edge_agent.supervisor.container.spec import ContainerSpec
from edge_agent.supervisor.protocol import ProtocolError
from edge_agent.supervisor.report import RunView
from edge_agent.supervisor.spec import Limits, StartSpec
from intertie.errors import CallerError, IntertieError
from intertie.model.agent_session import StartRun
from intertie.model.pool import Device
from intertie.telemetry.logs import logger
from intertie.values import changed

FALLBACK_BIN = "/dev/bin"
"""Where a sandbox without an image has `Directories.bin`."""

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
    exposure: NodeDevices = field(default_factory=NodeDevices)
    numa_cpus: Mapping[int, frozenset[int]] = field(default_factory=dict)


class ProcessDriver(TaskDriver):
    """Translates the core's requests into supervisor requests."""

    def __init__(
        self,
        supervisor: SupervisorSession,
        directories: Directories,
        trees: TreePool,
        settings: TaskSettings,
        post: EventSink,
        sandbox: Sandbox,
    ) -> None:
        self._supervisor = supervisor
        self._directories = directories
        self._trees = trees
        self._settings = settings
        self._post = post
        self._sandbox = sandbox

    def start(self, request: StartProcess) -> None:
        """Create the run's directories and start it, unless the supervisor has been replaced."""
        try:
            spec = self.start_spec(request, self._trees.create(request.key, request.slot))
        except ValueError as error:
            evidence = {"staging_user": f"run.image: {error}"}
            self._post(StartRejected(key=request.key, retry=False, evidence=evidence))
            return
        except CallerError as error:
            evidence = {"staging_user": error.message}
            self._post(StartRejected(key=request.key, retry=False, evidence=evidence))
            return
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
            OSError: The run's directory cannot be written.
            ValueError: The image's configuration is invalid.
            CallerError: The task's variables cannot be expanded.
        """
        command, settings = request.command, self._settings
        prepared, uid = Prepared.read(directories), self._directories.uid(request.slot)
        if self._sandbox.unavailable:
            link_mounts(directories, prepared)
            command = with_host_port(command)
            paths, cwd, container = directories, directories.work, None
            user = User(register_account(uid, cwd), 0, 0, cwd)
            fallback = str(self._directories.bin)
        else:
            paths, cwd, fallback = INSIDE, working_directory(command, prepared.image), FALLBACK_BIN
            user = container_user(prepared, uid, user_name(uid))
            container = self._container(command, directories, prepared, uid, user)
        environment_of = partial(
            task_environment,
            directories=paths,
            prepared=prepared,
            defaults={
                "PATH": search_path(prepared, settings.task_path, fallback),
                "HOME": user.home,
                "PWD": cwd,
                "USER": user.name,
                "LOGNAME": user.name,
                **({"TMPDIR": paths.scratch} if container else {}),
            },
            operator=self._sandbox.settings.env,
            devices=settings.devices,
            device_variables=settings.exposure.variables(
                command.devices, sandboxed=bool(container)
            ),
            port=rendezvous_port(settings.uid_base, request.slot),
        )
        secrets = {name: request.secrets[name] for name in command.execution.secrets}
        return StartSpec(
            run=translate.run_name(command.task, command.run),
            token=translate.supervisor_token(command.token),
            argv=task_argv(command.execution, prepared.image),
            env=expanded_environment(command, environment_of, secrets),
            masked=tuple(request.secrets.values()),
            cwd=cwd,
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
            disk_dirs=(directories.root, *([container.writable_layer] if container else [])),
            cpus=nearby_cpus(command, settings.devices, settings.numa_cpus),
            container=container,
            tmp_link=None if container else directories.scratch,
        )

    def _container(
        self,
        command: StartRun,
        directories: RunDirectories,
        prepared: Prepared,
        uid: int | None,
        user: User,
    ) -> ContainerSpec:
        """Describe the run's sandbox. Edits of its OCI configuration (`config`) belong here."""
        files = self._settings.exposure.files(command.devices)
        fallback = Mount(source=str(self._directories.bin), target=FALLBACK_BIN)
        prepared = changed(prepared, mounts=(*prepared.mounts, fallback))
        container = describe_run(
            self._sandbox, command, directories, prepared, uid=uid, user=user, device_files=files
        )
        apply_edits(container.config, prepared.device_edits)
        return container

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
        runs = request.runs and [translate.run_name(*run) for run in request.runs]
        await client.request(
            "extend", deadline_boot_ns=request.deadline_ns, boot_id=hello.boot_id, runs=runs
        )

    async def _destroy(self, request: PurgeRun, client: SupervisorClient) -> None:
        await client.request("purge", **translate.run_fields(request.key, request.n))
