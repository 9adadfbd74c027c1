"""Dispatch the core's external effects after their commit."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextvars import copy_context
from functools import partial
from typing import assert_never
from weakref import WeakValueDictionary

from edge_agent.adapters.health import DeviceHealth
from edge_agent.adapters.quiet_stops import QuietStops
from edge_agent.adapters.region.session import SessionToRegion
from edge_agent.containment.bulkhead import Bulkhead
from edge_agent.containment.crashes import CrashRecords
from edge_agent.domain.events import (
    CancelStaging,
    Collect,
    Collected,
    EventSink,
    ExtendDeadline,
    ExternalEffect,
    LimitUploads,
    MeasureUsage,
    PurgeRun,
    RunKey,
    ScheduleProcessStop,
    SetProcessTimeout,
    ShortenDeadlines,
    SnapshotBlocked,
    Stage,
    StagingAdvanced,
    StagingFailed,
    StartProcess,
    StartRejected,
    StopProcess,
    TakeSnapshot,
    ToRegion,
)
from edge_agent.drivers.base import TaskDriver
from edge_agent.node_disk.progress import (
    ProgressReporter,
    ProgressSink,
    TransferWatch,
    current_watch,
)
from edge_agent.node_disk.trees import RunTrees
from edge_agent.run_files.checkpoints.snapshotter import CheckpointUploader
from edge_agent.run_files.inputs.stager import Stager
from edge_agent.run_files.outputs.collector import Collector
from edge_agent.run_files.transfer.blobs import enter_run
from edge_agent.run_files.transfer.secrets import RunSecrets
from edge_agent.run_files.transfer.transfers import FINISH_MS, Transfers
from edge_agent.run_files.transfer.workers import ProjectWorkers, current_workers
from intertie.base.background import cancel_and_wait
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.names import project_of
from intertie.model.telemetry import DiskProblem
from serverlib.model.evidence import Evidence
from serverlib.telemetry.cpu import step_context

_BLAMES_TASK = (Evidence.STAGING_USER, Evidence.STAGING_TRANSIENT)
_FINAL_UPLOAD_FACTOR = 6
"""A run that ended by itself waits this many times longer for its server than a stopped one."""


class EffectDispatcher:
    """Routes each effect to the region session, the task driver or a file transfer.

    A run has at most one file transfer in progress. A new one cancels the previous one. An
    unexpected exception in the work for a run fails only that run.
    """

    def __init__(
        self,
        *,
        session: SessionToRegion,
        driver: TaskDriver,
        trees: RunTrees,
        stager: Stager,
        secrets: RunSecrets,
        checkpoints: CheckpointUploader,
        transfers: Transfers,
        collector: Collector,
        health: DeviceHealth,
        disk_problem: Callable[[RunKey], Awaitable[DiskProblem | None]],
        site_outage: Callable[[Collect], Awaitable[str]],
        check_host: Callable[[RunKey], Awaitable[str]],
        drain_links: Callable[[RunKey], Awaitable[None]],
        bulkhead: Bulkhead,
        crashes: CrashRecords,
        post: EventSink,
    ) -> None:
        self._session = session
        self._driver = driver
        self._trees = trees
        self._stager = stager
        self._secrets = secrets
        self._checkpoints = checkpoints
        self._stops = QuietStops(driver, checkpoints.is_saving)
        self._remote = transfers
        self._collector = collector
        self._health = health
        self._disk_problem = disk_problem
        self._site_outage = site_outage
        self._check_host = check_host
        self._drain_links = drain_links
        self._bulkhead = bulkhead
        self._crashes = crashes
        self._post = post
        self._transfers: dict[RunKey, asyncio.Task[None]] = {}
        self._workers: WeakValueDictionary[str, ProjectWorkers] = WeakValueDictionary()
        self._is_stopped = False

    def dispatch(self, effects: Sequence[ExternalEffect]) -> None:
        """Start the effects in order, without waiting for them."""
        if self._is_stopped:  # The commit loop stops later. The next agent repeats this work.
            return
        for effect in effects:
            self._dispatch(effect)

    def _dispatch(self, effect: ExternalEffect) -> None:  # noqa: C901 - one case per effect
        match effect:
            case ToRegion():
                self._session.send(effect.session, effect.message)
            case StartProcess():
                with self._bulkhead.catch(effect.key, "start"):
                    self._start(effect)
            case StopProcess():
                self._stops.stop(effect)
                self._remote.limit(effect.key, effect.notice_ms + FINISH_MS)
            case ScheduleProcessStop():
                self._driver.schedule_stop(effect)
            case SetProcessTimeout():
                self._driver.set_timeout(effect)
            case LimitUploads():
                self._remote.limit(effect.key, FINISH_MS)
            case ShortenDeadlines():
                self._driver.shorten_deadlines(effect)
            case ExtendDeadline():
                self._driver.extend_deadline(effect)
            case MeasureUsage():
                self._driver.stats(effect)
            case Stage():
                self._start_transfer(effect, "staging", partial(self._stage, effect))
            case TakeSnapshot():
                self._start_transfer(effect, "snapshot", partial(self._take_snapshot, effect))
            case Collect():
                self._start_transfer(effect, "collection", partial(self._collect, effect))
            case CancelStaging():
                if effect.is_timed_out:
                    self._stager.mark_timed_out(effect.key)
                self._cancel_transfer(effect.key)
            case PurgeRun():
                with self._bulkhead.catch(effect.key, "removal"):
                    self._purge(effect)
            case _:
                assert_never(effect)

    def reset(self) -> None:
        """Prepare for a reloaded core: cancel all transfers and have the driver list its runs."""
        for key in list(self._transfers):
            self._cancel_transfer(key)
        self._driver.recover()

    async def stop(self) -> None:
        """Cancel all transfers. Tasks keep running under the supervisor."""
        if not self._is_stopped:
            self._is_stopped = True
            self._crashes.close()
        self._stops.close()
        self._checkpoints.close()
        self._secrets.close()
        await self._health.stop()
        await cancel_and_wait(*self._transfers.values())

    def _start(self, effect: StartProcess) -> None:
        """Start a run with its secrets. After a restart of the agent they must be fetched again."""
        try:
            values = self._secrets.get_nowait(effect.command)
        except IntertieError as exc:
            self._post(
                StartRejected(key=effect.key, retry=False, evidence={Evidence.STAGING: str(exc)})
            )
            return
        if values is None or not self._health.may_start(effect):
            self._post(StartRejected(key=effect.key, retry=True))
            return
        record = self._crashes.for_run(effect.key, effect.slot)
        record.check()
        with record:
            self._driver.start(changed(effect, secrets=values) if values else effect)
        record.reset()

    def _purge(self, effect: PurgeRun) -> None:
        self._cancel_transfer(effect.key)
        self._crashes.release(effect.key)
        self._checkpoints.release(effect.key)
        self._remote.release(effect.key)
        self._secrets.discard(effect.key)
        self._health.discard(effect.key)
        self._driver.destroy(effect)
        self._trees.discard(effect.key)

    async def _stage(self, effect: Stage) -> None:
        result = await self._stager.stage(effect, self._post)
        if isinstance(result, StagingFailed) and (problem := await self._disk_problem(effect.key)):
            result = changed(result, message=problem.value, evidence=Evidence.NODE_DISK)
        if isinstance(result, StagingFailed) and result.evidence in _BLAMES_TASK:
            await self._check_host(effect.key)  # After a change, the next agent stages it again.
        if isinstance(result, StagingFailed) and effect.command.execution.build is not None:
            await self._collector.send_build_log(effect.command)
        self._post(result)

    def _report_waits(self, key: RunKey, progress: ProgressSink = lambda _: None) -> None:
        current_watch.set(
            TransferWatch(lambda why: self._post(SnapshotBlocked(key=key, reason=why)), progress)
        )

    async def _take_snapshot(self, effect: TakeSnapshot) -> None:
        self._report_waits(effect.key)
        self._post(await self._checkpoints.for_run(effect).upload_next(effect))

    async def _collect(self, effect: Collect) -> None:
        self._remote.limit(effect.key, _FINAL_UPLOAD_FACTOR * FINISH_MS)
        # Ask before the uploads, which can take long.
        problem = None if effect.succeeded else await self._disk_problem(effect.key)
        outage = "" if problem else await self._site_outage(effect)
        reporter = ProgressReporter(
            lambda latest: self._post(StagingAdvanced(key=effect.key, progress=latest))
        )
        try:
            with reporter as progress:
                self._report_waits(effect.key, progress)
                collected = await self._collector.collect(effect)
        except OSError as exc:
            message = self._bulkhead.report(str(effect.key), "collection", exc)
            collected = Collected(key=effect.key, internal_error=message, warning=message)
        if effect.succeeded and (collected.output_error or collected.internal_error):
            problem = await self._disk_problem(effect.key)
        if not effect.is_evicted:
            await self._drain_links(effect.key)
        is_explained = problem or outage or effect.evidence.keys() - {Evidence.LEFTOVERS}
        if collected.diagnosis and not (is_explained or collected.diagnosis.is_verified):
            collected = changed(collected, host_fault=await self._check_host(effect.key))
        self._post(changed(collected, disk_problem=problem, site_outage=outage))

    def _start_transfer(
        self, effect: Stage | TakeSnapshot | Collect, step: str, work: Callable[[], Awaitable[None]]
    ) -> None:
        key = effect.key
        self._cancel_transfer(key)
        record = self._crashes.for_run(key, effect.slot)
        context = copy_context()
        context.run(step_context.set, record)
        project = project_of(key.task)
        workers = self._workers.setdefault(project, ProjectWorkers())
        context.run(current_workers.set, workers)
        context.run(enter_run, key)
        on_error = partial(self._fail_collection, key) if isinstance(effect, Collect) else None

        async def transfer() -> None:
            with self._bulkhead.catch(key, step, on_error):
                record.check()
                await work()
                record.reset()

        task = self._transfers[key] = asyncio.create_task(transfer(), context=context)
        task.add_done_callback(partial(self._on_transfer_done, key))

    def _fail_collection(self, key: RunKey, message: str) -> None:
        self._post(Collected(key=key, internal_error=message, warning=message))

    def _on_transfer_done(self, key: RunKey, task: asyncio.Task[None]) -> None:
        if self._transfers.get(key) is task:
            del self._transfers[key]

    def _cancel_transfer(self, key: RunKey) -> None:
        task = self._transfers.pop(key, None)
        if task is not None:
            task.cancel()
