"""The agent of an ordinary node, which drains the node when the host shuts down.

SIGTERM stops only the agent, so that a restart leaves the tasks running. `DRAIN_SIGNAL` first
drains the node, with the same messages as a leaving pilot (docs/operate/run-a-region.md).

The agent also restarts itself when the self-test gives a new result, because all its components
depend on the node's devices. Its tasks keep running.
"""

import asyncio
import math
import os
import signal
from collections.abc import Sequence
from contextlib import suppress

from edge_agent.adapters.disk import read_disk
from edge_agent.app import Application
from edge_agent.devices.plugin import device_root
from edge_agent.domain.events import ExternalEffect, PreemptRuns, RunKey, ToRegion
from edge_agent.domain.run import Phase
from edge_agent.domain.settings import AgentSettings
from edge_agent.domain.shutdown import DrainProgress, DrainStep, next_step
from edge_agent.drivers.delegation import is_unit_restarting
from edge_agent.drivers.translate import may_be_node_fault
from edge_agent.selftest.checks import check_node
from edge_agent.selftest.trials import TrialSettings
from edge_agent.selftest.watcher import (
    MAX_INTERVAL_S,
    NodeState,
    NodeWatcher,
    describe_change,
    fault_under,
)
from intertie.base.background import wait_first
from intertie.base.interfaces import NS_PER_MS
from intertie.base.logs import logger
from intertie.base.timeouts import scaled
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.model.states import FailureClass
from serverlib.model.agent_session import AgentRunUpdate
from serverlib.model.pilots import PilotStatus
from serverlib.model.shutdown import DRAIN_SIGNAL, stop_timeout_s
from serverlib.runtime.runtime import LogEntry

_POLL_S = 0.1
_SUPERVISOR_TIMEOUT_S = 2.0
_MIN_FREE_BYTES = 64 << 20
_MAX_FAULT_CHARS = 300
_FIRST_FULL_TEST_S = scaled(60)
"""The full self-test takes seconds, so it does not delay the agent's start."""
_EXIT_S = 5
"""The part of the stop timeout that is kept for the agent's own exit."""
_TASK_SHARE = 2 / 3
"""The part of the stop timeout that tasks may use. The rest is for their uploads."""

_log = logger(__name__)


