"""The agent of a pilot: it offers only its allocation, and leaves in order.

To leave, it reports that to the region. The region preempts its runs, which checkpoint and report
their usage as usual, and then closes the session. The pilot exits then, or when its time is up.
"""

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack

from edge_agent.adapters.region.connection import RegionConnection
from edge_agent.adapters.region.session import SessionToRegion
from edge_agent.app import Application
from edge_agent.devices.inventory import NodeDevices
from edge_agent.domain.events import ExternalEffect
from edge_agent.domain.settings import AgentSettings
from edge_agent.drivers.supervisor_process import SupervisorProcess
from edge_agent.pilot.config import PilotConfig
from edge_agent.pilot.identity import MemoryIdentity, MemoryRenewal
from intertie.base.background import wait_first
from intertie.base.interfaces import NS_PER_MS
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from serverlib.model.agent_session import AgentHello
from serverlib.model.pilots import PilotStatus
from serverlib.runtime.runtime import LogEntry

_POLL_S = 0.25
_TASK_SHARE, _REPORT_SHARE = 2 / 3, 0.95
"""The parts of the grace period after which tasks are killed, and after which the pilot exits."""

_log = logger(__name__)


class PilotAgent(Application):
    """One pilot. `started_ns` is the start of its job on the boot clock."""

    renewal_type = MemoryRenewal

    def __init__(
        self, settings: AgentSettings, pilot: PilotConfig, identity: MemoryIdentity, started_ns: int
    ) -> None:
        super().__init__(settings)
        self._pilot, self._memory_identity = pilot, identity
        self._final_grace_ms = min(pilot.grace, pilot.wall_time // 2)
        usable_ms = pilot.wall_time - self._final_grace_ms
        self._end_ms = pilot.wall_time and started_ns // NS_PER_MS + usable_ms
        self._busy_ms = self._connected_ms = self._now_ms
        self._leaving = ""
        self._is_signalled = False
        self._has_session = False
        self._after_stop = AsyncExitStack()
        self._kill_ms = 0
        self._done = asyncio.Event()
        self._failure: IntertieError | None = None

    @property
    def _now_ms(self) -> int:
        return self._clock.now().boot_ns // NS_PER_MS

    async def run(self) -> None:
        """Serve until the pilot has left. No process is alive afterwards.

        Raises:
            IntertieError: The pilot could not start, or the region is unreachable or refuses it.
        """
        try:
            await wait_first(self._serve(), self._done.wait())
        finally:
            await self.stop()
            await self._after_stop.aclose()
        if self._failure is not None:
            raise self._failure
        _log.info("left", reason=self._leaving)

    def on_signal(self) -> None:
        """Leave, because the owner's scheduler has sent SIGTERM."""
        self._is_signalled = True
        if self._leaving and self._has_session:
            self.session.announce(self._status())
        self._leave("the cluster's scheduler stopped it", self._pilot.grace)

    async def _serve(self) -> None:
        await self.start()
        self.session.is_final = self._on_session_error
        await wait_first(self.ended(), self._watch())

    async def _watch(self) -> None:
        while True:
            now_ms, cause = self._now_ms, self.session.last_error
            if self.session.is_up.is_set():
                self._connected_ms = now_ms
            is_preparing = bool(self._work.preparer.active)
            if self.runs.count() or is_preparing or not self.session.is_up.is_set():
                self._busy_ms = now_ms
            if now_ms - self._connected_ms > self._pilot.disconnect_timeout:
                message = f"The pilot lost its region: {cause.message if cause else 'no answer.'}"
                raise error(Reason.REGION_UNREACHABLE, message)
            if self._end_ms and now_ms >= self._end_ms:
                self._leave("its wall time is over", self._final_grace_ms)
            elif now_ms - self._busy_ms > self._pilot.idle:
                self._leave("it was idle", self._pilot.grace)
            await asyncio.sleep(_POLL_S)

    def _leave(self, reason: str, grace_ms: int) -> None:
        if self._leaving:
            return
        _log.info("leaving", reason=reason, grace_ms=grace_ms)
        self._leaving, self._kill_ms = reason, self._now_ms + int(grace_ms * _TASK_SHARE)
        asyncio.get_running_loop().call_later(grace_ms * _REPORT_SHARE / 1000, self._done.set)
        if self._has_session:
            self.session.announce(self._status())
        else:  # The signal came early in the start, so the region does not know this pilot.
            self._done.set()

    def _status(self) -> PilotStatus:
        notice_ms = int(self._final_grace_ms * _TASK_SHARE)
        if self._leaving:
            notice_ms = max(0, self._kill_ms - self._now_ms)
        return PilotStatus(
            remaining_ms=self._end_ms and max(1, self._end_ms - self._now_ms),
            leaving=self._leaving,
            is_planned=not self._is_signalled,
            notice_ms=notice_ms,
        )

    def _on_session_error(self, cause: IntertieError) -> bool:
        if cause.reason in (Reason.BANNED, Reason.CONFIG_INVALID):
            self._failure = None if self._leaving else cause
            self._done.set()
        return self._done.is_set()

    # --- where a pilot differs from other agents -------------------------------------------------

    def _load_identity(self) -> MemoryIdentity:
        return self._memory_identity

    def _make_supervisor(self) -> SupervisorProcess:
        """A running agent would start another supervisor, so it ends only after the agent."""
        process = super()._make_supervisor()
        self._after_stop.push_async_callback(process.shut_down)
        return process

    def _make_session(self, connection: RegionConnection) -> SessionToRegion:
        session = super()._make_session(connection)
        self._has_session = True
        return session

    def _hello(self) -> AgentHello:
        return changed(super()._hello(), pilot=self._status())

    def _release(self, effects: Sequence[ExternalEffect], logged: Sequence[LogEntry]) -> None:
        if self.runs.count():  # A short run can start and end between two polls.
            self._busy_ms = self._now_ms
        super()._release(effects, logged)

    async def _discover_devices(self) -> None:
        """Hide all devices from a job without GRES, for which Slurm sets no device variable."""
        allocated = self._pilot.devices
        if not allocated:
            self.node.monitor.devices = NodeDevices.hidden()
            return
        await super()._discover_devices()
        visible = sum(map(len, self.node.monitor.devices.by_plugin.values()))
        if visible != allocated:
            raise error(
                Reason.CONFIG_INVALID,
                f"The pilot was allocated {allocated} accelerators, but it sees {visible}.",
                remedy="Check the driver, and that the job gets CUDA_VISIBLE_DEVICES or the like. "
                "A privileged pod needs UUIDs in NVIDIA_VISIBLE_DEVICES, or all GPUs of its node.",
            )
