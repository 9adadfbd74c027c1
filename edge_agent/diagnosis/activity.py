"""Sample the usage of each run, for the console's plots and the idle timeout of workspaces."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from edge_agent.containment.bulkhead import Bulkhead
from edge_agent.diagnosis.use_signs import read_signs
from edge_agent.domain import idle
from edge_agent.domain.events import ConditionChanged, EventSink, IdleChanged, RunKey
from edge_agent.domain.run import NodeRun
from edge_agent.drivers.exec import ExecProcess
from edge_agent.drivers.stats import StatsReader
from edge_agent.node_disk.directories import Directories
from edge_agent.sandbox.runtime import Sandbox
from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.formats.run_status import format_condition
from intertie.model.debug import (
    HISTORY_INTERVAL_MS,
    HISTORY_SAMPLES,
    RankStats,
    SessionKind,
    UseKind,
)
from intertie.model.run_conditions import ConditionKind, RunCondition, find_condition
from intertie.model.units import format_millis, format_size
from serverlib.model.agent_session import StartRun

_TICK_S = 1.0
_WALL = 'for t in /dev/pts/[0-9]*; do printf "\\a\\r\\n%s\\r\\n" "$0" > "$t" & done; wait'
_WALL_TIMEOUT_S = 10
_FULL_DISK = 0.9
_REST_FACTOR = 50
"""Until a workspace seems idle, reading its files takes at most 2% of the time."""


@dataclass(slots=True)
class _Activity:
    """One run. Times are on the boot clock."""

    run: NodeRun
    used_ms: int
    last_use: UseKind = UseKind.START
    warned_ms: int = 0
    read_ms: int = 0
    read_due_ms: int = 0
    signs: dict[UseKind, int] = field(default_factory=dict)
    seen: idle.SeenMessages = field(default_factory=set)
    history: deque[RankStats] = field(default_factory=lambda: deque(maxlen=HISTORY_SAMPLES))


@dataclass(eq=False)
class ActivityMonitor:
    """Posts `IdleChanged`. Its state is in memory, so a restart also restarts the idle timeout."""

    running: Callable[[], Iterable[tuple[NodeRun, StartRun]]]
    stats: StatsReader
    sandbox: Sandbox
    directories: Directories
    clock: Clock
    post: EventSink
    bulkhead: Bulkhead
    _runs: dict[RunKey, _Activity] = field(default_factory=dict)

    def history(self, key: RunKey) -> Sequence[RankStats]:
        """Return the samples of a run, oldest first."""
        return self._runs[key].history if key in self._runs else ()

    def on_use(self, key: RunKey, kind: UseKind | None) -> None:
        """Record that a run is being used, unless `kind` is None."""
        if kind is not None and key in self._runs:
            self._runs[key].used_ms = self.now_ms()
            self._runs[key].last_use = kind

    def with_last_use(self, key: RunKey, stats: RankStats) -> RankStats:
        """Add what last counted as use of a run, and when."""
        if (activity := self._runs.get(key)) is None:
            return stats
        return changed(stats, last_use=activity.last_use, idle_ms=self.now_ms() - activity.used_ms)

    def detector(self, key: RunKey, kind: SessionKind) -> idle.InputDetector:
        """Return the detector for a new session of a run."""
        seen = self._runs[key].seen if key in self._runs else set()
        return idle.InputDetector(kind, seen, self.now_ms())

    async def run(self) -> None:
        """Watch the runs until cancelled."""
        watchers: dict[RunKey, asyncio.Task[None]] = {}
        try:
            while True:
                await asyncio.sleep(_TICK_S)
                running = {run.key: (run, command) for run, command in self.running()}
                for key in watchers.keys() - running.keys():
                    await cancel_and_wait(watchers.pop(key))
                    del self._runs[key]
                for key, (run, command) in running.items():
                    self._runs.setdefault(key, _Activity(run, self.now_ms())).run = run
                    if key not in watchers or watchers[key].done():
                        watchers[key] = asyncio.create_task(self._watch(key, command))
        finally:
            await cancel_and_wait(*watchers.values())

    async def _watch(self, key: RunKey, command: StartRun) -> None:
        activity = self._runs[key]
        history = activity.history
        before = None
        with self.bulkhead.catch(key, "usage sampling"), suppress(OSError, IntertieError):
            while True:
                quarter_ms = _timeout_ms(activity.run, command) // 4 or HISTORY_INTERVAL_MS
                window_ms = max(1_000, min(HISTORY_INTERVAL_MS, quarter_ms))
                sample = await self.stats.read(command, window_ms / 1000)
                at_ms = self.clock.now().utc_ms // HISTORY_INTERVAL_MS * HISTORY_INTERVAL_MS
                if not history or history[-1].measured_ms < at_ms:
                    history.append(changed(sample, measured_ms=at_ms))
                if command.workspace is not None:
                    is_shared = command.device_share > 0
                    self.on_use(
                        key, idle.load_of(before or sample, sample, shares_device=is_shared)
                    )
                    await self._check_limits(activity.run, command, sample)
                    await self._check_idle(activity, command)
                before = sample

    async def _check_limits(self, run: NodeRun, command: StartRun, sample: RankStats) -> None:
        used = sample.disk_bytes or 0
        is_full = 0 < command.disk * _FULL_DISK < used
        details = {
            ConditionKind.DISK_FULL: f"it has {format_size(command.disk)}" if is_full else "",
            ConditionKind.OOM_KILLED: str(sample.oom_kills or ""),
        }
        for kind, detail in details.items():
            self.post(ConditionChanged(key=run.key, kind=kind, detail=detail))
            condition = RunCondition(kind=kind, detail=detail)
            if detail and condition not in run.conditions:
                await self._write_to_terminals(run.key, f"intertie: {format_condition(condition)}")

    async def _read_signs(self, activity: _Activity, *, ignore: UseKind | None = None) -> None:
        key = activity.run.key
        started_ms = self.now_ms()
        signs = await asyncio.to_thread(read_signs, self.directories.for_run(key))
        activity.read_due_ms = started_ms + (self.now_ms() - started_ms) * _REST_FACTOR
        for kind, value in signs.items():
            change = value - activity.signs.get(kind, value)
            if idle.shows_use(kind, change, started_ms - activity.read_ms) and kind is not ignore:
                self.on_use(key, kind)
        activity.signs = signs
        activity.read_ms = started_ms

    async def _check_idle(self, activity: _Activity, command: StartRun) -> None:
        key = activity.run.key
        now_ms = self.now_ms()
        timeout_ms = _timeout_ms(activity.run, command)
        warning_ms = idle.warning_ms(timeout_ms)
        idle_since_ms = now_ms - timeout_ms + warning_ms
        # A stop would lose the files that cannot be saved.
        unsaved = find_condition(activity.run.conditions, ConditionKind.CHECKPOINT_FAILING)
        may_stop = timeout_ms > 0 and not unsaved
        if now_ms >= activity.read_due_ms or (may_stop and activity.used_ms <= idle_since_ms):
            await self._read_signs(activity)
        is_idle = may_stop and activity.used_ms <= idle_since_ms
        # The user gets the whole warning period.
        is_overdue = is_idle and 0 < activity.warned_ms <= now_ms - warning_ms
        self.post(IdleChanged(key=key, is_idle=is_idle, is_overdue=is_overdue))
        if not is_idle:
            activity.warned_ms = 0
        elif not activity.warned_ms:
            activity.warned_ms = now_ms
            text = f"This workspace is idle. It stops in {format_millis(warning_ms)}"
            await self._write_to_terminals(key, f"intertie: {text} unless you press Enter.")
            await self._read_signs(activity, ignore=UseKind.OUTPUT)  # The warning is output too.

    async def _write_to_terminals(self, key: RunKey, text: str) -> None:
        state_dir = self.directories.for_run(key).sandbox
        process = ExecProcess(None)
        try:
            async with asyncio.timeout(_WALL_TIMEOUT_S):
                await process.start(
                    self.sandbox.enter_command(state_dir, ["sh", "-c", _WALL, text])
                )
                await process.wait()
        finally:
            await process.close()

    def now_ms(self) -> int:
        """Return the time on the boot clock."""
        return self.clock.now().boot_ns // NS_PER_MS


def _timeout_ms(run: NodeRun, command: StartRun) -> int:
    if run.idle_timeout_ms is not None:
        return run.idle_timeout_ms
    return command.workspace.idle_timeout if command.workspace else 0
