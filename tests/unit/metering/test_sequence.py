"""The sequencer: replays, conflicts, invalid bodies, numbering and signing."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from intertie.billing.metering import canonical, records
from intertie.billing.metering.intervals import RunTime
from intertie.billing.metering.log.checkpoint import LogCheckpoint
from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.metering.log.note import Note
from intertie.errors import IntertieError, Reason
from intertie.model.states import Outcome, Party
from regional.domain import metering_records
from regional.metering import sequence
from tests.support.metering import LogBuilder


def run_end(builder: LogBuilder, **changes: Any) -> metering_records.Body:
    return metering_records.run_end(
        builder.key(**changes),
        metering_records.Span(0, 1000, 1000),
        outcome=Outcome.SUCCEEDED,
        time=RunTime(1000, 0, 0),
        cause=Party.TASK,
        complete=True,
    )


def test_bodies_become_leaves_in_order(builder: LogBuilder) -> None:
    batch = builder.append(builder.usage(1), builder.usage(2))
    assert [leaf.seq for leaf in batch.leaves] == [0, 1]
    for leaf, body in zip(batch.leaves, [builder.usage(1), builder.usage(2)], strict=True):
        record = records.parse_record(leaf.data)
        assert metering_records.unsealed(record) == body
        assert (record["seq"], record["salt"]) == (leaf.seq, builder.salt(leaf.seq))
        assert leaf.digest == metering_records.body_digest(body)
    assert batch.state.edge.range == CompactRange().absorb(builder.leaves)
    assert len(batch.tiles) == 1


def test_a_replay_is_a_no_op_within_and_across_batches(builder: LogBuilder) -> None:
    first = builder.append(builder.usage(1), builder.usage(1))
    assert (len(first.leaves), first.replays) == (1, (1,))
    again = builder.append(builder.usage(1), at=99)
    assert (again.leaves, again.tiles, again.replays) == ((), (), (0,))
    assert again.state == first.state


def test_another_body_under_the_same_rid_is_a_conflict(builder: LogBuilder) -> None:
    builder.append(builder.usage(1))
    batch = builder.append(
        builder.usage(1, quantity=7), builder.usage(2), builder.usage(2, quantity=1)
    )
    assert [refusal.position for refusal in batch.conflicts] == [0, 2]
    assert batch.conflicts[0].rid == builder.usage(1)["rid"]
    assert [leaf.position for leaf in batch.leaves] == [1]


def test_invalid_body_does_not_block_others(builder: LogBuilder) -> None:
    good = [metering_records.pending_bytes(builder.usage(n)) for n in (1, 2)]
    poison = [
        b"junk",
        b'{"rid":7}',
        b'{"rid":"x"}',
        metering_records.pending_bytes(builder.usage(3, region="r2")),
        metering_records.pending_bytes(builder.usage(4) | {"seq": 9}),
        metering_records.pending_bytes(run_end(builder) | {"first_seq": 0, "last_seq": 0}),
        canonical.encode(builder.usage(5) | {"quantity": -1}),
    ]
    bodies = [good[0], *poison, good[1]]
    batch = sequence.sequence(
        builder.state,
        bodies,
        recorded_ms=1,
        salts=[builder.salt(n) for n in range(len(bodies))],
        known={},
        spans={},
    )
    assert [leaf.position for leaf in batch.leaves] == [0, len(bodies) - 1]
    assert [refusal.position for refusal in batch.poison] == list(range(1, len(bodies) - 1))
    assert [refusal.rid for refusal in batch.poison][:3] == ["", "", "x"]
    assert "expected r1, got r2" in batch.poison[3].message


def test_run_end_records_its_usage_span(builder: LogBuilder) -> None:
    builder.append(builder.usage(1), builder.usage(1, rank=1))
    batch = builder.append(builder.usage(2), run_end(builder), run_end(builder, run="1-2.0"))
    ends = [records.parse_record(leaf.data) for leaf in batch.leaves[1:]]
    assert (ends[0]["first_seq"], ends[0]["last_seq"]) == (0, 2)
    assert "first_seq" not in ends[1]
    assert metering_records.body_digest(ends[0]) == metering_records.body_digest(run_end(builder))
    assert builder.append(run_end(builder)).replays == (0,)


def test_heartbeats_and_key_rotations_are_numbered_without_gaps(builder: LogBuilder) -> None:
    for number in (1, 2):
        assert b"heartbeat/%d" % number in sequence.next_heartbeat(builder.state)
        builder.append(canonical.parse(sequence.next_heartbeat(builder.state)))
    rotation = sequence.next_key_rotation(builder.state, old_vkey="a", new_vkey="b")
    builder.append(canonical.parse(rotation))
    assert (builder.state.heartbeats, builder.state.key_rotations) == (2, 1)
    batch = builder.append(metering_records.heartbeat("r1", 4))
    assert "expected heartbeat/3" in batch.poison[0].message
    assert len(builder.leaves) == 3


def test_signing_requires_matching_stored_leaves(builder: LogBuilder) -> None:
    builder.append(builder.usage(1), builder.usage(2))
    signed = sequence.sign_durable(CompactRange(), builder.leaves, builder.state, builder.log)
    received = Note.parse(signed)
    assert received.verified([builder.log.key])
    assert LogCheckpoint.parse(received.text) == builder.state.head()
    before = builder.state.edge.range
    builder.append(builder.usage(3))
    assert sequence.sign_durable(before, builder.leaves[2:], builder.state, builder.log)
    modified = builder.leaves[2].replace(b"240000", b"240001")
    for reread in ([], [modified], [*builder.leaves[2:], b"more"]):
        with pytest.raises(IntertieError, match="Do not sign") as caught:
            sequence.sign_durable(before, reread, builder.state, builder.log)
        assert caught.value.reason is Reason.DIGEST_MISMATCH


@given(
    deliveries=st.lists(st.tuples(st.integers(1, 6), st.integers(0, 2)), max_size=20),
    data=st.data(),
)
def test_each_rid_is_sequenced_once_for_any_delivery(
    deliveries: list[tuple[int, int]], data: st.DataObject
) -> None:
    builder = LogBuilder()
    first: dict[int, int] = {}
    while deliveries:
        cut = data.draw(st.integers(1, len(deliveries)))
        for interval, quantity in deliveries[:cut]:
            first.setdefault(interval, quantity)
        batch = builder.append(*(builder.usage(i, quantity=q) for i, q in deliveries[:cut]))
        assert len(batch.leaves) + len(batch.replays) + len(batch.conflicts) == cut
        deliveries = deliveries[cut:]
    found = [records.parse_record(leaf) for leaf in builder.leaves]
    assert [record["quantity"] for record in found] == list(first.values())
    assert [record["seq"] for record in found] == list(range(len(first)))
