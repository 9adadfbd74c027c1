"""Let a save end before SIGTERM, because most programs die of the signal at once.

The wait does not move the end of the notice. The supervisor knows both times, so the deadline also
holds if the agent dies.
"""

import asyncio
from collections.abc import Callable

from edge_agent.domain.events import RunKey, ScheduleProcessStop, StopProcess
from edge_agent.drivers.base import TaskDriver
from edge_agent.supervisor.machine.linux import boot_ns
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed

_POLL_S = 0.1
_LAG_NS = 500 * NS_PER_MS
"""The supervisor waits this much longer, so that the request with the reason is first."""
_MIN_NOTICE_MS = 2_000
_MIN_LEFT_NS = 10_000 * NS_PER_MS
"""What looks like a save may never end, and the program may need some time after SIGTERM."""


class QuietStops:
    """Handles `StopProcess` effects. `is_saving` says whether a run is in the middle of a save."""

    def __init__(self, driver: TaskDriver, is_saving: Callable[[RunKey], bool]) -> None:
        self._driver = driver
        self._is_saving = is_saving
        self._waiting: dict[RunKey, tuple[ScheduleProcessStop, asyncio.TimerHandle]] = {}

    def stop(self, request: StopProcess) -> None:
        """Stop a run now, or when its save has ended. A repetition can only shorten the times."""
        key = request.key
        now_ns = boot_ns()
        notice_ns = request.notice_ms * NS_PER_MS
        may_wait = request.may_wait and request.notice_ms >= _MIN_NOTICE_MS and self._is_saving(key)
        if not may_wait and key not in self._waiting:
            self._driver.stop(request)
            return
        kill_at_ns = now_ns + notice_ns
        left_ns = min(notice_ns // 2, max(notice_ns // 5, _MIN_LEFT_NS))
        term_at_ns = kill_at_ns - left_ns + _LAG_NS if may_wait else now_ns
        if key in self._waiting:
            earlier, timer = self._waiting[key]
            timer.cancel()
            term_at_ns = min(term_at_ns, earlier.term_at_ns)
            kill_at_ns = min(kill_at_ns, earlier.kill_at_ns)
        times = ScheduleProcessStop(key, request.n, term_at_ns, kill_at_ns)
        if may_wait:
            self._driver.schedule_stop(times)
        self._check(request, times)

    def close(self) -> None:
        """Leave the waiting runs to the supervisor."""
        for _, timer in self._waiting.values():
            timer.cancel()

    def _check(self, request: StopProcess, times: ScheduleProcessStop) -> None:
        if boot_ns() < times.term_at_ns - _LAG_NS and self._is_saving(request.key):
            timer = asyncio.get_running_loop().call_later(_POLL_S, self._check, request, times)
            self._waiting[request.key] = times, timer
        else:
            self._waiting.pop(request.key, None)
            left_ms = max(0, times.kill_at_ns - boot_ns()) // NS_PER_MS
            self._driver.stop(changed(request, notice_ms=left_ms))
