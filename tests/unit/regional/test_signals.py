"""PCIe congestion, heat and node forecasts change placements, and the reasons name them."""

import pytest

from intertie.base.values import changed
from intertie.model.spec import Accelerators, Gang, Resources, RunSpec, TaskSpec
from intertie.model.telemetry import DeviceTelemetry, NodeTelemetry
from intertie.model.validate import resource_requests
from regional.domain.placement.placer import RankPlacement
from regional.domain.placement.signals import NO_SIGNALS
from regional.domain.pool.load import assess_signals
from serverlib.model.agent_session import Heartbeat
from serverlib.rules.capability.simulated import simulated_devices
from tests.support.regional import CAPABILITY, TIMING, Region

NODES = ("n1", "n2", "n3")


@pytest.fixture
def pool(region: Region) -> Region:
    region.restart(timing=changed(TIMING, forecast_step_ms=4_000))
    region.connect_federation()
    for node in NODES:
        region.attach(node, capability=changed(CAPABILITY, devices=simulated_devices("T4:4", node)))
    return region


def readings(*indices: int, **values: float) -> NodeTelemetry:
    return NodeTelemetry(
        devices=tuple(changed(DeviceTelemetry(index=i), **values) for i in indices)
    )


def report(pool: Region, node: str, telemetry: NodeTelemetry) -> None:
    pool.from_node(node, Heartbeat(seq=1, telemetry=telemetry))


def place(pool: Region, nodes: int = 1) -> tuple[RankPlacement, ...]:
    resources = Resources(accelerators=Accelerators(count=1))
    spec = TaskSpec(run=RunSpec(command=("true",)), resources=resources, gang=Gang(nodes=nodes))
    return pool.core.pool.available().find(changed(resource_requests(spec)[0], requires=()))


@pytest.mark.parametrize(
    ("telemetry", "name"),
    [
        (readings(0, 2, pcie=0.8), "PCIe congestion"),
        (readings(0, 1, 2, 3, thermal_headroom=6), "low thermal headroom"),
        (NodeTelemetry(coolant_headroom=0), "low coolant headroom"),
    ],
)
def test_a_signal_is_a_preference(pool: Region, telemetry: NodeTelemetry, name: str) -> None:
    assert place(pool)[0].node == "n1"
    report(pool, "n1", telemetry)
    for ranks in (place(pool), place(pool, 2)):
        assert "n1" not in [rank.node for rank in ranks]
        assert f"avoided node n1 ({name})" in ranks[0].reason
    assert f"{name} 1.00" in next(r.reason for r in place(pool, 3) if r.node == "n1")
    report(pool, "n1", NodeTelemetry())
    assert place(pool)[0].node == "n1", "a reading that has become unknown gives no signal"


def test_a_run_gets_a_device_below_another_pcie_switch(pool: Region) -> None:
    report(pool, "n1", readings(1, pcie=0.9))
    (rank,) = place(pool)
    assert (rank.node, rank.devices) == ("n1", (2,))
    assert "avoided devices with PCIe congestion" in rank.reason


def test_a_signal_ends_only_well_below_its_limit() -> None:
    signals, seen = NO_SIGNALS, []
    for pcie in (0.6, 0.7, 0.6, 0.5):
        signals = assess_signals(readings(0, pcie=pcie), simulated_devices("T4:1"), signals)
        seen.append(bool(signals.congested))
    assert seen == [False, True, True, False]


def test_partitions_count_the_traffic_of_their_card_once() -> None:
    devices = simulated_devices("A100:1/3")
    assert assess_signals(readings(0, 1, 2, pcie=0.3), devices, NO_SIGNALS) == NO_SIGNALS


def load_steps(pool: Region, loads: list[float]) -> list[str]:
    """Give n1 one load for each step, and return the placement's reason in each second."""
    reasons = []
    for load in loads:
        for _ in range(4):
            report(pool, "n1", NodeTelemetry(io_pressure=load))
            pool.advance_ms(1_000)
            pool.renew()
            for node in NODES:
                pool.heartbeat(node)
            reasons.append(place(pool)[0].reason)
    return reasons


def test_a_forecast_acts_only_while_it_beats_the_last_value(pool: Region) -> None:
    bursts = load_steps(pool, [0.8, 0.8, 0.0] * 20)
    assert not any("forecast" in reason for reason in bursts[:40]), "it has no record yet"
    assert any("avoided node n1 (load forecast)" in reason for reason in bursts[-12:])
    assert not any("forecast" in reason for reason in load_steps(pool, [0.0] * 10)[-20:])


def test_the_end_of_a_steady_load_is_no_reason_to_avoid_a_node(pool: Region) -> None:
    assert not any("forecast" in reason for reason in load_steps(pool, [0.8] * 20 + [0.0] * 3))
