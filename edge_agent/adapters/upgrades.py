"""The agent's part in the upgrade of a bundle. It only reports; a timer of the host installs."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec

from edge_agent.adapters.region.session import SessionToRegion
from edge_agent.domain.settings import AgentSettings
from edge_agent.drivers.supervisor_session import SupervisorSession
from intertie.base.programs import commands_directory, running_build
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.pool import NodeCapability
from serverlib.model.upgrades import (
    OUTCOME_FILE,
    PIN_FILE,
    REPORT_DETAIL,
    SESSION_PROBE_FILE,
    UpgradeOutcome,
    UpgradeReport,
)

_INTERVAL_S = 3


class UpgradeMonitor:
    """Reports the state of upgrades, and replaces an old supervisor when the node is empty."""

    def __init__(self, settings: AgentSettings) -> None:
        self._pin = Path(settings.identity_dir, PIN_FILE)
        self._state = Path(settings.state_dir)
        self._build = running_build()
        self._report = self._read()

    def advertise(self, node: NodeCapability) -> NodeCapability:
        """Add the report to the capability of a node that runs a bundle."""
        if not self._build:
            return node
        report = msgspec.json.encode(self._report).decode()
        return changed(node, probe_details={**node.probe_details, REPORT_DETAIL: report})

    async def run(
        self, session: SessionToRegion, supervisor: SupervisorSession, is_empty: Callable[[], bool]
    ) -> None:
        """Run until cancelled. Without a bundle, return at once."""
        while self._build:
            await asyncio.sleep(_INTERVAL_S)
            if (report := await asyncio.to_thread(self._read)) != self._report:
                self._report = report
                session.reconnect()
            elif session.is_up.is_set():
                with suppress(OSError):
                    await asyncio.to_thread((self._state / SESSION_PROBE_FILE).unlink)
            with suppress(IntertieError, OSError):  # The supervisor has just ended.
                is_due = is_empty() and await asyncio.to_thread(self._is_outdated, supervisor)
                if is_due and await supervisor.replace_if(is_empty):
                    session.reconnect()  # The hello says what the supervisor can do.

    def _is_outdated(self, supervisor: SupervisorSession) -> bool:
        # During a trial, the old agent may return, and it may not understand a newer supervisor.
        if supervisor.hello is None or commands_directory().resolve().parent.name != self._build:
            return False
        mappings = Path(f"/proc/{supervisor.hello.pid}/maps").read_bytes()
        return f"/versions/{self._build}/".encode() not in mappings and b"/versions/" in mappings

    def _read(self) -> UpgradeReport:
        pin = ""
        outcome = UpgradeOutcome()
        with suppress(OSError, ValueError):
            pin = self._pin.read_text().strip()
        with suppress(OSError, msgspec.DecodeError):
            data = (self._state / OUTCOME_FILE).read_bytes()
            outcome = msgspec.json.decode(data, type=UpgradeOutcome)
        return UpgradeReport(build=self._build, pin=pin, outcome=outcome)
