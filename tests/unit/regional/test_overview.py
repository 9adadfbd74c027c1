"""The samples of device use, and what each reader of the overview sees."""

import pytest

from intertie.base.codec import encode
from intertie.model.pool import NodeCapability
from intertie.model.pool_overview import DeviceHistory, DeviceTime, UserDeviceTime
from intertie.model.telemetry import DeviceTelemetry, NodeTelemetry
from intertie.model.units import DAY_MS, HOUR_MS
from regional.domain.overview.builder import OverviewBuilder
from regional.domain.overview.history import sample_pool, sum_histories
from serverlib.model.agent_session import StartRun
from tests.support.regional import Region, gpu_spec, gpus, sent

NOW_MS = 20_000 * DAY_MS


@pytest.fixture
def start(region: Region) -> StartRun:
    """A run with a busy device, an idle one, and one without readings."""
    region.connect_federation()
    capability = NodeCapability(
        cpu=4_000, memory=8 << 30, disk=64 << 30, architecture="x86_64", devices=gpus(3)
    )
    region.attach("n1", capability=capability)
    (command,) = sent(region.assign(gpu_spec(3))[1], StartRun)
    loads = (DeviceTelemetry(index=0, utilization=0.9), DeviceTelemetry(index=1, utilization=0.01))
    region.core.pool.nodes["n1"].telemetry = NodeTelemetry(devices=loads)
    return command


def test_only_a_measured_device_of_a_running_task_is_idle(region: Region, start: StartRun) -> None:
    nodes = region.core.pool.nodes.values()
    staging = sample_pool(nodes, {}, NOW_MS, 10)
    region.report_running("n1", start)
    first = sample_pool(nodes, staging.idle, NOW_MS, 20)
    second = sample_pool(nodes, first.idle, NOW_MS + HOUR_MS, 30)
    region.detach("n1")
    lost = sample_pool(nodes, second.idle, NOW_MS + HOUR_MS, 40)
    assert (list(second.idle.values()), lost.idle) == ([30], {})
    history = sum_histories(*(each.history for each in (staging, first, second, lost)))
    assert [user.time for user in history.users] == [
        DeviceTime(held_ms=180, measured_ms=100, idle_ms=50)
    ]
    assert [hour.mean(hour.time.held_ms) for hour in history.hours] == [3, 3]


def test_a_project_sees_no_users_or_tasks_of_others(region: Region, start: StartRun) -> None:
    waiting, _ = region.assign(gpu_spec(1))
    core = region.core
    project = region.run(waiting).project
    week = DeviceHistory(users=(UserDeviceTime(project=project, user="zoe", time=DeviceTime()),))
    private = ("zoe", start.task.rpartition("/")[2], waiting.rpartition("/")[2])
    for reader in (None, project, "other"):
        builder = OverviewBuilder(
            region="eu", reader=reader, idle={}, health=core.health.store, now_ms=NOW_MS
        )
        overview = builder.build(core.pool, ["n2"], core.runs.values(), week)
        assert [node.id for node in overview.nodes] == ["n2", "n1"]
        assert (overview.free_count, overview.waiting_count) == (0, 1)
        assert {text in encode(overview).decode() for text in private} == {reader != "other"}
