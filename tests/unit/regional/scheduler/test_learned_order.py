"""A learned score in shadow and in active mode, through the region's core."""

import pytest

from intertie.base.values import changed
from intertie.model.agent_session import StartRun
from intertie.model.spec import Accelerators, Resources, RunSpec, TaskSpec
from intertie.rules.scheduling.learned import QueueScore
from intertie.rules.scheduling.settings import SchedulerSettings
from regional.domain.events import SchedulerChanged
from tests.support.regional import CAPABILITY, Region, gpus, sent

LARGE_FIRST = QueueScore(size=-10, bias=12)


@pytest.mark.parametrize(
    ("active", "shadow", "devices", "counts"),
    [
        (LARGE_FIRST, None, 8, (0, 0)),
        (None, LARGE_FIRST, 5, (1, 1)),
        (None, QueueScore(), 5, (0, 1)),
    ],
)
def test_only_an_active_score_decides_and_a_shadow_score_is_counted(
    region: Region,
    active: QueueScore | None,
    shadow: QueueScore | None,
    devices: int,
    counts: tuple[int, int],
) -> None:
    region.connect_federation()
    region.handle(SchedulerChanged(SchedulerSettings(), active, shadow))
    names = {}
    for count in (5, 8):
        resources = Resources(accelerators=Accelerators(count=count))
        spec = TaskSpec(run=RunSpec(command=("train",)), resources=resources)
        names[count], _ = region.assign(spec)
    node = changed(CAPABILITY, cpu=64_000, memory=512 << 30, devices=gpus(8))
    (command,) = sent(region.attach("n1", capability=node), StartRun)
    assert command.task == names[devices]
    assert region.core.shadow_counts() == counts
