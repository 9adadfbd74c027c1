"""Scheduled backups of a running server.

Each backup runs in a child process. It therefore does not compete for the server's interpreter, and
a shutdown need not wait for it.
"""

import asyncio
import pickle
import sys
from asyncio.subprocess import PIPE
from contextlib import suppress
from pathlib import Path

from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.errors import IntertieError
from serverlib.config import ServiceSettings
from serverlib.store.backup.record import read_record
from serverlib.telemetry.metrics import BACKUP_FAILING, BACKUP_TIME
from serverlib.telemetry.registry import Metrics

RETRY_MS = 300_000
SLOW_MS = 3_600_000
"""A backup that takes this long, and longer than the interval, is reported as failing."""

_log = logger(__name__)


class BackupSchedule:
    """Makes the backups that the `[backup]` section asks for, if any.

    Attributes:
        succeeded_ms: The UTC time of the last scheduled backup, or 0.
        failure: Why the last attempt failed, or empty.
    """

    def __init__(self, config: ServiceSettings, clock: Clock, metrics: Metrics) -> None:
        self.config = config
        self.succeeded_ms = 0
        self.failure = ""
        self._clock = clock
        self._metrics = metrics
        self._task: asyncio.Task[None] | None = None
        self._is_requested = asyncio.Event()

    def start(self) -> None:
        """Start the schedule. The first backup is made now, unless a recent one exists."""
        url = self.config.backup.url.rstrip("/")
        if not url:
            return
        record = read_record(self.config.state_dir)
        if Path(record.location).parent == Path(url):
            self.succeeded_ms = record.created_ms
        self._export()
        self._task = asyncio.create_task(self._run(), name="scheduled backups")

    async def stop(self) -> None:
        """Stop the schedule, and abandon a backup in progress. Idempotent."""
        await cancel_and_wait(self._task)
        self._task = None

    def request(self) -> None:
        """Make the next backup now, because the server has new keys."""
        self._is_requested.set()

    async def _wait(self, wait_ms: int) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_ms / 1000):
                await self._is_requested.wait()
        self._is_requested.clear()

    async def _run(self) -> None:
        every_ms = self.config.backup.every
        age_ms = self._clock.now().utc_ms - self.succeeded_ms
        if 0 <= age_ms < every_ms:
            await self._wait(every_ms - age_ms)
        while True:
            now_ms = self._clock.now().utc_ms
            slow_s = max(SLOW_MS, every_ms) / 1000
            timer = asyncio.get_running_loop().call_later(slow_s, self._report_slow)
            try:
                self.failure = await self._back_up(now_ms)
            except (IntertieError, OSError) as exc:
                self.failure = exc.message if isinstance(exc, IntertieError) else str(exc)
            finally:
                timer.cancel()
            if self.failure:
                _log.error("backup failed; will retry", error=self.failure)
            else:
                self.succeeded_ms = now_ms
                _log.info("backup saved", url=self.config.backup.url)
            self._export()
            await self._wait(min(every_ms, RETRY_MS) if self.failure else every_ms)

    async def _back_up(self, now_ms: int) -> str:
        """Run the job. Return why it failed, or an empty string."""
        from serverlib.store.backup.source import find_source  # It loads tomlkit.

        source = await asyncio.to_thread(find_source, self.config)
        command = (sys.executable, "-P", "-m", "serverlib.store.backup.job")
        job = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=PIPE)
        assert job.stdin is not None, "it was started with a pipe"
        try:
            if not job.stdin.is_closing():  # uvloop raises RuntimeError if the job has ended.
                job.stdin.write(pickle.dumps((source, now_ms)))
                job.stdin.close()
            output, crash = await job.communicate()
        finally:
            with suppress(ProcessLookupError):
                job.kill()
            await job.wait()
        if job.returncode == 0:
            return ""
        lines = (output or crash).decode(errors="replace").splitlines()
        return lines[-1] if lines else f"the backup process ended with code {job.returncode}"

    def _report_slow(self) -> None:
        """Report a hung disk or server. The backup continues, because it may only be large."""
        self.failure = "it has not finished in time, and is still running"
        self._export()

    def _export(self) -> None:
        self._metrics.gauge(BACKUP_TIME).set(self.succeeded_ms / 1000)
        self._metrics.gauge(BACKUP_FAILING).set(bool(self.failure))
