"""The mirror's limit on uncosigned entries, and how a region's publisher handles it."""

import random
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from federation.adapters.mirror import Mirror
from intertie.api.metering.v1 import metering_service_pb2 as pb
from intertie.billing.metering.log.note import ED25519_COSIGNATURE, Signer
from intertie.errors import IntertieError, Reason, error
from intertie.model.shards import METERING_LOG_SHARD
from regional.domain import metering_records
from regional.domain.rows import PENDING, SHARD
from regional.metering.publisher import Publisher
from regional.metering.sequencer import Sequencer
from regional.metering.signing import DurableSigner
from regional.metering.store import LogStore
from regional.metering.witness import WitnessClient
from serverlib.metering.witness import WitnessKeys
from serverlib.model.store import Put, ShardCommit, ShardHead, Store
from serverlib.store.open import open_store
from tests.support.clock import FakeClock, SeededIds
from tests.support.waiting import eventually

ORIGIN = "intertie.example/region/eu/metering"
LOG = Signer.from_seed(ORIGIN, b"\1" * 32)
WITNESS = Signer.from_seed("intertie.example/witness", b"\2" * 32, ED25519_COSIGNATURE)
AHEAD = 10


class MirrorStub:
    """A stub backed by the real mirror. AddLogCheckpoint first raises any queued `faults`."""

    def __init__(self, mirror: Mirror) -> None:
        self.mirror = mirror
        self.faults: list[IntertieError] = []
        self.refused: list[IntertieError] = []

    async def GetWitnessed(
        self, request: pb.GetWitnessedRequest, **_: object
    ) -> pb.GetWitnessedResponse:
        head = await self.mirror.head(request.origin)
        return pb.GetWitnessedResponse(note=head.witnessed, mirrored_size=head.mirrored)

    async def PushEntries(
        self, request: pb.PushEntriesRequest, **_: object
    ) -> pb.PushEntriesResponse:
        try:
            size = await self.mirror.push(request.origin, request.start, list(request.entries))
        except IntertieError as refusal:
            self.refused.append(refusal)
            raise
        return pb.PushEntriesResponse(mirrored_size=size)

    async def AddLogCheckpoint(
        self, request: pb.AddLogCheckpointRequest, **_: object
    ) -> pb.AddLogCheckpointResponse:
        if self.faults:
            raise self.faults.pop()
        found = await self.mirror.add_checkpoint(request.body)
        return pb.AddLogCheckpointResponse(
            status=found.status, content_type=found.content_type, body=found.body
        )


@pytest.fixture
async def mirror(tmp_path: Path) -> AsyncIterator[Mirror]:
    store = open_store(f"sqlite:///{tmp_path / 'federation' / 'store.sqlite'}")
    created = Mirror(
        store,
        FakeClock(),
        WitnessKeys(WITNESS, (WITNESS.key,)),
        lambda _: [LOG.key],
        on_fork=lambda: None,
        on_corruption=lambda: None,
        max_uncosigned=AHEAD,
    )
    await created.start()
    yield created
    await store.close()


@pytest.fixture
async def region(tmp_path: Path) -> AsyncIterator[tuple[Store, dict[int, ShardHead]]]:
    store = open_store(f"sqlite:///{tmp_path / 'region' / 'store.sqlite'}")
    yield store, {shard: await store.acquire(shard) for shard in (SHARD, METERING_LOG_SHARD)}
    await store.close()


async def add_pending(region: tuple[Store, dict[int, ShardHead]], first: int, count: int) -> None:
    store, heads = region
    key = metering_records.MeteredRunKey(
        region="eu",
        project="eu",
        payer="eu",
        principal="op-1",
        task="01-00000000-0000-7000-8000-000000000000",
        run="1-1.1",
        rank=0,
        node="n1",
    )
    bodies = [
        metering_records.usage(
            key,
            metering_records.Span(n, n + 1, 1),
            meter="cpu.held_core_ms",
            interval=n,
            quantity=1,
        )
        for n in range(first, first + count)
    ]
    puts = [Put(PENDING, body["rid"], metering_records.pending_bytes(body)) for body in bodies]
    await store.commit([ShardCommit(SHARD, heads[SHARD].epoch, 0, puts)])


async def test_entries_beyond_the_limit_are_rejected_until_a_checkpoint(mirror: Mirror) -> None:
    entries = [b"%d" % n for n in range(AHEAD + 1)]
    with pytest.raises(IntertieError, match="limit is 10") as refused:
        await mirror.push(ORIGIN, 0, entries)
    assert (refused.value.reason, refused.value.retry_after_ms) == (Reason.RATE_LIMITED, 1_000)
    assert await mirror.push(ORIGIN, 0, entries[:AHEAD]) == AHEAD
    assert await mirror.push(ORIGIN, 0, entries[:AHEAD]) == AHEAD, "a replay adds nothing"
    with pytest.raises(IntertieError, match="have 11 entries"):
        await mirror.push(ORIGIN, AHEAD, entries[AHEAD:])


@pytest.mark.parametrize("away", [0, 2], ids=["at-once", "after-backoff"])
async def test_publisher_mirrors_a_backlog_larger_than_the_limit(
    mirror: Mirror, region: tuple[Store, dict[int, ShardHead]], away: int
) -> None:
    store, heads = region
    calls = MirrorStub(mirror)
    gone = error(Reason.UNREACHABLE, "The witness is away.", remedy="Try again.")
    calls.faults = [gone] * away
    log = LogStore(store, lambda: heads, ORIGIN, "eu")
    client = WitnessClient(
        lambda: calls,  # type: ignore[arg-type,return-value] # answers as a stub does
        FakeClock(),
        ORIGIN,
        lambda: [LOG.key],
        lambda: [WITNESS.key],
    )
    cosigned: list[int] = []

    async def nothing(*_: int) -> None:
        pass

    publisher = Publisher(
        log,
        client,
        DurableSigner(log, lambda: LOG),
        FakeClock(),
        random.Random(1),
        on_behind=nothing,
        on_ready=nothing,
        on_cosigned=cosigned.append,
        on_fork=lambda: pytest.fail("the log is not forked"),
    )
    sequencer = Sequencer(
        log,
        FakeClock(),
        SeededIds(3),
        batch_delay_ms=0,
        batch_size=50,
        heartbeat_ms=3_600_000,
        on_append=publisher.on_append,
        alarm=lambda _: None,
    )
    for first in (1, 51):
        await add_pending(region, first, 5 * AHEAD)
        while await sequencer.step():
            pass
    publisher.start()

    async def is_published() -> bool:
        return (await mirror.head(ORIGIN)).published_size == 10 * AHEAD

    try:
        await eventually(is_published, what="all entries under a cosigned checkpoint")
    finally:
        await publisher.stop()
    assert len(calls.refused) == 1 + away
    assert cosigned == [10 * AHEAD]
