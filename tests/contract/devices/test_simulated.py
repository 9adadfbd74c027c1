"""Faults that `intertie dev fault` injects, as the agent's monitor sees them."""

from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from devcluster.cluster import Cluster
from devcluster.faults import inject
from edge_agent.devices.monitor import DeviceMonitor
from intertie.errors import IntertieError
from intertie.model.devices import DeviceEvent
from serverlib.rules.capability.simulated import Simulation
from tests.support.waiting import eventually


@pytest.fixture
def cluster(tmp_path: Path) -> Cluster:
    """A cluster that is described but not started."""
    cluster = Cluster(tmp_path / "dev")
    cluster.describe(2)
    cluster.simulate_gpus("A100:6@40GiB,none")
    return cluster


async def test_faults_appear_and_clear(
    cluster: Cluster,
    start_monitor: Callable[..., Awaitable[DeviceMonitor]],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "1,2,3,4,GPU-simulated-n-5")
    state, directory = cluster.layout.root, str(cluster.layout.process("agent-1"))
    monitor = await start_monitor(Simulation(devices="A100:6@40GiB", node="n", state_dir=directory))
    assert {d.index: d.memory >> 30 for d in monitor.devices.by_plugin["simulated"]} == (
        dict.fromkeys(range(1, 6), 40)
    )
    events: list[DeviceEvent] = []
    monitor.subscribe(events.append)
    faults = [("xid", "48"), ("xid", "79"), ("ecc",), ("overheat",), ("lost",), ("throttle",)]
    for device, fault in enumerate(faults):
        inject(state, "agent-1", *fault, device=device)
    inject(state, "agent-1", "set", "foreign_memory=39GiB", "power_w=nan")
    await eventually(lambda: len(events) == 5)
    codes = [event.code for event in sorted(events, key=lambda event: event.device)]
    assert codes == ["xid-79", "ecc-growth", "overheating", "lost", "throttling"]
    assert (monitor.samples()[1].processes, monitor.samples()[1].power_w) == ({1: 39 << 30}, None)

    inject(state, "agent-1", "clear")
    await eventually(lambda: not any(each.conditions for each in monitor.samples().values()))
    assert len(events) == 5


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("agent-2", "lost"), "has simulated devices"),
        (("agent-1", "melt"), "no fault"),
        (("agent-1", "xid"), "needs one number"),
        (("agent-1", "lost", "3"), "takes no value"),
        (("agent-1", "set"), "READING=VALUE"),
        (("agent-1", "set", "power_w=much"), "not a number"),
        (("no-such-task", "kill"), "has no process"),
    ],
)
def test_invalid_fault_is_rejected(cluster: Cluster, arguments: list[str], message: str) -> None:
    with pytest.raises(IntertieError, match=message):
        inject(cluster.layout.root, *arguments)
