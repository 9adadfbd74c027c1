"""Sample the activity of each run, and report the runs that make no progress."""

import asyncio
import os
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice

from edge_agent.containment.bulkhead import Bulkhead
from edge_agent.domain.events import ConditionChanged, EventSink, ProgressChanged, RunKey
from edge_agent.domain.progress import (
    ActivitySample,
    DeviceUse,
    ProcessActivity,
    describe_stall,
    has_progress,
)
from edge_agent.drivers import translate
from edge_agent.drivers.supervisor_session import SupervisorSession
from edge_agent.node_disk.directories import Directories, RunDirectories
from edge_agent.run_files.contents.shared import sharing_status
from edge_agent.supervisor.logs import LogReader
from edge_agent.supervisor.machine import procfs
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.base.logs import logger
from intertie.errors import IntertieError
from intertie.model.devices import DeviceSample
from intertie.model.run_conditions import ConditionKind
from serverlib.model.agent_session import StartRun

_TICK_S = 1.0
_MAX_INTERVAL_MS = 5_000
_WARNING_MS = 5 * 60_000
"""The time without progress before a warning."""
_FROZEN_WARNING_MS = 5_000
"""A frozen rank is reported early, so that the region knows of it when the other ranks time out."""
_MAX_FILES = 1_000
_IO_COUNTER = re.compile(rb"[rw]char: (\d+)")
_log = logger(__name__)


@dataclass(slots=True)
class _History:
    """The recent activity of one run.

    Attributes:
        progress_ms: The time of its last progress, on the boot clock.
        stuck: By process state, the PIDs that were in that state in every sample since then.
        reported: The process state and overdue flag of the last reported stall, or None for
            progress. The initial value matches neither, so that the first result is always sent.
    """

    last: ActivitySample
    progress_ms: int
    stuck: Mapping[str, set[int]] = field(default_factory=dict)
    reported: tuple[str, bool] | None = ("unknown", False)
    device_use: DeviceUse = field(default_factory=DeviceUse)


@dataclass(eq=False)
class HangDetector:
    """Posts `ProgressChanged` and `ConditionChanged`. The region decides whether to restart a run.

    Attributes:
        running: Returns the start commands of the runs that have processes.
        device_samples: Returns the latest readings by device index.
        dump_stacks: Returns the stacks of some of a run's processes, by host PID.
    """

    running: Callable[[], Iterable[StartRun]]
    supervisor: SupervisorSession
    directories: Directories
    device_samples: Callable[[], Mapping[int, DeviceSample]]
    dump_stacks: Callable[[StartRun, Sequence[int]], Awaitable[str]]
    clock: Clock
    post: EventSink
    bulkhead: Bulkhead
    _histories: dict[RunKey, _History] = field(default_factory=dict)

    async def run(self) -> None:
        """Check the runs until cancelled."""
        while True:
            await asyncio.sleep(_TICK_S)
            commands = {RunKey(command.task, command.token): command for command in self.running()}
            self._histories = {key: h for key, h in self._histories.items() if key in commands}
            for key, command in commands.items():
                with self.bulkhead.catch(key, "hang detection"):
                    try:
                        await self._check(key, command)
                    except (OSError, IntertieError) as error:
                        _log.debug("cannot check for progress", run=str(key), error=repr(error))

    async def _check(self, key: RunKey, command: StartRun) -> None:
        timeout_ms, history = command.hang_timeout_ms, self._histories.get(key)
        warning_ms = min(_WARNING_MS, timeout_ms // 2 or _WARNING_MS)
        now_ms = self.clock.now().boot_ns // NS_PER_MS
        if history and now_ms - history.last.at_ms < min(_MAX_INTERVAL_MS, warning_ms // 4):
            return
        sample = await self._sample(key, command)
        if history is None:
            self._histories[key] = _History(sample, sample.at_ms)
            return
        only_serves = sharing_status(self.directories.for_run(key)).outlives_command
        if only_serves or has_progress(history.last, sample, command):
            history.progress_ms, history.stuck = sample.at_ms, {}
        else:
            now_in = {state: sample.pids_in(state) for state in "TD"}
            history.stuck = {s: pids & history.stuck.get(s, pids) for s, pids in now_in.items()}
        history.last = sample
        if (unused := history.device_use.update(sample, may_idle=command.may_idle)) is not None:
            self.post(ConditionChanged(key=key, kind=ConditionKind.DEVICE_UNUSED, detail=unused))
        await self._report(key, command, history, warning_ms)

    async def _report(
        self, key: RunKey, command: StartRun, history: _History, warning_ms: int
    ) -> None:
        stalled_ms = history.last.at_ms - history.progress_ms
        state = next((state for state, pids in history.stuck.items() if pids), "")
        warning_ms = min(warning_ms, _FROZEN_WARNING_MS) if state == "T" else warning_ms
        is_stalled = stalled_ms >= warning_ms and bool(state or not command.may_idle)
        is_overdue = is_stalled and 0 < command.hang_timeout_ms <= stalled_ms
        status = (state, is_overdue) if is_stalled else None
        if status == history.reported:
            return
        history.reported, stall = status, None
        if is_stalled:
            since_ms = self.clock.now().utc_ms - stalled_ms
            stack = await self.dump_stacks(
                command, sorted(history.stuck.get(state) or history.last.processes)
            )
            stall = describe_stall(state, stalled_ms // 1000 * 1000, since_ms, stack)
        self.post(ProgressChanged(key=key, stall=stall, is_overdue=is_overdue))

    async def _sample(self, key: RunKey, command: StartRun) -> ActivitySample:
        reply = await self.supervisor.call("processes", translate.run_fields(key, command.run))
        processes = await asyncio.to_thread(_read_processes, reply["pids"])
        written = await asyncio.to_thread(_written, self.directories.for_run(key))
        devices = self.device_samples()
        return ActivitySample(
            at_ms=self.clock.now().boot_ns // NS_PER_MS,
            written=written,
            processes=processes,
            devices=tuple(devices[index] for index in command.devices if index in devices),
        )


def _read_processes(pids: Iterable[int]) -> dict[int, ProcessActivity]:
    return {
        process.pid: ProcessActivity(
            process.state,
            process.cpu_ticks * 1000 // procfs.TICKS_PER_SECOND,
            sum(map(int, _IO_COUNTER.findall(procfs.read_private(process.pid, "io")))),
        )
        for process in filter(None, map(procfs.read_proc, pids))
    }


def _written(directories: RunDirectories) -> tuple[int, ...]:
    """Return the sizes of the logs, and the time of the latest checkpoint or output file."""
    newest_ns = 0
    pending = [directories.out, directories.checkpoint]
    remaining = _MAX_FILES
    while pending and remaining:
        with suppress(OSError), os.scandir(pending.pop()) as entries:
            for entry in islice(entries, remaining):
                remaining -= 1
                newest_ns = max(newest_ns, entry.stat(follow_symlinks=False).st_ctime_ns)
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
    return (newest_ns, *(LogReader(directories.log(name)).end() for name in ("stdout", "stderr")))
