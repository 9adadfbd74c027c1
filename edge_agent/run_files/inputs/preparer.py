"""Fill the node's caches for runs that may come (ADR 40).

The region reserves nothing for a preparation, so it gets only what the node's runs do not use.
Nothing is journaled. After a crash, its directory is removed like that of any unknown run.
"""

import asyncio
import shutil
from collections.abc import Callable, Container, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from edge_agent.containment.bulkhead import Bulkhead
from edge_agent.domain.events import RunKey
from edge_agent.fingerprint.limits import available_memory_bytes
from edge_agent.node_disk.chunk_cache import ChunkCache
from edge_agent.node_disk.directories import LOGS, PRIVATE, Directories
from edge_agent.node_disk.directory_cache import DirectoryCache
from edge_agent.node_disk.preparation import Preparation
from edge_agent.node_disk.steps import StagingContext
from edge_agent.node_disk.trees import remove_tree
from edge_agent.run_files.inputs.stager import Stager
from edge_agent.run_files.transfer.blobs import enter_run
from edge_agent.run_files.transfer.secrets import RunSecrets
from edge_agent.run_files.transfer.workers import ProjectWorkers, current_workers
from edge_agent.sandbox.limits import MIN_TRANSFER_BYTES
from intertie.base.background import cancel_and_wait, wait_first
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import CallerError, IntertieError, Reason, error
from serverlib.model.agent_session import CancelPreparation, PreparationUpdate, PrepareRun, StartRun

MAX_ACTIVE = 4
MIN_FREE_MEMORY_BYTES = 512 << 20
MIN_FREE_DISK_BYTES = 1 << 30
_CHECK_S = 0.25
_REPORT_S = 2.0

_log = logger(__name__)

SendUpdate = Callable[[PreparationUpdate], None]


@dataclass(slots=True)
class _Job:
    request: PrepareRun
    preparation: Preparation
    send: SendUpdate
    is_snapshot_stale: asyncio.Event = field(default_factory=asyncio.Event)
    is_ready: bool = False

    def update(self) -> PreparationUpdate:
        command = self.request.command
        used_ms = self.preparation.cpu_used_ms()
        cpu_ms = used_ms["run.python"] + used_ms["run.build"]
        return PreparationUpdate(task=command.task, token=command.token, build_cpu_ms=cpu_ms)


