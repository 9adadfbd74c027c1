"""Carries out what the core decided, once it is durable. Decides nothing itself.

Work on the files of a run is one asyncio task per run at most: a later one replaces it.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass

from edge_agent.adapters.region.session import RegionLink
from edge_agent.domain.events import (
    CancelStaging,
    Collect,
    ExtendDeadline,
    MeasureUsage,
    PurgeRun,
    RunKey,
    SnapshotTaken,
    Stage,
    StartProcess,
    StartRejected,
    StopProcess,
    TakeSnapshot,
    ToRegion,
)
from edge_agent.drivers.accounts import create_account
from edge_agent.drivers.environment import (
    SYSTEM_PATH,
    meeting_port,
    task_argv,
    task_environment,
)
from edge_agent.drivers.isolation import View, own_view
from edge_agent.drivers.supervised import Supervision
from edge_agent.drivers.translate import run_name, supervisor_token
from edge_agent.staging.checkpoints import Checkpoints
from edge_agent.staging.collector import Collector
from edge_agent.staging.directories import Directories, RunDirectories
from edge_agent.staging.stager import Stager
from edge_agent.staging.tree_pool import Trees
from edge_agent.supervisor.protocol import OWN_MOUNTS
from edge_agent.supervisor.spec import Limits, StartSpec
from intertie.errors import IntertieError
from intertie.model.agent_session import StartRun
from intertie.model.pool import Device


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskSettings:
    """What every task of this node gets."""

    task_path: tuple[str, ...]
    uid_base: int
    log_bytes: int
    pids: int
    grace_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Parts:
    """What effects are carried out with."""

    directories: Directories
    trees: Trees
    keeping: Supervision
    link: RegionLink
    stager: Stager
    checkpoints: Checkpoints
    collector: Collector


class Outward:
    """See the module's text.

    Args:
        parts: what does the work.
        settings: what every task gets.
        devices: the node's accelerators by index.
        tell: takes the events that answer.
    """

    def __init__(
        self,
        parts: Parts,
        settings: TaskSettings,
        devices: Mapping[int, Device],
        tell: Callable[[object], None],
    ) -> None:
        self._parts = parts
        self._settings = settings
        self._devices = devices
        self._tell = tell
        self._work: dict[RunKey, asyncio.Task[None]] = {}
        self._broken: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def __call__(self, effects: Sequence[object]) -> None:
        """Carry out effects in order."""
        for effect in effects:
            self._carry_out(effect)

    def _carry_out(self, effect: object) -> None:
        parts = self._parts
        match effect:
            case ToRegion(session=link, message=message):
                parts.link.send(link, message)
            case StartProcess():
                self._launch(effect)
            case StopProcess():
                parts.keeping.halt(effect)
            case ExtendDeadline():
                parts.keeping.extend(effect)
            case MeasureUsage():
                parts.keeping.measure(effect)
            case Stage(key=key):
                self._begin(key, self._staged(effect))
            case TakeSnapshot(key=key):
                self._begin(key, self._looked(effect))
            case Collect(key=key):
                self._begin(key, self._collected(effect))
            case CancelStaging(key=key):
                self._end(key)
            case PurgeRun(key=key, n=n):
                self._forget(key, n)
            case _:
                raise AssertionError(f"nobody carries out a {type(effect).__name__}")

    def drop_work(self) -> None:
        """The core that asked for it is no more; a new one asks again."""
        for key in list(self._work):
            self._end(key)

    async def ended(self) -> None:
        """Return when stopped; raises what broke a work: a fault of ours, or it would be told."""
        await asyncio.shield(self._broken)

    async def stop(self) -> None:
        """End all work here; tasks go on under their supervisor."""
        self._broken.cancel()
        self._parts.checkpoints.close()
        running = list(self._work.values())
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)

    # --- processes -------------------------------------------------------------------------------

    def _launch(self, effect: StartProcess) -> None:
        try:
            directories = self._parts.trees.make(effect.key, effect.slot)
            spec = self._spec(effect, directories)
        except (IntertieError, OSError) as fault:
            refused = StartRejected(
                key=effect.key, retry=False, evidence={"staging": f"its directories: {fault}"}
            )
            self._tell(refused)
            return
        self._parts.keeping.launch(effect.key, spec, effect.supervisor)

    def _spec(self, effect: StartProcess, directories: RunDirectories) -> StartSpec:
        order, settings = effect.command, self._settings
        uid = self._parts.directories.uid(effect.slot)
        hello = self._parts.keeping.hello
        can_mount = hello is not None and OWN_MOUNTS in hello.features
        view = self._view(order, directories) if can_mount else View()
        account = create_account(uid, directories, can_mount=can_mount)
        environment = task_environment(
            order,
            directories,
            path=(*settings.task_path, SYSTEM_PATH, str(self._parts.directories.bin)),
            user=account.name,
            devices=self._devices,
            port=meeting_port(settings.uid_base, effect.slot),
        )
        return StartSpec(
            run=run_name(order.task, order.run),
            token=supervisor_token(order.token),
            argv=task_argv(order),
            env=environment,
            cwd=directories.work,
            stdout=directories.log("stdout"),
            stderr=directories.log("stderr"),
            log_bytes=settings.log_bytes,
            uid=uid,
            gid=uid,
            limits=Limits(
                memory_bytes=order.memory or None,
                cpu_millis=order.cpu or None,
                pids=settings.pids,
                disk_bytes=order.disk or None,
            ),
            timeout_ms=order.execution.timeout or None,
            deadline_boot_ns=effect.deadline_ns,
            grace_ms=settings.grace_ms,
            control_dir=directories.control,
            disk_dirs=tuple(directories.of_task()),
            tmp_dir=view.tmp_dir,
            shm_bytes=view.shm_bytes,
            hidden=view.hidden,
            etc_dir=account.etc_dir,
            tmp_link=directories.scratch,
        )

    def _view(self, order: StartRun, directories: RunDirectories) -> View:
        allotted = [self._devices[index] for index in order.devices if index in self._devices]
        outside = self._settings.task_path
        return own_view(directories.scratch, order.memory, allotted, outside=outside)

    def _forget(self, key: RunKey, n: int) -> None:
        self._end(key)
        self._parts.checkpoints.release(key)
        self._parts.keeping.forget(key, n)
        self._parts.trees.discard(key)

    # --- files -----------------------------------------------------------------------------------

    async def _staged(self, effect: Stage) -> None:
        self._tell(await self._parts.stager.stage(effect))

    async def _looked(self, effect: TakeSnapshot) -> None:
        saved = await self._parts.checkpoints.of(effect.key, effect.slot).next(effect)
        self._tell(SnapshotTaken(key=effect.key, saved=saved))

    async def _collected(self, effect: Collect) -> None:
        self._tell(await self._parts.collector.collect(effect))

    def _begin(self, key: RunKey, work: Coroutine[None, None, None]) -> None:
        self._end(key)
        task = asyncio.create_task(work)
        self._work[key] = task
        task.add_done_callback(lambda done: self._done(key, done))

    def _done(self, key: RunKey, task: asyncio.Task[None]) -> None:
        if self._work.get(key) is task:
            del self._work[key]
        if task.cancelled() or self._broken.done():
            return
        fault = task.exception()
        if fault is not None:
            self._broken.set_exception(fault)

    def _end(self, key: RunKey) -> None:
        task = self._work.pop(key, None)
        if task is not None:
            task.cancel()
