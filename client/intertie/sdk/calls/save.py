"""Take a snapshot of a running task now (docs/tasks/checkpoints.md, "Save now")."""

import asyncio
from collections.abc import Awaitable, Callable

from intertie.api.federation.v1.debug_service_pb2 import DebugStart, SaveStatus
from intertie.base.background import cancel_and_wait
from intertie.errors import IntertieError, Reason, error
from intertie.formats.run_status import format_status
from intertie.model.task import Task
from intertie.model.units import format_millis
from intertie.sdk.calls.concurrency import run_concurrently
from intertie.sdk.calls.debug import active_run, debug_session
from intertie.sdk.connection import Connection

SAVE_TIMEOUT_S = 600.0
_POLL_S = 0.5
_REPEAT_S = 3.0
"""The ranks of one round get their verdicts within this time."""


class CheckpointSave:
    """One call of `Client.save_checkpoint`. `refresh` reads the task again."""

    def __init__(
        self,
        connection: Connection,
        task: Task,
        refresh: Callable[[], Awaitable[Task]],
        on_status: Callable[[str], None],
    ) -> None:
        self._connection = connection
        self._name = str(task.name)
        self._run = active_run(task)
        self._refresh = refresh
        self._on_status = on_status
        self._status = ""
        self._ranks = range(len(self._run.nodes) or 1)
        self._saved: dict[int, SaveStatus] = {}
        self._ended: set[int] = set()

    async def wait(self, timeout_s: float) -> Task:
        """Save all ranks, and return the task once it shows the snapshot."""
        saving = asyncio.create_task(run_concurrently(map(self._save_rank, self._ranks)))
        try:
            async with asyncio.timeout(timeout_s):
                while True:
                    await asyncio.sleep(_POLL_S)
                    task = await self._report()
                    if saving.done():
                        saving.result()
                    if self._is_answered and self._shows_snapshot(task):
                        return task
        except TimeoutError:
            raise error(
                Reason.WAIT_TIMED_OUT,
                f"No snapshot of {self._name} was committed within {timeout_s:g} s.",
                remedy="The task keeps running. See `intertie task show`, or raise --timeout.",
            ) from None
        finally:
            await cancel_and_wait(saving)

    @property
    def _is_answered(self) -> bool:
        return bool(self._saved) and len(self._saved.keys() | self._ended) == len(self._ranks)

    def _shows_snapshot(self, task: Task) -> bool:
        steps = [status.step for status in self._saved.values() if status.is_committed]
        ref = task.checkpoint
        if not steps and ref is None:
            raise self._nothing_to_save()
        if ref is None:
            return False
        return not steps or (ref.token.epoch.n, ref.step) >= (self._run.n, max(steps))

    async def _report(self) -> Task:
        task = await self._refresh()
        status = format_status(task.run.conditions, None) if task.run else ""
        if status and status != self._status:
            self._on_status(status)
        self._status = status
        return task

    async def _save_rank(self, rank: int) -> None:
        """Repeat until all ranks are saved, because each commit needs a snapshot of every rank.

        A rank whose older snapshot was waiting for this one finishes a round later.
        """
        while not self._is_answered:
            try:
                status = await self._request(rank)
            except IntertieError as exc:
                if exc.reason is not Reason.WRONG_STATE or len(self._ended) + 1 == len(self._ranks):
                    raise
                self._ended.add(rank)  # The region uses the last snapshot of a finished rank.
                return
            if status.is_failing:
                message = f"The files of {self._name} cannot be saved."
                raise error(Reason.WRONG_STATE, message, remedy="See why: intertie task show.")
            if not status.step:
                raise self._nothing_to_save()
            self._saved.setdefault(rank, status)
            await asyncio.sleep(_REPEAT_S)

    async def _request(self, rank: int) -> SaveStatus:
        start = DebugStart(task=self._name, run=self._run.n, rank=rank, save={})
        status = SaveStatus()
        async for response in debug_session(self._connection, start, b""):
            if response.save.delay_ms > 0:
                delay = format_millis(max(response.save.delay_ms // 1000, 1) * 1000)
                self._on_status(f"the run's upload limit delays the snapshot by {delay}")
            elif response.HasField("save"):
                status = response.save
        return status

    def _nothing_to_save(self) -> IntertieError:
        return error(
            Reason.NOT_FOUND,
            f"{self._name} has nothing to save.",
            remedy="Submit it with --checkpoint, or let it write to $INTERTIE_CHECKPOINT_DIR.",
        )
