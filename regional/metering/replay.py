"""Replay the metering log of a restored region, to find out what its runs did after the backup.

This runs after `recovery` has completed the log. The core interprets the result.
"""

from collections.abc import Callable, Sequence
from pathlib import Path

from intertie.base import lookup
from intertie.billing.metering import canonical
from regional.domain.core import RegionCore
from regional.domain.events import LogReplayed, NoFederation, RestoreDetected
from regional.domain.runs.replay import LogReplay
from regional.metering.store import LogStore
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.runtime import commit_unconfirmed_error
from serverlib.store.backup.archive import RESTORED

_SIZE_UNKNOWN = -1
"""The size that is reported when the log is not known to be behind the witness."""


class LogReplayer:
    """Reports a restore to the core and replays the recovered records.

    Args:
        commit_loop: Submits events to the core.
        log: The stored log.
        state: The state directory, where `intertie server backup restore` leaves a marker file.
        on_done: Called when the log matches the witness and the replay is committed.
    """

    def __init__(
        self,
        commit_loop: CommitLoop,
        log: LogStore,
        state: Path,
        on_done: Sequence[Callable[[], None]],
    ) -> None:
        self._commit_loop = commit_loop
        self._log = log
        self._mark = state / RESTORED
        self._on_done = on_done

    @property
    def is_pending(self) -> bool:
        """Whether the store was restored and the log has not been replayed yet."""
        copy = self._core().restore.markers.get(self._log.federation)
        return copy is not None and not copy.is_replayed

    async def start(self, *, is_standalone: bool) -> None:
        """Check for the restore marker. Call this before any node can connect.

        The own federation's log reports the restore, and the core then marks every partner too. So
        it must start before those of the partners. A standalone region has no witness to wait for,
        so it continues immediately.
        """
        if not self._log.federation and lookup.exists(self._mark):
            await self.on_behind(_SIZE_UNKNOWN)
            self._mark.unlink()
        if is_standalone:
            self._commit_loop.post(NoFederation())
            self._finish()

    async def on_behind(self, size: int) -> None:
        """Commit that the log has only `size` records. Call this before recovering the rest."""
        await self._commit_loop.call(
            lambda correlation_id: RestoreDetected(
                correlation_id=correlation_id, size=size, federation=self._log.federation
            )
        )

    async def on_ready(self) -> None:
        """Replay the log if needed, now that it matches the witness, then call `on_done`."""
        if self.is_pending:
            replay = await self._read()
            since, others = replay.known_runs(), replay.unknown_runs()
            await self._commit_loop.call(
                lambda correlation_id: LogReplayed(
                    correlation_id=correlation_id,
                    known_runs=since,
                    unknown_runs=others,
                    metered_until_ms=replay.metered_until_ms,
                    federation=self._log.federation,
                )
            )
        self._finish()

    def _finish(self) -> None:
        for step in self._on_done:
            step()

    async def _read(self) -> LogReplay:
        core = self._core()
        copy = core.restore.markers.get(self._log.federation)
        assert copy is not None, "the store was not restored"
        replay = core.log_replay(self._log.federation)
        if copy.size < 0:
            return replay  # The backup already had every cosigned record.
        async for page in self._log.leaves(copy.size, (await self._log.load()).size):
            for leaf in page:
                replay.add(canonical.parse(leaf))
        return replay

    def _core(self) -> RegionCore:
        core = self._commit_loop.runtime.core
        if core is None:
            raise commit_unconfirmed_error()
        assert isinstance(core, RegionCore), "expected a RegionCore"
        return core
