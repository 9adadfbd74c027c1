"""Fixtures that give the plug-ins a simulated machine."""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest

from edge_agent.devices.monitor import DeviceMonitor
from edge_agent.devices.plugin import ROOT_VARIABLE
from intertie.base.background import cancel_and_wait
from intertie.base.clock import SystemClock
from serverlib.rules.capability.simulated import Simulation
from tests.support import fake_nvml
from tests.support.device_hosts import Host
from tests.support.native import NoCompilerError
from tests.support.waiting import eventually


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    host = Host(tmp_path / "root")
    monkeypatch.setenv(ROOT_VARIABLE, str(host.root))
    monkeypatch.setenv("PATH", f"{host.bin}:{os.environ['PATH']}")
    return host


@pytest.fixture(scope="session")
def nvml_library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    try:
        return fake_nvml.build(tmp_path_factory.mktemp("nvml"))
    except NoCompilerError:
        pytest.skip("no C compiler on this machine")


@pytest.fixture
def nvml(nvml_library: Path, host: Host, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The state file of the fake NVML, which subprocesses load."""
    host.nvidia_files(9)
    monkeypatch.setenv("LD_LIBRARY_PATH", str(nvml_library.parent))
    monkeypatch.setenv("FAKE_NVML_STATE", str(tmp_path / "nvml.state"))
    return tmp_path / "nvml.state"


@pytest.fixture
async def start_monitor() -> AsyncIterator[Callable[..., Awaitable[DeviceMonitor]]]:
    """A function that returns a running monitor once it has its first samples."""
    tasks = []

    async def start(simulation: Simulation | None = None) -> DeviceMonitor:
        monitor = DeviceMonitor(SystemClock(), simulation)
        await monitor.discover()
        tasks.append(asyncio.create_task(monitor.run()))
        count = sum(map(len, monitor.devices.by_plugin.values()))
        await eventually(lambda: len(monitor.samples()) == count)
        return monitor

    yield start
    await cancel_and_wait(*tasks)