class Preparer:
    """The preparations of one node. `live_runs` returns the commands of its real runs."""

    def __init__(
        self,
        stager: Stager,
        directories: Directories,
        cache: DirectoryCache,
        chunks: ChunkCache,
        secrets: RunSecrets,
        bulkhead: Bulkhead,
        live_runs: Callable[[], Sequence[StartRun]],
    ) -> None:
        self._stager = stager
        self._directories = directories
        self._cache = cache
        self._chunks = chunks
        self._secrets = secrets
        self._bulkhead = bulkhead
        self._live_runs = live_runs
        self._jobs: dict[RunKey, _Job] = {}
        self.active: dict[RunKey, asyncio.Task[None]] = {}

    def handle(self, message: PrepareRun | CancelPreparation, send: SendUpdate) -> None:
        """Apply a message of the region. `send` answers in the same session."""
        if isinstance(message, CancelPreparation):
            if job := self._jobs.get(RunKey(message.task, message.token)):
                job.preparation.cancelled.set()
            return
        key = RunKey(message.command.task, message.command.token)
        if key not in self._jobs:
            directory = Path(self._directories.for_run(key).root).name
            job = _Job(message, Preparation(directory, self._reserved_bytes), send)
            if len(self._jobs) >= MAX_ACTIVE or any(each.task == key.task for each in self._jobs):
                send(changed(job.update(), is_done=True, has_failed=True))
                return
            self._jobs[key] = job
            self.active[key] = asyncio.create_task(self._run(key, job))

    def on_staging(self, command: StartRun) -> None:
        """Stop fetching a task's snapshot if its real run now restores another one."""
        for key, job in self._jobs.items():
            if key.task == command.task and _manifest(job.request.command) != _manifest(command):
                job.is_snapshot_stale.set()

    def cancel(self, tasks: Container[str] | None = None) -> list[asyncio.Task[None]]:
        """Start to end the preparations of these tasks, or all, and return them."""
        keys = [key for key in self._jobs if tasks is None or key.task in tasks]
        for key in keys:
            self._jobs[key].preparation.cancelled.set()
        return [self.active[key] for key in keys]

    async def stop(self) -> None:
        """End all preparations."""
        await asyncio.gather(*self.cancel())

    def _reserved_bytes(self) -> int:
        return MIN_FREE_DISK_BYTES + sum(command.disk for command in self._live_runs())

    async def _run(self, key: RunKey, job: _Job) -> None:
        try:
            # The project's real runs keep their threads and transfer slots.
            current_workers.set(ProjectWorkers())
            enter_run(key)
            await self._prepare(key, job)
        except (IntertieError, OSError) as exc:
            # The message could quote a secret. The real run reports it, if it fails too.
            why = exc.reason.value if isinstance(exc, IntertieError) else exc.strerror
            _log.info("preparation failed", task=key.task, why=why)
        except Exception as exc:  # noqa: BLE001 - one task's input must not stop the agent
            self._bulkhead.report(str(key), "staging", exc)
        finally:
            del self._jobs[key]
            del self.active[key]
            self._secrets.discard(key)
            job.preparation.ended.set()
            job.send(changed(job.update(), is_done=True, has_failed=not job.is_ready))

    async def _prepare(self, key: RunKey, job: _Job) -> None:
        if self._is_node_short(MIN_TRANSFER_BYTES):
            return
        command = job.request.command
        memory = min(command.memory, available_memory_bytes() - MIN_FREE_MEMORY_BYTES)
        run = StagingContext(
            command=changed(command, memory=memory, devices=()),
            directories=self._directories.for_run(key),
            uid=None,
            progress=lambda _: None,
        )
        root = Path(run.directories.root)
        root.mkdir(PRIVATE)
        self._cache.preparations[key.task] = job.preparation
        try:
            (root / LOGS).mkdir()
            Path(run.directories.work).mkdir()
            await wait_first(
                self._fill(job, run), self._watch(job), job.preparation.cancelled.wait()
            )
        finally:
            await asyncio.to_thread(remove_tree, str(root))
            del self._cache.preparations[key.task]

    async def _fill(self, job: _Job, run: StagingContext) -> None:
        fetch = self._stager.prefetch_snapshot(run)
        snapshot = asyncio.create_task(wait_first(fetch, job.is_snapshot_stale.wait()))
        try:
            # Another node would not do better, for example if a step needs another secret.
            with suppress(CallerError):
                await self._stager.fill_caches(run)
            with suppress(IntertieError):
                await snapshot
        finally:
            await cancel_and_wait(snapshot)
        job.is_ready = True

    async def _watch(self, job: _Job) -> None:
        """Report the CPU time until the preparation must end."""
        clock = asyncio.get_running_loop().time
        reported_s = clock()
        limit_s = job.request.limit_ms / 1000
        deadline_s = clock() + limit_s
        max_cpu_ms = job.request.command.cpu * limit_s
        while not self._is_node_short():
            if clock() >= deadline_s or job.preparation.cpu_used_ms().total() > max_cpu_ms:
                raise error(Reason.DEADLINE_EXCEEDED, "The preparation has used up its time.")
            if clock() - reported_s >= _REPORT_S:
                reported_s = clock()
                job.send(job.update())
            await asyncio.sleep(_CHECK_S)

    def _is_node_short(self, needed_memory_bytes: int = 0) -> bool:
        memory = available_memory_bytes() - MIN_FREE_MEMORY_BYTES - needed_memory_bytes
        disk = shutil.disk_usage(self._directories.trees).free - self._reserved_bytes()
        disk += self._chunks.used_bytes  # They yield to runs.
        is_short = min(memory, disk) < 0
        if is_short:
            _log.info("no resources for a preparation", spare_memory=memory, spare_disk=disk)
        return is_short


def _manifest(command: StartRun) -> str:
    return command.checkpoint.manifest if command.checkpoint else ""
