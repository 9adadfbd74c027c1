"""What a region tells the federation about the use of its devices."""

from intertie.api.federation.v1 import pool_overview_pb2 as pb
from intertie.base.codec import encode
from intertie.base.values import changed
from intertie.errors import Reason
from intertie.model.days import day_of
from intertie.model.pool_overview import (
    DEVICE_USE_STREAM,
    OVERVIEW_STREAM,
    DeviceHistory,
    DeviceTime,
    UserDeviceTime,
)
from intertie.model.shards import DEVICE_HISTORY_SHARD
from intertie.model.units import DAY_MS
from regional.adapters.overview import DEVICE_DAY
from serverlib.model.federation_session import ReadBytes
from serverlib.model.store import Put, ShardCommit
from tests.support.regional_harness import RegionHarness, commit_loop_of


async def test_a_guest_project_gets_its_own_days_and_no_overview(harness: RegionHarness) -> None:
    region = await harness.start()
    assert region.data is not None
    time = DeviceTime(held_ms=1)
    users = tuple(UserDeviceTime(project=each, user="ann", time=time) for each in ("demo", "other"))
    days = [day_of(number * DAY_MS) for number in range(100)]
    rows = [
        Put(DEVICE_DAY, day, encode(DeviceHistory(users=users)), DEVICE_DAY, day) for day in days
    ]
    store = commit_loop_of(region).store
    head = await store.acquire(DEVICE_HISTORY_SHARD)
    await store.commit([ShardCommit(DEVICE_HISTORY_SHARD, head.epoch, 0, rows)])

    request = ReadBytes(
        id=1,
        task="projects/demo",
        run=0,
        rank=0,
        stream=OVERVIEW_STREAM,
        offset=0,
        limit=1,
        wait_ms=0,
    )
    assert (await region.data.reader.read(request)).error == Reason.PERMISSION_DENIED
    request = changed(request, stream=DEVICE_USE_STREAM, since=days[10], until=days[90])
    answer = pb.DeviceHistory.FromString((await region.data.reader.read(request)).data)
    assert [(each.project, each.time.held_ms) for each in answer.users] == [("demo", 80)]
