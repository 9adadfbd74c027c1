"""Append pending usage to the metering log.

The sequencer batches records and orders them with `regional.metering.sequence`. One
transaction writes the leaves, tiles, head and record IDs (rids), and deletes the pending rows.

It starts after the first handshake with the witness, and then keeps working if the federation is
unreachable. Before that handshake, and after a fork, records stay pending.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import Clock, FencedError, IdSource, StoreUnavailableError
from intertie.base.logs import logger
from intertie.billing.metering.log.note import NoteKey
from regional.metering.sequence import (
    LogState,
    SequencedBatch,
    next_heartbeat,
    next_key_rotation,
    sequence,
)
from regional.metering.store import LogStore, Pending
from serverlib.model.store import ConflictError

MAX_BATCH_RECORDS = 1_000
SALT_BYTES = 16
RETRY_S = 0.5
_RUN_PARTS = 3
"""The rid of a run's record starts with the task, the token and the rank."""

_log = logger(__name__)


class Sequencer:
    """The only writer of new records in the metering log.

    Args:
        log: The stored log.
        clock: Timestamps records.
        ids: Generates salts.
        batch_delay_ms: How long to wait for more records before a transaction.
        batch_size: Maximum records per transaction.
        heartbeat_ms: Interval between heartbeat records in an idle log.
        on_append: Receives each committed state.
        alarm: Receives the alarm kind when usage cannot become a record.
        log_keys: Returns all log keys, oldest first. Each change of the key gets a record.
    """

    def __init__(
        self,
        log: LogStore,
        clock: Clock,
        ids: IdSource,
        *,
        batch_delay_ms: int,
        batch_size: int = MAX_BATCH_RECORDS,
        heartbeat_ms: int,
        on_append: Callable[[LogState], None],
        alarm: Callable[[str], None],
        log_keys: Callable[[], Sequence[NoteKey]] = tuple,
    ) -> None:
        self._log_keys = log_keys
        self._log = log
        self._clock = clock
        self._ids = ids
        self._batch_delay_s = batch_delay_ms / 1000
        self._batch_size = batch_size
        self._heartbeat_ns = heartbeat_ms * 1_000_000
        self._on_append = on_append
        self._alarm = alarm
        self._wake = asyncio.Event()
        self._state: LogState | None = None
        self._spans: dict[str, tuple[int, int]] = {}
        self._written_ns = 0
        # Normally no pending row is in the log, because one transaction moves it there, and the
        # unique rids catch exceptions. Duplicates are looked up only after a start or an error.
        self._check_duplicates = True
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start sequencing. The log must already match the witness. Idempotent."""
        if self._task is None:
            self._task = asyncio.create_task(self._run(), name="sequencer")

    def stop_after_fork(self) -> None:
        """Stop appending until the process restarts, because the log has forked."""
        if self._task is not None:
            self._task.cancel()

    async def stop(self) -> None:
        """Stop the background task. Idempotent."""
        await cancel_and_wait(self._task)
        self._task = None
        self._state = None

    def wake(self) -> None:
        """Signal that there is pending usage or a new log key."""
        self._wake.set()

    async def _run(self) -> None:
        while True:
            try:
                full = await self.step()
            except ConflictError as conflict:
                # Some records are already in the log. Look them up before retrying.
                self._state, self._check_duplicates = None, True
                _log.warning("usage is already in the log", rid=conflict.claim.name)
                continue
            except (FencedError, StoreUnavailableError) as exc:
                # The outcome of the commit is unknown, so reload the log before retrying.
                self._state, self._check_duplicates = None, True
                _log.warning("could not write the metering log; retrying", error=str(exc))
                await asyncio.sleep(RETRY_S)
                continue
            if not full:
                await self._wait_for_batch()

    async def step(self) -> bool:
        """Append one batch of pending usage. Return True if more may be pending."""
        if self._state is None:
            self._state = await self._log.load()
            self._spans = await self._log.spans()
            self._written_ns = self._clock.now().boot_ns
            self._on_append(self._state)
        self._wake.clear()
        keys = self._log_keys()[self._state.key_rotations :]
        if len(keys) > 1:
            body = next_key_rotation(self._state, old_vkey=keys[0].vkey, new_vkey=keys[1].vkey)
            await self._append(self._state, [body], ())
            return True
        taken = await self._log.pending(self._batch_size)
        bodies = [row.body for row in taken]
        if not bodies:
            if self._clock.now().boot_ns - self._written_ns < self._heartbeat_ns:
                return False
            bodies = [next_heartbeat(self._state)]
        await self._append(self._state, bodies, taken)
        return len(taken) == self._batch_size

    async def _append(
        self, state: LogState, bodies: Sequence[bytes], taken: Sequence[Pending]
    ) -> None:
        now = self._clock.now()
        batch = sequence(
            state,
            bodies,
            recorded_ms=now.utc_ms,
            salts=self._salts(len(bodies)),
            known=await self._log.logged_digests([row.key for row in taken])
            if self._check_duplicates
            else {},
            spans=self._spans,
        )
        changed = self._changed_spans(batch, taken)
        await self._log.append(batch, taken, spans=changed, utc_ms=now.utc_ms)
        self._report_rejections(batch)
        for run, span in changed.items():
            if span is None:
                self._spans.pop(run, None)
            else:
                self._spans[run] = span
        self._state, self._written_ns = batch.state, now.boot_ns
        self._check_duplicates = False
        self._on_append(batch.state)

    def _salts(self, count: int) -> Sequence[str]:
        """Generate all salts in one call, because each call costs as much as building a leaf."""
        digits, width = self._ids.token_hex(SALT_BYTES * count), 2 * SALT_BYTES
        return [digits[i : i + width] for i in range(0, len(digits), width)]

    def _changed_spans(
        self, batch: SequencedBatch, taken: Sequence[Pending]
    ) -> dict[str, tuple[int, int] | None]:
        """Return the span rows to write. None deletes the span of a run that has ended."""
        changed: dict[str, tuple[int, int] | None] = {}
        ended: set[str] = set()
        for row in taken:
            parts = row.key.split("/", _RUN_PARTS)
            run = "/".join(parts[:_RUN_PARTS])
            if parts[-1] == "run_end":
                ended.add(run)
            elif run in batch.spans and batch.spans[run] != self._spans.get(run):
                changed[run] = batch.spans[run]
        for run in ended:
            changed.pop(run, None)
            if run in self._spans:
                changed[run] = None
        return changed

    def _report_rejections(self, batch: SequencedBatch) -> None:
        for kind, refusals in (("conflict", batch.conflicts), ("poison", batch.poison)):
            for refusal in refusals:
                self._alarm(f"usage_{kind}")
                _log.error(
                    "ALARM: usage could not be added to the metering log",
                    kind=kind,
                    rid=refusal.rid,
                    error=refusal.message,
                )

    async def _wait_for_batch(self) -> None:
        """Wait for pending usage or the next heartbeat. Usage starts a fixed batching delay."""
        due_s = (self._written_ns + self._heartbeat_ns - self._clock.now().boot_ns) / 1e9
        with suppress(TimeoutError):
            async with asyncio.timeout(max(0.0, due_s)):
                await self._wake.wait()
            await asyncio.sleep(self._batch_delay_s)
