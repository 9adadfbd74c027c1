"""The sequencer with a failing store and with invalid pending rows."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from intertie.billing.metering import records
from intertie.billing.metering.intervals import RunTime
from intertie.billing.metering.log.merkle import CompactRange
from intertie.model.meters import DEVICE_METER
from intertie.model.shards import METERING_LOG_SHARD
from intertie.model.states import Outcome, Party
from regional.domain import metering_records
from regional.domain.metering_records import Body, MeteredRunKey, Span
from regional.domain.rows import PENDING, SHARD, pending_key
from regional.metering.lent import read_lent
from regional.metering.sequence import LogState
from regional.metering.sequencer import Sequencer
from regional.metering.store import REJECTED, LogStore
from serverlib.model.store import Put, ShardCommit, ShardHead
from serverlib.store.open import open_store
from tests.support.clock import FakeClock, SeededIds
from tests.support.faulty_store import Fault, FaultyStore
from tests.support.waiting import eventually

ORIGIN = "intertie.example/region/eu/metering"


class Log:
    """A sequencer on a store with fault injection."""

    def __init__(self, store: FaultyStore, heads: dict[int, ShardHead], partner: str = "") -> None:
        self.store, self.heads = store, heads
        self.log = LogStore(store, lambda: self.heads, ORIGIN, "eu", partner)
        self.states: list[LogState] = []
        self.alarms: list[str] = []
        self.sequencer = Sequencer(
            self.log,
            FakeClock(),
            SeededIds(3),
            batch_delay_ms=0,
            batch_size=50,
            heartbeat_ms=3_600_000,
            on_append=self.states.append,
            alarm=self.alarms.append,
        )

    async def add_pending(self, *bodies: Body) -> None:
        puts = [
            Put(
                PENDING,
                pending_key(body["rid"], self.log.federation),
                metering_records.pending_bytes(body),
            )
            for body in bodies
        ]
        await self.store.commit([ShardCommit(SHARD, self.heads[SHARD].epoch, 0, puts)])

    async def leaves(self) -> list[bytes]:
        size = (await self.log.load()).size
        return [leaf async for piece in self.log.leaves(0, size) for leaf in piece]

    async def drained(self, count: int) -> None:
        """Wait until the log has `count` leaves and nothing is pending."""

        async def done() -> bool:
            return len(await self.leaves()) == count and not await self.log.pending(1)

        await eventually(done, what=f"{count} leaves")


@pytest.fixture
async def log(tmp_path: Path) -> AsyncIterator[Log]:
    store = FaultyStore(open_store(f"sqlite:///{tmp_path / 'store.sqlite'}"))
    heads = {shard: await store.acquire(shard) for shard in (SHARD, METERING_LOG_SHARD)}
    created = Log(store, heads)
    yield created
    await created.sequencer.stop()
    await store.close()


def _usage(
    task: int, interval: int = 1, quantity: int = 5, meter: str = "cpu.held_core_ms"
) -> Body:
    key = MeteredRunKey(
        region="eu",
        project="vision",
        payer="vision",
        principal="p",
        task=f"03-01890000-0000-7000-8000-{task:012x}",
        run="1-1.1",
        rank=0,
        node="n1",
        grant_sha256="ab" * 32,
    )
    return metering_records.usage(
        key,
        Span(1_000, 2_000, 1_000),
        meter=meter,
        model="H100" if meter == DEVICE_METER else "",
        interval=interval,
        quantity=quantity,
    )


async def test_all_pending_rows_become_leaves(log: Log) -> None:
    await log.add_pending(*(_usage(n) for n in range(620)))
    log.sequencer.start()
    await log.drained(620)
    leaves = await log.leaves()
    assert [records.parse_record(leaf)["seq"] for leaf in leaves] == list(range(620))
    assert CompactRange().absorb(leaves).root() == log.states[-1].head().root
    for old, new in ((1, 620), (255, 257), (256, 512), (511, 619)):
        assert len(await log.log.proof(old, new)) > 0
    assert (await log.log.range_at(300)).root() == CompactRange().absorb(leaves[:300]).root()
    assert await log.log.leaf(257) == leaves[257]
    assert await log.log.leaf(620) is None


@pytest.mark.parametrize("fault", [Fault.FAIL_BEFORE, Fault.FAIL_AFTER])
async def test_unconfirmed_commit_loses_and_duplicates_nothing(log: Log, fault: Fault) -> None:
    await log.add_pending(*(_usage(n) for n in range(120)))
    log.store.inject(fault, Fault.NONE, fault)
    log.sequencer.start()
    await log.drained(120)
    rids = [records.parse_record(leaf)["rid"] for leaf in await log.leaves()]
    assert len(set(rids)) == 120


async def test_sequencer_continues_under_new_shard_epochs(log: Log) -> None:
    """Reloading the core increments the epochs."""
    await log.add_pending(*(_usage(n) for n in range(3)))
    newer = {shard: await log.store.acquire(shard) for shard in (SHARD, METERING_LOG_SHARD)}
    tried = log.store.commits
    log.sequencer.start()
    await eventually(lambda: log.store.commits > tried, what="the refused try")
    assert await log.leaves() == []
    log.heads.update(newer)
    await log.drained(3)


async def test_records_of_another_process_are_not_overwritten(log: Log) -> None:
    await log.sequencer.step()
    other = Log(log.store, {shard: await log.store.acquire(shard) for shard in log.heads})
    await other.add_pending(_usage(1))
    await other.sequencer.step()
    (theirs,) = await other.leaves()
    log.heads.update({shard: await log.store.acquire(shard) for shard in log.heads})
    await log.add_pending(_usage(2))
    log.sequencer.start()
    await log.drained(2)
    assert (await log.leaves())[0] == theirs


async def test_duplicate_is_dropped_and_conflict_raises_an_alarm(log: Log) -> None:
    await log.add_pending(_usage(1), _usage(2))
    log.sequencer.start()
    await log.drained(2)
    await log.add_pending(_usage(1), _usage(2, quantity=9), _usage(3))
    log.sequencer.wake()
    await log.drained(3)
    assert log.alarms == ["usage_conflict"]
    (rejected,) = [row async for row in log.store.scan(METERING_LOG_SHARD, REJECTED)]
    assert rejected.key == _usage(2)["rid"]


async def test_invalid_row_does_not_block_the_others(log: Log) -> None:
    bad = Put(PENDING, "zz-poison", b'{"kind":"usage"}')
    await log.store.commit([ShardCommit(SHARD, log.heads[SHARD].epoch, 0, [bad])])
    await log.add_pending(_usage(1))
    log.sequencer.start()
    await log.drained(1)
    assert log.alarms == ["usage_poison"]


async def test_spans_survive_a_restart_until_the_run_ends(log: Log) -> None:
    await log.add_pending(_usage(1), _usage(1, interval=2))
    await log.sequencer.step()
    assert list((await log.log.spans()).values()) == [(0, 1)]
    again = Log(log.store, log.heads)
    key = MeteredRunKey(
        **{
            name: _usage(1)[name]
            for name in ("region", "project", "payer", "principal", "task", "run", "rank", "node")
        }
    )
    end = metering_records.run_end(
        key,
        Span(1_000, 2_000, 1_000),
        outcome=Outcome.SUCCEEDED,
        time=RunTime(1_000, 0, 0),
        cause=Party.TASK,
        complete=True,
    )
    await again.add_pending(_usage(1, interval=3), end)
    await again.sequencer.step()
    last = records.parse_record((await again.leaves())[-1])
    assert (last["kind"], last["first_seq"], last["last_seq"]) == ("run_end", 0, 2)
    assert await again.log.spans() == {}


async def test_cancellation_during_a_wakeup_is_not_lost(log: Log) -> None:
    await log.sequencer.step()
    resting = asyncio.create_task(log.sequencer._wait_for_batch())
    await asyncio.sleep(0)
    log.sequencer.wake()
    await asyncio.sleep(0)
    resting.cancel()
    await asyncio.wait([resting])
    assert resting.cancelled()


async def _start_partner(log: Log, partner: str, *bodies: Body) -> Log:
    """Start a log with the origin and the region ID of the own one."""
    other = Log(log.store, log.heads, partner)
    await other.add_pending(*bodies)
    other.sequencer.start()
    await other.drained(len(bodies))
    await other.sequencer.stop()
    return other


async def test_logs_with_equal_names_and_record_ids_share_nothing(log: Log) -> None:
    waiting = Log(log.store, log.heads, "east")
    await waiting.add_pending(*(_usage(n, quantity=1) for n in range(60)))
    other = await _start_partner(log, "east-2", _usage(0, quantity=2), _usage(1, quantity=2))
    await log.add_pending(_usage(0, quantity=3))
    log.sequencer.start()
    await log.drained(1)

    assert [records.parse_record(leaf)["quantity"] for leaf in await log.leaves()] == [3]
    assert [records.parse_record(leaf)["quantity"] for leaf in await other.leaves()] == [2, 2]
    assert len(await waiting.log.pending(100)) == 60
    assert not await waiting.log.has_head()
    assert not await log.log.is_taken(_usage(1)["rid"])
    assert await other.log.prune(2, before_ms=1 << 60, claims_before_ms=1 << 60) == 2
    assert len(await log.leaves()) == 1
    assert await log.log.is_taken(_usage(0)["rid"])
    assert log.alarms == other.alarms == []


async def test_erased_log_starts_clean_and_its_lent_time_stays(log: Log) -> None:
    async def lent() -> dict[str, int]:
        return await read_lent(log.store, "1970-01-01", "1970-01-02")

    first = _usage(0, quantity=100, meter=DEVICE_METER)
    west = await _start_partner(log, "west", first)
    east = await _start_partner(log, "east", first, _usage(1))
    await east.log.prune(2, before_ms=1 << 60, claims_before_ms=0)
    await east.add_pending(_usage(2, quantity=20, meter=DEVICE_METER))
    await log.add_pending(first)
    assert await lent() == {"east": 120, "west": 100}

    await east.add_pending(first)  # After a restore, a record can be both logged and pending.
    await east.log.erase()
    assert await lent() == {"east": 120, "west": 100}
    assert not await east.log.has_head()
    assert len(await west.leaves()) == len(await log.log.pending(9)) == 1

    again = await _start_partner(log, "east", first)
    assert records.parse_record((await again.leaves())[0])["seq"] == 0
    assert await lent() == {"east": 220, "west": 100}
    assert await read_lent(log.store, "1969-12-01", "1970-01-01") == {}
    assert await read_lent(log.store, "1970-01-02", "1970-02-01") == {}