class HostAgent(Application):
    """An agent that runs as its own process, and therefore handles signals."""

    def __init__(self, settings: AgentSettings) -> None:
        super().__init__(settings)
        self._timeout_s = stop_timeout_s(is_root=os.geteuid() == 0)
        self._drain_requested = asyncio.Event()
        self._is_serving = False
        self._is_released = False
        self._watcher = NodeWatcher(
            self._check_node, str(device_root()), settings.images.cdi_directories
        )
        self._new_state: NodeState | None = None
        self._needs_full_test = settings.needs_full_test
        self._full_test_at_s = math.inf
        self._faults: dict[str, str] = {}

    @property
    def wants_restart(self) -> bool:
        """Whether the agent has stopped only because the node has changed."""
        return self._new_state is not None and not self._drain_requested.is_set()

    @property
    def next_settings(self) -> AgentSettings:
        """The settings with which the agent restarts itself."""
        failed = self.node.readiness.failures
        return changed(
            self.settings,
            had_sandbox=not self.node.support.sandbox,
            needs_full_test=self._needs_full_test,
            failed_devices=failed,
            failed_in_image=self.node.readiness.image_failures,
            host_faults=self._faults,
        )

    def _faults_by_run(self, state: NodeState) -> dict[str, str]:
        """A run keeps the sandbox that it started with, so it can fail long after the restart."""
        faults = {}
        for name in (str(run.key) for run in self.runs.all() if run.phase is not Phase.STAGING):
            if found := self.runs.named(name):
                fault = fault_under(found[1], self.node.support, state.support)
                if fault := fault or self.settings.host_faults.get(name, ""):
                    faults[name] = fault[:_MAX_FAULT_CHARS]
        return faults

    async def _check_host(self, key: RunKey) -> str:
        """If the host has changed, the restart cancels this call, and the next agent repeats it."""
        fault = await super()._check_host(key)
        if not fault:
            await wait_first(self._watcher.wait_for_check(), self._drain_requested.wait())
        return fault

    async def start(self) -> None:
        """Start the agent. A drain that is requested in the meantime begins afterwards."""
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.Signals[DRAIN_SIGNAL], self._drain_requested.set)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.Signals[DRAIN_SIGNAL]])
        await super().start()
        self._is_serving = True
        self._full_test_at_s = loop.time() + _FIRST_FULL_TEST_S

    async def ended(self) -> None:
        """Wait for a drain, a change of the node, or the end of a component. Raises its error."""
        await wait_first(
            self._drain_requested.wait(), self._node_changed(), self._component_stopped()
        )

    async def stop(self) -> None:
        """Stop the agent. If the node is shutting down, drain it and stop the supervisor first."""
        supervisor_pid = 0
        try:
            if self._is_serving and await self._is_shutting_down():
                await wait_first(self._drain(), self._component_stopped())
                supervisor_pid = await self._supervisor_pid()
        finally:
            self._is_serving = False
            if self._new_state is not None:
                self._faults = self._faults_by_run(self._new_state)
            await super().stop()
        if supervisor_pid:  # Only now, because a running agent would start another supervisor.
            with suppress(ProcessLookupError):
                os.kill(supervisor_pid, signal.SIGTERM)

    def _offered_state(self) -> NodeState:
        node = self.node
        support = node.readiness.limit(node.support)
        return NodeState(node.monitor.devices, support, frozenset(node.readiness.failures))

    async def _node_changed(self) -> None:
        offered = self._offered_state()
        self._new_state = await self._watcher.wait_for_change(offered, self._is_check_due)
        change = describe_change(offered, self._new_state)
        _log.warning("restarting, because the node has changed", change=change)
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, self._cancel_restart)

    def _cancel_restart(self) -> None:
        self._new_state = None

    def _is_check_due(self) -> bool:
        pending = self.node.readiness.pending
        can_compute = bool(pending) and not pending.isdisjoint(
            self.node.idle_devices(self._reporter)
        )
        is_full_test_due = asyncio.get_running_loop().time() >= self._full_test_at_s
        return can_compute or is_full_test_due or self.node.monitor.has_outdated_health()

    async def _check_node(self) -> NodeState:
        readiness = self.node.readiness
        disk = await asyncio.to_thread(read_disk, self.directories, _MIN_FREE_BYTES)
        if disk.is_exhausted:  # The test would fail, and so could a restart.
            return self._offered_state()
        await readiness.check(self.node.capability.devices, self.node.idle_devices(self._reporter))
        devices = await self.node.monitor.find_devices(self.directories.state)
        trials = TrialSettings.of(self.next_settings)
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._full_test_at_s or self.node.support.needs_full_test:
            self._full_test_at_s = now_s + MAX_INTERVAL_S
            trials = changed(trials, is_full=True)
        support = await check_node(trials, devices, self.directories.selftest)
        self._needs_full_test = support.needs_full_test
        return NodeState(devices, readiness.limit(support), frozenset(readiness.failures))

    def _release(self, effects: Sequence[ExternalEffect], logged: Sequence[LogEntry]) -> None:
        messages = (effect.message for effect in effects if isinstance(effect, ToRegion))
        updates = (message for message in messages if isinstance(message, AgentRunUpdate))
        for update in updates:
            if may_be_node_fault(update.evidence):
                self._watcher.request_check()
            failure_class = (update.diagnosis or update).failure_class
            if failure_class is FailureClass.ENVIRONMENT:
                self.node.readiness.request(self.node.capability.devices)
        super()._release(effects, logged)

    async def _component_stopped(self) -> None:
        try:
            await super().ended()
        except Exception:
            self._is_serving = False  # A drain needs all components.
            raise

    async def _is_shutting_down(self) -> bool:
        """Return whether a drain was requested, or the supervisor has received SIGTERM too.

        systemd stops a scope, such as a login or a terminal, with SIGTERM to all its processes.
        """
        if self._drain_requested.is_set():
            # Before version 244, systemd sends the same signal for a stop and a restart.
            return not await asyncio.to_thread(is_unit_restarting)
        assert self.supervisor.hello is not None, "`start` has waited for the hello"
        pid = self.supervisor.hello.pid
        await asyncio.sleep(_POLL_S)  # The processes are signalled one by one.
        with suppress(IntertieError, TimeoutError):
            async with asyncio.timeout(_SUPERVISOR_TIMEOUT_S):
                status = await self.supervisor.call("status", {})
            if self.supervisor.hello.pid == pid:
                return bool(status["draining"])
        # A supervisor without runs exits at once, and removes its socket. One that hangs does not.
        await asyncio.sleep(_POLL_S)
        return not (os.access(self._process.socket_path, os.F_OK) and _exists(pid))

    async def _drain(self) -> None:
        notice_ms = int(self._timeout_s * 1000 * _TASK_SHARE)
        _log.info("draining the node", runs=len(self.runs.all()), timeout_s=self._timeout_s)
        self.session.is_final = self._on_session_error
        self.session.announce(PilotStatus(leaving="it is shutting down", notice_ms=notice_ms))
        with suppress(TimeoutError):
            async with asyncio.timeout(self._timeout_s - _EXIT_S):
                await self._follow_drain()
        if unreported := [str(run.key) for run in self.runs.all()]:
            _log.warning("these runs will be reported after the next start", runs=unreported)
        else:
            _log.info("drained the node")

    async def _follow_drain(self) -> None:
        connected_ns = self._clock.now().boot_ns
        while True:
            await asyncio.sleep(_POLL_S)
            now_ns, runs = self._clock.now().boot_ns, self.runs.all()
            disconnected_ms = None
            if self.session.is_up.is_set():
                connected_ns = now_ns
            else:
                disconnected_ms = (now_ns - connected_ns) // NS_PER_MS
            state = DrainProgress(
                live_runs=sum(run.is_live for run in runs),
                runs=len(runs),
                disconnected_ms=disconnected_ms,
                is_released=self._is_released,
            )
            step = next_step(state)
            if step is DrainStep.EXIT:
                await self._commit_loop.wait_for_backlog(0)
                return
            if step is DrainStep.PREEMPT_RUNS:
                self._commit_loop.post(PreemptRuns(notice_ms=self.settings.grace_ms))

    def _on_session_error(self, cause: IntertieError) -> bool:
        self._is_released = cause.reason is Reason.BANNED
        return self._is_released

    async def _supervisor_pid(self) -> int:
        """Return the PID of the supervisor, which may be restarting, or 0 if none answers."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_SUPERVISOR_TIMEOUT_S):
                await self.supervisor.is_up.wait()
        hello = self.supervisor.hello
        return hello.pid if hello is not None and self.supervisor.is_up.is_set() else 0


def _exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError, PermissionError:  # The PID may belong to another user by now.
        return False
    return True
