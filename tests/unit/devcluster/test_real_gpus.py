"""A development cluster offers each real device once, on an agent that is large enough."""

from pathlib import Path

import pytest

from devcluster import configs
from devcluster.cluster import Cluster
from devcluster.layout import REGION
from edge_agent.config import CapacitySection
from tests.support.captures import ReplayedMachine, gpu_xml


def test_only_the_first_agent_has_the_machine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = ReplayedMachine(tmp_path, monkeypatch)
    machine.amd(1, 110000, 24_560)
    machine.nvidia(gpu_xml(0, "Tesla T4", 15_360))
    cluster = Cluster(tmp_path / "dev")
    cluster.describe()
    cluster.count_real_devices()

    def offered(name: str) -> tuple[int, int, int]:
        joined = cluster.layout.joined(REGION) / name
        joined.mkdir(parents=True, exist_ok=True)
        (joined / "config.toml").touch()
        table = configs.agent(cluster.layout, cluster.description, name)["capacity"]
        limits = CapacitySection.model_validate(table)
        for variable, value in configs.environment(cluster.description, name).items():
            monkeypatch.setenv(variable, value)
        return len(machine.capability().devices), limits.cpu_millis, limits.disk

    assert offered("agent-1") == (2, 0, 0)
    assert offered("agent-2") == (0, 2_000, 8 << 30)

    cluster.simulate_gpus("H100:1")
    cluster.count_real_devices()
    assert not cluster.description.real_devices
    assert not configs.environment(cluster.description, "agent-2")
