"""Sample the usage of each run, for the console's plots and the idle timeout of workspaces."""

import asyncio
import os
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice

from edge_agent.domain import idle
from edge_agent.domain.events import EventSink, IdleChanged, RunKey
from edge_agent.domain.run import NodeRun
from edge_agent.drivers import translate
from edge_agent.drivers.exec import ExecProcess
from edge_agent.drivers.stats import StatsReader
from edge_agent.drivers.supervisor_session import SupervisorSession
from edge_agent.run_files.directories import Directories
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.staging.bulkhead import Bulkhead
from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.agent_session import StartRun
from intertie.model.debug import HISTORY_INTERVAL_MS, HISTORY_SAMPLES, RankStats
from intertie.model.run_conditions import ConditionKind, find_condition
from intertie.model.units import format_millis

_TICK_S = 1.0
_WALL = 'for t in /dev/pts/[0-9]*; do printf "\\a\\r\\n%s\\r\\n" "$0" > "$t" & done; wait'
_WALL_TIMEOUT_S = 10
_MAX_TERMINALS = 256
_MAX_PROCESSES = 16


@dataclass(slots=True)
class _Activity:
    """One run. `used_ms` is on the boot clock, and `typed_ns` is a time of its terminals."""

    run: NodeRun
    used_ms: int
    typed_ns: int = 0
    is_warned: bool = False
    history: deque[RankStats] = field(default_factory=lambda: deque(maxlen=HISTORY_SAMPLES))


@dataclass(eq=False)
class ActivityMonitor:
    """Posts `IdleChanged`. Its state is in memory, so a restart also restarts the idle timeout."""

    running: Callable[[], Iterable[tuple[NodeRun, StartRun]]]
    stats: StatsReader
    supervisor: SupervisorSession
    sandbox: Sandbox
    directories: Directories
    clock: Clock
    post: EventSink
    bulkhead: Bulkhead
    _runs: dict[RunKey, _Activity] = field(default_factory=dict)

    def history(self, key: RunKey) -> Sequence[RankStats]:
        """Return the samples of a run, oldest first."""
        return self._runs[key].history if key in self._runs else ()

    def on_use(self, key: RunKey) -> None:
        """Record that a user has done something in a run."""
        if key in self._runs:
            self._runs[key].used_ms = self._now_ms()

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
                    self._runs.setdefault(key, _Activity(run, self._now_ms())).run = run
                    if key not in watchers or watchers[key].done():
                        watchers[key] = asyncio.create_task(self._watch(key, command))
        finally:
            await cancel_and_wait(*watchers.values())

    async def _watch(self, key: RunKey, command: StartRun) -> None:
        timeout_ms = command.workspace.idle_timeout if command.workspace else 0
        window_ms = max(1_000, min(HISTORY_INTERVAL_MS, timeout_ms // 4 or HISTORY_INTERVAL_MS))
        history = self._runs[key].history
        before = None
        with self.bulkhead.catch(key, "usage sampling"), suppress(OSError, IntertieError):
            while True:
                sample = await self.stats.read(command, window_ms / 1000)
                at_ms = self.clock.now().utc_ms // HISTORY_INTERVAL_MS * HISTORY_INTERVAL_MS
                if not history or history[-1].measured_ms < at_ms:
                    history.append(changed(sample, measured_ms=at_ms))
                if idle.has_load(before or sample, sample, shares_device=command.device_share > 0):
                    self.on_use(key)
                if timeout_ms:
                    await self._check_idle(self._runs[key], timeout_ms)
                before = sample

    async def _check_idle(self, activity: _Activity, timeout_ms: int) -> None:
        key = activity.run.key
        reply = await self.supervisor.call("processes", translate.run_fields(key, activity.run.n))
        typed_ns = await asyncio.to_thread(_last_keystroke_ns, reply["pids"])
        if typed_ns != activity.typed_ns:
            activity.typed_ns = typed_ns
            self.on_use(key)
        warning_ms = idle.warning_ms(timeout_ms)
        left_ms = activity.used_ms + timeout_ms - self._now_ms()
        # A stop would lose the files that cannot be saved.
        unsaved = find_condition(activity.run.conditions, ConditionKind.CHECKPOINT_FAILING)
        is_idle = left_ms <= warning_ms and not unsaved
        is_overdue = is_idle and activity.is_warned and left_ms <= 0
        self.post(IdleChanged(key=key, is_idle=is_idle, is_overdue=is_overdue))
        was_warned = activity.is_warned
        activity.is_warned = is_idle
        if is_idle and not was_warned:
            activity.used_ms += warning_ms - left_ms  # The user gets the whole warning period.
            text = f"This workspace is idle. It stops in {format_millis(warning_ms)}"
            await self._write_to_terminals(key, f"intertie: {text} unless you press Enter.")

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

    def _now_ms(self) -> int:
        return self.clock.now().boot_ns // NS_PER_MS


def _last_keystroke_ns(pids: Iterable[int]) -> int:
    """Return when a terminal of the sandbox was last read, as w(1) does. Blocks."""
    newest_ns = 0
    for pid in sorted(pids)[:_MAX_PROCESSES]:
        directory = f"/proc/{pid}/root/dev/pts"
        with suppress(OSError):
            if os.path.samefile(directory, "/dev/pts"):  # noqa: PTH121 - both are strings
                continue  # The container's runtime sees the terminals of the host.
            with os.scandir(directory) as entries:
                for entry in islice(entries, _MAX_TERMINALS):
                    if entry.name.isdigit():
                        newest_ns = max(newest_ns, entry.stat(follow_symlinks=False).st_atime_ns)
    return newest_ns
