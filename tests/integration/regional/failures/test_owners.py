"""A region and two owners of the federation's shards, one after the other, over a real link."""

from intertie.telemetry.metrics import ALARMS
from tests.support.regional_harness import Place
from tests.support.waiting import consistently, eventually


async def test_a_replica_that_was_followed_by_another_is_not_listened_to(place: Place) -> None:
    federation = place.federation
    federation.shard_epoch = 7
    application = await place.start()
    await eventually(lambda: federation.summary, what="the link to the owner")
    federation.shard_epoch = 6
    federation.received.clear()
    federation.cut("eu")
    refused = application.metrics.counter(ALARMS, "owner_replaced")
    await eventually(refused._value.get, what="the alarm")
    await consistently(lambda: federation.summary is None, 0.5)
    federation.shard_epoch = 8
    await eventually(lambda: federation.summary, what="the link to the next owner")
