"""Tells the core of a restored region what its log says of runs since the old copy was made.

The log on disk is whole again by then (`recovery`). Must not judge what it means: that is
`regional.domain.restore.reconciler`.
"""

from collections.abc import Callable, Sequence
from pathlib import Path

from intertie.metering import canonical
from intertie.runtime.commit_loop import CommitLoop
from intertie.runtime.runtime import commit_unconfirmed_error
from intertie.store.backup.archive import RESTORED
from regional.adapters.log.store import LogStore
from regional.domain.core import RegionCore
from regional.domain.events import LogReplayed, NoFederation, RestoreDetected
from regional.domain.restore.replay import LogReplay

_NO_FEWER = -1
"""Records of the log, as far as anybody knows: the witness says more."""


class Relearner:
    """See the module's text.

    Args:
        pump: the region's core.
        log: the log's rows.
        state: the state directory, where `intertie backup restore` leaves a mark.
        then: called when the log is what the witness knows, and the core has heard of it.
    """

    def __init__(
        self, pump: CommitLoop, log: LogStore, state: Path, then: Sequence[Callable[[], None]]
    ) -> None:
        self._pump = pump
        self._log = log
        self._mark = state / RESTORED
        self._then = then

    @property
    def waits(self) -> bool:
        """Whether our store is an older copy, and the log was not read yet."""
        copy = self._core().restore.marker
        return copy is not None and not copy.is_replayed

    async def begin(self, *, is_alone: bool) -> None:
        """Before any node is let in; `is_alone`: there is no witness, and no federation."""
        if self._mark.exists():
            await self.behind(_NO_FEWER)
            self._mark.unlink()
        if is_alone:
            self._pump.post(NoFederation())
            self._go_on()

    async def behind(self, size: int) -> None:
        """The witness knows more of our log than this: durable before the log is any longer."""
        await self._pump.call(
            lambda correlation_id: RestoreDetected(correlation_id=correlation_id, size=size)
        )

    async def ready(self) -> None:
        """The log is what the witness knows."""
        if self.waits:
            found = await self._read()
            since, others = found.known_runs(), found.unknown_runs()
            await self._pump.call(
                lambda correlation_id: LogReplayed(
                    correlation_id=correlation_id, known_runs=since, unknown_runs=others
                )
            )
        self._go_on()

    def _go_on(self) -> None:
        for step in self._then:
            step()

    async def _read(self) -> LogReplay:
        core = self._core()
        copy = core.restore.marker
        assert copy is not None, "read for an older copy only"
        found = LogReplay(core.runs.values())
        if copy.size < 0:
            return found  # the witness knew no more than the copy
        async for piece in self._log.leaves(copy.size, (await self._log.load()).size):
            for leaf in piece:
                found.add(canonical.parse(leaf))
        return found

    def _core(self) -> RegionCore:
        core = self._pump.runtime.core
        if core is None:
            raise commit_unconfirmed_error()
        assert isinstance(core, RegionCore), "the pump drives another core"
        return core
