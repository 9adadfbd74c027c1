"""Keep a run out of the queue until the region has fetched its checkpoint from another region.

The run stays QUEUED, so it holds no resources and is not billed. An adapter copies the blobs and
retries without limit. If it makes no progress for too long, or cannot succeed, the run returns to
the federation, which decides whether the task waits or restarts (docs/reference/checkpoints.md).

The run enters the queue when the rest of the transfer will take about as long as a restore, so that
the two overlap. Its nodes then wait for missing chunks, and for the end of the import.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS
from intertie.model.checkpoint_rates import MIN_MEASURED_BYTES, CheckpointRates
from intertie.model.pool import ResourceRequest
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.states import FailureClass, Outcome, Party, RunState, WaitReason
from intertie.model.task import Wait
from intertie.model.units import format_millis
from regional.domain.effects import EffectBuffer, ImportCheckpoint
from regional.domain.events import ImportEnded, ImportProgressed
from regional.domain.execution.controller import RunController
from regional.domain.pool.run_store import RunStore
from regional.domain.runs.checkpoints import needs_import
from regional.domain.runs.lifecycle import placement_age_ms
from regional.domain.runs.restore_status import RestoreStatus
from regional.domain.runs.run import RegionRank, StopIntent, key_of

_UNMEASURED_RESTORE_MS = 120_000
_START_MS = 5_000
"""A run needs about this long before its restore begins."""
_MAX_LATE_MS = 1_200_000
"""How much longer than its restore would take a placed run may wait for a slow source."""
_REPEAT_MS = 5_000
"""The request is repeated, because effects are lost when the core is reloaded."""


@dataclass(slots=True)
class _Import:
    """Times are boot_ns."""

    due_ns: int
    progress_ns: int
    done_bytes: int = 0
    problem: str = ""


@dataclass(eq=False)
class ImportingRuns:
    """Requests the imports, reports their progress, and ends those that stall for `stall_ms`."""

    region: str
    stall_ms: int
    effects: EffectBuffer
    runs: RunStore
    restore: RestoreStatus
    controller: RunController
    rates: Callable[[], CheckpointRates]

    def __post_init__(self) -> None:
        self.deadline: int | None = None
        """When the next request is due (boot_ns)."""
        self._imports: dict[str, _Import] = {}

    def on_run_change(self, run: RegionRank) -> None:
        """Start or stop tracking the run of a rank that was loaded or changed."""
        if run.checkpoint is None:
            return
        key, ranks = key_of(run.task, run.token.epoch), self.runs.ranks(run)
        is_waiting = len(ranks) == run.resources.nodes and all(
            may_import(rank) and not rank.restore.in_doubt for rank in ranks
        )
        if not (is_waiting and needs_import(ranks, self.region)):
            self._imports.pop(key, None)
        elif key not in self._imports:
            self.deadline = now_ns = self.effects.now.boot_ns
            self._imports[key] = _Import(due_ns=now_ns, progress_ns=now_ns)

    def arriving(self) -> Iterator[tuple[ResourceRequest, bool]]:
        """Yield the request of each run that will join the queue, and whether it is at home."""
        for key, state in self._imports.items():
            run = self.runs.by_key[key]
            if not (run.is_import_ending or state.problem):
                yield run.resources, run.request.at_home

    def tick(self) -> None:
        """Send the requests that are due, and give up on stalled imports."""
        now_ns = self.effects.now.boot_ns
        if self.deadline is None or now_ns < self.deadline:
            return
        for key, state in list(self._imports.items()):
            if state.due_ns > now_ns:
                continue
            run = self.runs.by_key[key]
            state.due_ns = now_ns + _REPEAT_MS * NS_PER_MS
            if self._may_be_running(run):
                state.progress_ns = now_ns
            elif now_ns - state.progress_ns < self.stall_ms * NS_PER_MS:
                self.effects.emit(ImportCheckpoint(run))
            else:
                stalled = f"no progress for {format_millis(self.stall_ms)}"
                self._give_up(run, f"{stalled}: {state.problem}" if state.problem else stalled)
        self.deadline = min((state.due_ns for state in self._imports.values()), default=None)

    def on_progress(self, event: ImportProgressed) -> None:
        """Report how far an import is, or what it waits for."""
        state = self._imports.get(event.key)
        if state is None:
            return
        run, now = self.runs.by_key[event.key], self.effects.now
        restore_ms = _restore_ms(event.total_bytes, self.rates())
        # A source that sends its last bytes very slowly must not occupy the nodes for ever.
        is_overdue = bool(run.node) and placement_age_ms(run, now) > restore_ms + _MAX_LATE_MS
        if event.done_bytes != state.done_bytes and not is_overdue:
            state.done_bytes = event.done_bytes
            state.progress_ns = now.boot_ns
        state.problem = event.problem
        if run.is_import_ending:
            # The node reports the progress now, but cannot know why its restore stands still.
            text = f"{_fetching(run)}: {event.problem}"
            if run.node and event.problem and text != run.message:
                self.controller.update(run, run.revised(message=text, redacted_message=text))
            return
        # A home is written in place, so its restore must not begin before it is verified.
        is_ending = _ends_within(event, restore_ms + _START_MS)
        if is_ending and not run.spec.workspace and not self._may_be_running(run):
            self._admit(run, is_import_ending=True)
            return
        wait = _wait(run, event.problem)
        rate = 0 if event.problem else event.bytes_per_s
        progress = StagingProgress(
            ProgressStep.FETCHING, "checkpoint", event.done_bytes, event.total_bytes, rate
        )
        if (wait, progress) != (run.wait, run.progress):
            # A new message is a task event. It stays, so that a flapping link causes only one.
            text = f"{_fetching(run)}: {event.problem}" if event.problem else run.redacted_message
            after = run.revised(wait=wait, progress=progress, message=text, redacted_message=text)
            self.controller.update(run, after)

    def on_ended(self, event: ImportEnded) -> None:
        """Admit a run to the queue if its snapshot has arrived. Otherwise end it."""
        if event.key not in self._imports or self._may_be_running(self.runs.by_key[event.key]):
            return
        run = self.runs.by_key[event.key]
        if event.snapshot is not None:
            self._admit(run, imported=event.snapshot)
        elif event.is_too_large:
            request = StopIntent(
                outcome=Outcome.FAILED,
                reason=f"the checkpoint at {_source(run)} is larger than resources.disk, and is "
                "kept; run intertie task retry with --set resources.disk=SIZE",
                cause=Party.TASK,
                failure_class=FailureClass.USER,
            )
            self.controller.stop(run, request)
        else:
            self._give_up(run, event.problem)

    def _admit(self, run: RegionRank, **fields: object) -> None:
        if not run.is_import_ending:
            fields |= {"wait": None, "progress": None}
        if run.node or not run.is_import_ending:
            fields |= {"message": "", "redacted_message": ""}
        for rank in self.runs.ranks(run):
            self.runs.save(rank, rank.revised(**fields))
        self.controller.sessions.report(self.runs.by_key[run.key])

    def _may_be_running(self, run: RegionRank) -> bool:
        """A run that is queued in a restored backup may have been placed afterwards."""
        return self.restore.is_restoring(run.federation) or self.restore.is_unconfirmed(run)

    def _give_up(self, run: RegionRank, problem: str) -> None:
        request = StopIntent(
            outcome=Outcome.EVICTED,
            reason=(
                f"{run.region_id(self.region)} could not fetch the checkpoint from "
                f"{_source(run)}: {problem}"
            ),
            cause=Party.REGION,
            failure_class=FailureClass.CHECKPOINT,
        )
        self.controller.stop(run, request)


def may_import(rank: RegionRank) -> bool:
    """Return whether a rank is in a state in which its checkpoint is still fetched."""
    return rank.state is RunState.QUEUED or (rank.is_import_ending and rank.is_live)


def _restore_ms(size: int, rates: CheckpointRates) -> int:
    """A restore that has waited for its source looks slow, so uploads count too."""
    rate = max(rates.restore, rates.upload)
    if not rate:
        return _UNMEASURED_RESTORE_MS
    restore_ms = 1000 * size // rate
    return restore_ms if rates.upload else min(restore_ms, _UNMEASURED_RESTORE_MS)


def _ends_within(event: ImportProgressed, within_ms: int) -> bool:
    if event.problem or event.total_bytes < MIN_MEASURED_BYTES:
        return False
    return 1000 * (event.total_bytes - event.done_bytes) < within_ms * event.bytes_per_s


def _source(run: RegionRank) -> str:
    origin = run.request.checkpoint_origin
    assert origin is not None, "only a checkpoint with an origin is imported"
    return origin.region


def _fetching(run: RegionRank) -> str:
    return f"fetching the checkpoint from {_source(run)}"


def _wait(run: RegionRank, problem: str) -> Wait:
    return Wait(
        reason=WaitReason.CHECKPOINT,
        detail=f"{_fetching(run)}, interrupted: {problem}" if problem else _fetching(run),
        since_ms=run.request.queued_ms,
        next="gets a node when the checkpoint has arrived",
    )
