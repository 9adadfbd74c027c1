"""The verifier detects any change to a chained log and reports the first invalid entry."""

import asyncio
from functools import cache

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from intertie.base.interfaces import StoredEvent
from intertie.base.values import changed
from intertie.model.shards import AUDIT_SHARD
from intertie.rules.audit.entry import AuditHead
from serverlib.model.store import Event, ShardCommit
from serverlib.store.chained import ChainedStore
from serverlib.store.memory import MemoryStore
from tests.support.audit import CHANGES, Export, LogHistory
from tests.support.properties import examples

_CHANGES = st.sampled_from(
    ["remove", "repeat", "swap", "body", "key", "scope", "link", "unlink", "seq", "shard"]
)


async def test_unmodified_logs_verify(history: LogHistory) -> None:
    for _ in range(3):
        await history.simulate_day()
    report = (await history.export()).verify()
    assert report.findings == []
    assert (report.logs, report.entries) == (3, 9 + 9 + 9)


@cache
def _valid_export(*, is_cut: bool) -> Export:
    async def build() -> Export:
        history = LogHistory()
        for _ in range(4):
            await history.simulate_day(2)
        if is_cut:
            assert await history.purge(keep_days=2, keep_audit_days=3) > 0
        return await history.export()

    export = asyncio.run(build())
    assert export.verify().findings == []
    return export


@settings(max_examples=examples(300))
@given(what=_CHANGES, place=st.floats(0, 1, exclude_max=True), is_cut=st.booleans())
def test_any_single_change_is_detected(what: str, place: float, is_cut: bool) -> None:
    export = _valid_export(is_cut=is_cut)
    index = int(place * len(export.events))
    if what == "swap" and index + 1 == len(export.events):
        index -= 1
    changed, wrong = _changed(export, index, what)
    (found, *_) = changed.verify().findings
    assert (found.shard, found.seq) in wrong


def _changed(export: Export, index: int, what: str) -> tuple[Export, set[tuple[int, int]]]:
    """Return the export with one change, and the entries that the verifier may report."""
    events = list(export.events)
    event = events[index]
    wrong = {(event.shard, event.seq)}
    match what:
        case "remove":
            del events[index]
        case "repeat":
            events.insert(index, event)
        case "swap":
            other = events[index + 1]
            events[index], events[index + 1] = other, event
            if other.shard != event.shard:
                wrong.add((other.shard, other.seq))
        case "unlink":
            events[index] = changed(event, link=b"")
        case "link":
            events[index] = changed(event, link=bytes(32))
        case "body":
            events[index] = changed(event, body=event.body + b" ")
        case "seq" | "shard":  # either the old or the new position may be reported
            is_seq = what == "seq"
            events[index] = changed(event, shard=event.shard + (not is_seq), seq=event.seq + is_seq)
            wrong.add((event.shard, event.seq + 1))
        case "key":
            events[index] = changed(event, key=event.key + "x")
        case _:
            events[index] = changed(event, scope=event.scope + "x")
    return export.with_events(events), wrong


async def test_rewritten_change_log_is_detected_by_recorded_heads(
    history: LogHistory,
) -> None:
    for _ in range(3):
        await history.simulate_day()
    export = await history.export()
    forged = await _forged([event for event in export.events if event.shard == 1], change_from=5)
    kept = [event for event in export.events if event.shard != 1]
    ends = tuple(
        AuditHead(1, forged[-1].seq, forged[-1].link.hex()) if head.shard == 1 else head
        for head in export.ends
    )
    (found,) = Export((*kept, *forged), ends).verify().findings
    assert (found.shard, found.seq) == (1, 6)
    assert "rewritten" in found.problem


async def test_rewritten_audit_log_is_detected_by_peer_heads(
    history: LogHistory,
) -> None:
    for _ in range(3):
        await history.simulate_day()
    export = await history.export()
    audit = [event for event in export.events if event.shard == AUDIT_SHARD]
    forged = await _forged(audit, change_from=8)
    changes = [event for event in export.events if event.shard != AUDIT_SHARD]
    end = AuditHead(AUDIT_SHARD, forged[-1].seq, forged[-1].link.hex())
    alone = Export((*forged, *changes), (end,))
    assert alone.verify().findings == []
    peer_heads = (
        AuditHead(AUDIT_SHARD, 4, audit[3].link.hex()),
        AuditHead(AUDIT_SHARD, 9, audit[8].link.hex()),
    )
    (found,) = alone.verify(peer_heads).findings
    assert (found.shard, found.seq) == (AUDIT_SHARD, 9)


async def _forged(events: list[StoredEvent], change_from: int) -> list[StoredEvent]:
    """Return a modified copy of a log with valid links."""
    store = ChainedStore(MemoryStore())
    shard = events[0].shard
    head = await store.acquire(shard)
    written = [
        Event(event.key, event.scope, event.body.replace(b"t1", b"t2").replace(b'"n":1', b'"n":9'))
        if event.seq >= change_from
        else Event(event.key, event.scope, event.body)
        for event in events
    ]
    if shard == AUDIT_SHARD:
        outcome = written[change_from - 1]
        written[change_from - 1] = changed(outcome, body=outcome.body.replace(b"OK", b"NO"))
    await store.commit([ShardCommit(shard, head.epoch, 1, (), written)])
    return list(await store.events(shard, 0, limit=1_000))


async def test_a_log_that_starts_without_links_is_reported(history: LogHistory) -> None:
    for shard in CHANGES:
        head = await history.inner.acquire(shard)
        old = [Event("t", "p", b'{"old":true}')] * 2
        await history.inner.commit([ShardCommit(shard, head.epoch, 1, (), old)])
    await history.simulate_day()
    report = (await history.export()).verify()
    assert [(each.seq, each.problem) for each in report.findings] == [(1, "has no chain link")] * 2


async def test_logs_verify_after_a_purge(history: LogHistory) -> None:
    for _ in range(6):
        await history.simulate_day()
    before = await history.export()
    assert await history.purge(keep_days=2, keep_audit_days=4) > 0
    assert await history.purge(keep_days=2, keep_audit_days=4) == 0
    after = await history.export()
    report = after.verify()
    assert report.findings == []
    assert report.purged == len(before.events) - (len(after.events) - 1)
    for _ in range(6):
        await history.simulate_day()
        await history.purge(keep_days=2, keep_audit_days=4)
    assert (await history.export()).verify().findings == []


async def test_logs_verify_after_an_interrupted_purge(
    history: LogHistory, monkeypatch: pytest.MonkeyPatch
) -> None:
    for _ in range(6):
        await history.simulate_day()

    async def some(shard: int, through: int, *, limit: int) -> int:
        if shard == 1:
            return 0
        return min(1, await history.inner.purge_events(shard, min(through, 2), limit=1))

    monkeypatch.setattr(history.store, "purge_events", some)
    assert await history.purge(keep_days=2, keep_audit_days=4) > 0
    assert (await history.export()).verify().findings == []
