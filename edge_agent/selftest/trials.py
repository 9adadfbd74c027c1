"""Run trial tasks by the same path as real ones, under a supervisor of their own.

The node's real supervisor is not used, because it would report the trials as runs.
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from edge_agent.devices.cdi import device_edits
from edge_agent.devices.inventory import NodeDevices
from edge_agent.domain.events import RunKey, StartProcess
from edge_agent.domain.settings import CDI_DIRECTORIES, AgentSettings, SandboxSettings
from edge_agent.drivers.start_spec import StartSpecBuilder, TaskSettings
from edge_agent.drivers.supervisor_client import SupervisorClient
from edge_agent.drivers.supervisor_process import LOG_NAME, SupervisorProcess
from edge_agent.node_disk.directories import Directories, RunDirectories
from edge_agent.node_disk.steps import Image, Mount, Prepared, StagingContext, StagingStep
from edge_agent.node_disk.trees import RunTrees, remove_tree
from edge_agent.sandbox import host
from edge_agent.sandbox.runtime import NO_NETWORK, Sandbox
from edge_agent.supervisor.logs import LogReader
from edge_agent.supervisor.machine.containment import YIELDING
from edge_agent.supervisor.protocol import ProtocolError
from edge_agent.supervisor.report import RUNNING, Ended, RunView
from edge_agent.supervisor.spec import StartSpec, StopRequest
from intertie.base.timeouts import scaled
from intertie.base.values import Value, changed
from intertie.errors import IntertieError
from intertie.model.spec import RunSpec
from intertie.model.token import Epoch, Token
from serverlib.model.agent_session import StartRun

_SHELL = "/bin/sh"
_SCRIPT = "trial.sh"
_IMAGE_USER = "1000:1000"
"""Not root, because hooks and device files are harder to get right for any other user."""
_KILL_MS = 10_000
_START_TIMEOUT_S = scaled(120)
_HOOK_TIMEOUT_S = scaled(20)
_POLL_S = scaled(0.005)
_LOG_BYTES = 1 << 20


class TrialSettings(Value, frozen=True, kw_only=True):
    """The agent's settings that affect the start of a task.

    `uid` is a user ID that no run has, or None if tasks run as the agent's user. `private` has the
    agent's own directories. `is_full` adds the trials of `software.py`, which take seconds.
    """

    uid: int | None
    sandbox: SandboxSettings = SandboxSettings()
    task_path: tuple[str, ...] = ()
    private: tuple[str, ...] = ()
    cgroup: str = "auto"
    low_weight: bool = False
    cdi_directories: tuple[str, ...] = CDI_DIRECTORIES
    is_pilot: bool = False
    had_sandbox: bool = False
    is_full: bool = False

    @classmethod
    def of(cls, settings: AgentSettings) -> TrialSettings:
        """Select them from all settings. Trials have the last user ID, as staging helpers do."""
        first_uid = settings.first_uid
        return cls(
            uid=None if first_uid is None else first_uid + settings.uid_count - 1,
            sandbox=settings.sandbox,
            task_path=settings.task_path,
            private=(settings.state_dir, settings.identity_dir),
            cgroup=settings.cgroup,
            low_weight=settings.low_weight,
            cdi_directories=settings.images.cdi_directories,
            is_pilot=settings.pilot_grace_ms is not None,
            had_sandbox=settings.had_sandbox,
            is_full=settings.needs_full_test,
        )

    def create_sandbox(self, directory: Path) -> Sandbox:
        """Return a sandbox that keeps its files in `directory`. Blocks."""
        sandbox = Sandbox(self.sandbox, directory, self.uid, self.task_path, self.private)
        if self.is_pilot:
            sandbox.survive_sigterm()
        return sandbox


class Trial(Value, frozen=True, kw_only=True):
    """A task that runs a shell script from its work directory. An image has no other program."""

    script: str = "true"
    arguments: tuple[str, ...] = ()
    devices: tuple[int, ...] = ()
    has_image: bool = False
    has_network: bool = False
    is_gang: bool = False
    mounts: tuple[Mount, ...] = ()
    run: RunSpec = RunSpec()
    caches: tuple[tuple[str, ...], ...] = ()
    is_stopped: bool = False
    """Whether it gets the stop signal as soon as it has printed something."""
    cpu: int = 1_000
    memory: int = 256 << 20
    disk: int = 0
    """With a limit, the trial gets a project quota."""
    timeout_ms: int = scaled(120_000)


@dataclass(frozen=True, slots=True)
class TrialResult:
    """What a trial printed, and why it failed. `stage` is set if it did not even start."""

    output: str = ""
    error: str = ""
    stage: str = ""
    disk_bytes: int = 0


class Trials:
    """Runs trials, also concurrently. Create it with `open_trials`.

    Attributes:
        sandbox: Change it to try another kind of isolation.
        backend: How the supervisor contains tasks, such as `cgroup2:cpu,memory,pids`.
    """

    def __init__(
        self, settings: TrialSettings, devices: NodeDevices, directories: Directories
    ) -> None:
        self._settings = settings
        self.directories = directories
        self._devices = {each.index: each for group in devices.by_plugin.values() for each in group}
        self.sandbox = settings.create_sandbox(directories.sandbox)
        self.backend = ""
        tasks = TaskSettings(
            task_path=settings.task_path,
            uid_base=settings.uid or 0,
            log_bytes=_LOG_BYTES,
            pids=4_096,
            grace_ms=0,
            devices=self._devices,
            exposure=devices,
        )
        self._specs = StartSpecBuilder(directories, tasks, self.sandbox)
        self._client: SupervisorClient | None = None
        self._endings: dict[str, asyncio.Future[Ended]] = {}
        self._running: set[str] = set()

    async def connect(self, supervisor: SupervisorProcess) -> None:
        """Start the supervisor and wait for it. Raises OSError."""
        supervisor.ensure_running()
        deadline = asyncio.get_running_loop().time() + _START_TIMEOUT_S
        while self._client is None:
            try:
                connecting = SupervisorClient.connect(supervisor.socket_path, self._on_update)
                self._client, hello = await connecting
            except OSError:
                if not supervisor.is_running() or asyncio.get_running_loop().time() > deadline:
                    log = host.read_text(self.directories.supervisor / LOG_NAME).strip()
                    message = f"the supervisor did not start: {log[-300:]}"
                    raise ChildProcessError(message) from None
                await asyncio.sleep(_POLL_S)
        self.backend = hello.backend

    def close(self) -> None:
        """Disconnect from the supervisor."""
        if self._client is not None:
            self._client.close()

    async def run(self, trial: Trial, step: StagingStep | None = None) -> TrialResult:
        """Run a trial to its end. `step` stages what `trial.run` names."""
        if self.sandbox.unavailable or not self.sandbox.has_network_namespaces:
            trial = changed(trial, has_network=True)
        command = _start_command(trial, len(self._endings) + 1)
        ending = self._endings[command.task] = asyncio.get_running_loop().create_future()
        key = RunKey(command.task, command.token)
        try:
            directories = RunTrees(self.directories, has_quotas=trial.disk > 0).create(key, 0)
            prepared = self._stage(trial, directories)
            if step is not None:
                uid = self._settings.uid
                context = StagingContext(
                    command=command, directories=directories, uid=uid, progress=lambda _: None
                )
                prepared = await step.prepare(context, prepared)
            prepared.write(directories)
            spec = self._specs.build(StartProcess(key, command, 0, None, ""), directories)
            ended = await self._execute(spec, ending, is_stopped=trial.is_stopped)
        except IntertieError as error:
            return TrialResult(
                error=" ".join(error.message.split())[:500].rstrip("."), stage="staging"
            )
        except OSError as error:
            message = str(error) if error.filename or not error.strerror else error.strerror
            return TrialResult(error=message, stage="staging")
        except ProtocolError as error:
            return TrialResult(error=f"the supervisor refused it: {error}", stage="staging")
        if ended.start_failure is not None:
            return TrialResult(error=ended.start_failure.message, stage=ended.start_failure.stage)
        output = _read_log(spec.stdout)
        if ended.code == 0:
            return TrialResult(output)
        status = f"code {ended.code}" if ended.signal is None else f"signal {ended.signal}"
        errors = " ".join(_read_log(spec.stderr).split())[-300:]
        problem = f"a task ended with {status}: {errors or ended.by.lower()}"
        return TrialResult(output, problem, disk_bytes=ended.disk_bytes or 0)

    async def _execute(
        self, spec: StartSpec, ending: asyncio.Future[Ended], *, is_stopped: bool
    ) -> Ended:
        assert self._client is not None, "not connected"
        assert spec.timeout_ms is not None, "each trial has a timeout"
        await self._client.request("start", **spec.to_body())
        if is_stopped:
            while not (self._is_ready(spec) or ending.done() or self._client.closed.done()):
                await asyncio.wait([ending], timeout=_POLL_S)
            stop = StopRequest(spec.run, spec.token, "selftest", grace_ms=scaled(_KILL_MS))
            await self._client.request("stop", **stop._asdict())
        # A process that hangs in a driver cannot be killed, so its run never ends.
        await asyncio.wait(
            (ending, self._client.closed),
            timeout=(spec.timeout_ms + _KILL_MS) / 1000,
            return_when=asyncio.FIRST_COMPLETED,
        )
        if not ending.done():
            raise OSError("a task hangs, or its supervisor has died; check the kernel log")
        return ending.result()

    def _is_ready(self, spec: StartSpec) -> bool:
        # A task can print before its start is reported. Until then, a stop ends the launcher.
        return spec.run in self._running and bool(_read_log(spec.stdout))

    def _on_update(self, view: RunView) -> None:
        if view.state == RUNNING:
            self._running.add(view.run)
        ending = self._endings[view.run.rpartition("/runs/")[0]]
        if view.ended is not None and not ending.done():
            ending.set_result(view.ended)

    def _stage(self, trial: Trial, directories: RunDirectories) -> Prepared:
        script = Path(directories.work, _SCRIPT)
        script.write_text(f"#!{_SHELL}\n{trial.script}\n", encoding="utf-8")
        script.chmod(0o755)
        prepared = Prepared(mounts=trial.mounts, caches=trial.caches)
        if trial.has_image:
            devices = [self._devices[index] for index in trial.devices]
            shell = (Mount(source=path, target=path) for path in host.program_files(_SHELL))
            prepared = Prepared(
                image=Image(
                    digest="",
                    rootfs=(self._empty_image(),),
                    user=_IMAGE_USER,
                    has_owners=self.sandbox.has_image_users,
                ),
                device_edits=device_edits(devices, self._settings.cdi_directories, _HOOK_TIMEOUT_S),
                mounts=(*trial.mounts, *shell),
            )
        return prepared

    def _empty_image(self) -> str:
        root = self.directories.trees / "image"
        (root / "etc" / "ld.so.conf.d").mkdir(parents=True, exist_ok=True)
        (root / "etc" / "ld.so.conf").write_text("include /etc/ld.so.conf.d/*.conf\n")
        (root / "etc" / "ld.so.cache").touch()  # Some hooks skip an image without it.
        return str(root)


@asynccontextmanager
async def open_trials(
    settings: TrialSettings, devices: NodeDevices, directory: Path, cgroup: str
) -> AsyncIterator[Trials]:
    """Start a supervisor for trials. It dies with this process, and leaves nothing behind.

    Args:
        settings: The agent's settings.
        devices: The node's accelerators.
        directory: A path on the disk of the agent's state. It is created and removed again.
        cgroup: The supervisor's `cgroup` argument.

    Raises:
        OSError: The directory cannot be written, or the supervisor did not start.
    """
    directories = Directories(directory, settings.uid)
    await asyncio.to_thread(remove_tree, str(directory))
    supervisor = SupervisorProcess(
        directories.supervisor,
        # A trial must not time out because the owner is busy.
        cgroup="auto" if cgroup == YIELDING else cgroup,
        kill_ms=_KILL_MS,
        node=f"{directory}@{os.getpid()}",
        pilot_grace_ms=0,
    )
    trials = None
    try:
        await asyncio.to_thread(directories.prepare)
        trials = await asyncio.to_thread(Trials, settings, devices, directories)
        await trials.connect(supervisor)
        yield trials
    finally:
        if trials is not None:
            trials.close()
        await supervisor.shut_down(timeout_s=2 * _KILL_MS / 1000)
        await asyncio.to_thread(remove_tree, str(directory))
        if trials is not None:
            await trials.sandbox.restore_host()


def _start_command(trial: Trial, number: int) -> StartRun:
    execution = changed(
        trial.run,
        command=(f"./{_SCRIPT}", *trial.arguments),
        cwd=".",
        network="" if trial.has_network or trial.is_gang else NO_NETWORK,
        timeout=trial.timeout_ms,
    )
    return StartRun(
        task=f"projects/selftest/tasks/00-00000000-0000-7000-8000-{number:012x}",
        run=1,
        token=Token(Epoch(1, 1), 1),
        index=0,
        rank=0,
        nodes=2 if trial.is_gang else 1,
        execution=execution,
        outputs=(),
        cpu=trial.cpu,
        memory=trial.memory,
        disk=trial.disk,
        devices=trial.devices,
        is_move=False,
        lease_ms=0,
        checkpoint_interval_ms=0,
        checkpoint=None,
    )


def _read_log(base: str) -> str:
    return LogReader(base).read(0, _LOG_BYTES).data.decode(errors="replace")
