"""Log verification. Valid logs pass, and every error code has a test."""

import json
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from intertie.billing.metering import canonical
from intertie.billing.metering.audit import findings
from intertie.billing.metering.audit.auditor import Auditor
from intertie.billing.metering.audit.overlaps import HeldIntervals
from intertie.billing.metering.cursor import Cursor
from intertie.billing.metering.errors import ErrorCode
from intertie.billing.metering.intervals import RunTime
from intertie.billing.metering.log import checkpoint
from intertie.billing.metering.log.checkpoint import LogCheckpoint
from intertie.billing.metering.log.merkle import CompactRange, leaf_hash
from intertie.billing.metering.log.note import Signer
from intertie.billing.metering.log.trust import Trust
from intertie.billing.metering.verify import (
    Freshness,
    VerificationReport,
    region_of,
    verify_log,
)
from intertie.errors import IntertieError
from intertie.model.states import Outcome, Party
from regional.domain import metering_records
from tests.support.metering import LogBuilder, period_close_record, void_record
from tests.support.properties import examples

NOON = 1_796_036_400_000
HOUR = 3_600_000
DAY = 24 * HOUR


def verify(builder: LogBuilder, **changes: Any) -> VerificationReport:
    options: dict[str, Any] = {
        "cursor": builder.start,
        "grants": {builder.grant.sha256: builder.observed(builder.grant)},
        "leaf_at": builder.leaves.__getitem__,
    }
    leaves = changes.pop("leaves", builder.leaves)
    signed = changes.pop("signed", None) or builder.signed()
    trust = changes.pop("trust", builder.trust)
    return verify_log(leaves, signed, trust, **(options | changes))


def error_codes(report: VerificationReport) -> list[tuple[ErrorCode, int | None]]:
    return [(finding.code, finding.seq) for finding in report.findings]


def test_valid_log_passes_and_advances_the_cursor(builder: LogBuilder) -> None:
    builder.append(*(builder.usage(n) for n in range(1, 30)), metering_records.heartbeat("r1", 1))
    builder.append(metering_records.adjustment(builder.leaves[3], n=1, quantity=-7, reason="step"))
    builder.append(void_record(builder.leaves[4], n=1, reason="twice"))
    report = verify(builder)
    assert report.findings == ()
    assert report.ok
    assert (report.records, report.unchecked_corrections) == (32, 0)
    assert report.cursor.size == 32
    assert report.opened is not None
    assert report.opened.checkpoint == builder.state.head()


def test_verification_resumes_from_a_cursor(builder: LogBuilder) -> None:
    builder.append(builder.usage(1), builder.usage(2), builder.usage(3))
    first = verify(builder).cursor
    again = Cursor.from_json(first.to_json())
    assert again == first
    builder.append(
        builder.usage(4),
        metering_records.adjustment(builder.leaves[0], n=1, quantity=-1, reason="x"),
    )
    report = verify(builder, cursor=again, leaves=builder.leaves[3:])
    assert report.ok
    assert report.cursor.size == 5
    assert verify(builder, cursor=report.cursor, leaves=[]).ok
    assert report.opened is not None
    assert report.cursor.range == builder.start.range.absorb(builder.leaves)


def test_leaves_beyond_the_checkpoint_are_not_read(builder: LogBuilder) -> None:
    builder.append(builder.usage(1))
    signed = builder.signed()
    builder.append(builder.usage(2))
    report = verify(builder, signed=signed)
    assert report.ok
    assert report.records == 1


def test_corrections_without_leaf_access_are_counted_as_unchecked(builder: LogBuilder) -> None:
    builder.append(builder.usage(1))
    builder.append(metering_records.adjustment(builder.leaves[0], n=1, quantity=-7, reason="step"))
    report = verify(builder, leaf_at=None)
    assert report.ok
    assert report.unchecked_corrections == 1
    assert verify(builder, leaf_at=lambda _: None).unchecked_corrections == 1


@settings(max_examples=examples(60))
@given(st.data())
def test_any_flipped_byte_is_detected(data: st.DataObject) -> None:
    builder = LogBuilder()
    builder.append(*(builder.usage(n) for n in range(1, 6)))
    signed = builder.signed()
    part = data.draw(st.sampled_from(["leaf", "signed"]))
    mask = data.draw(st.integers(1, 255))
    leaves = list(builder.leaves)
    if part == "leaf":
        seq = data.draw(st.integers(0, 4))
        leaves[seq] = _flip(leaves[seq], data.draw(st.integers(0, len(leaves[seq]) - 1)), mask)
    else:
        signed = _flip(signed, data.draw(st.integers(0, len(signed) - 1)), mask)
    report = verify(builder, leaves=leaves, signed=signed)
    assert not report.ok
    assert report.cursor == builder.start


def _flip(data: bytes, at: int, mask: int) -> bytes:
    return data[:at] + bytes([data[at] ^ mask]) + data[at + 1 :]


# Checkpoint checks


def test_bad_note_when_checkpoint_is_malformed(builder: LogBuilder) -> None:
    report = verify(builder, signed=b"junk")
    assert error_codes(report) == [(ErrorCode.BAD_NOTE, None)]
    assert report.opened is None


def test_unknown_origin_when_log_is_not_trusted(builder: LogBuilder) -> None:
    assert error_codes(verify(builder, trust=Trust())) == [(ErrorCode.UNKNOWN_ORIGIN, None)]
    elsewhere = Cursor.start("fed.example/region/r2/metering")
    assert error_codes(verify(builder, cursor=elsewhere)) == [(ErrorCode.UNKNOWN_ORIGIN, None)]


def test_bad_log_sig_when_key_is_not_trusted(builder: LogBuilder) -> None:
    untrusted = Signer.from_seed(builder.log.key.name, b"\x09" * 32)
    report = verify(builder, trust=replace(builder.trust, logs=(untrusted.key,)))
    assert error_codes(report) == [(ErrorCode.BAD_LOG_SIG, None)]


def test_quorum_not_met_without_the_witness(builder: LogBuilder) -> None:
    alone = checkpoint.sign(builder.state.head(), builder.log)
    assert error_codes(verify(builder, signed=alone)) == [(ErrorCode.QUORUM_NOT_MET, None)]


def test_stale_checkpoint_when_the_cosignature_is_old(builder: LogBuilder) -> None:
    signed = builder.signed(time_s=1_000)
    for now_ms, expected in [(1_060_000, []), (1_060_001, [(ErrorCode.STALE_CHECKPOINT, None)])]:
        report = verify(builder, signed=signed, freshness=Freshness(now_ms, 60_000))
        assert error_codes(report) == expected


def test_rollback_when_the_log_shrinks(builder: LogBuilder) -> None:
    builder.append(builder.usage(1))
    old = builder.signed()
    builder.append(builder.usage(2))
    ahead = verify(builder).cursor
    assert error_codes(verify(builder, cursor=ahead, signed=old)) == [(ErrorCode.ROLLBACK, None)]


def test_fork_when_one_size_has_two_roots(builder: LogBuilder) -> None:
    other = LogBuilder()
    builder.append(builder.usage(1))
    other.append(other.usage(1, quantity=1))
    seen = verify(builder).cursor
    assert error_codes(verify(other, cursor=seen, leaves=[])) == [(ErrorCode.FORK, None)]


def test_rewritten_history_is_detected(builder: LogBuilder) -> None:
    other = LogBuilder()
    builder.append(builder.usage(1))
    other.append(other.usage(1, quantity=1), other.usage(2))
    seen = verify(builder).cursor
    report = verify(other, cursor=seen, leaves=other.leaves[1:])
    assert error_codes(report) == [(ErrorCode.ROOT_MISMATCH, None)]
    assert report.cursor == seen


def test_root_mismatch_when_leaves_are_moved(builder: LogBuilder) -> None:
    builder.append(builder.usage(1), builder.usage(2))
    report = verify(builder, leaves=builder.leaves[::-1])
    assert error_codes(report) == [
        (ErrorCode.ROOT_MISMATCH, None),
        (ErrorCode.SEQ_GAP, 0),
        (ErrorCode.SEQ_GAP, 1),
    ]


def test_seq_gap_when_leaves_are_missing(builder: LogBuilder) -> None:
    builder.append(builder.usage(1), builder.usage(2))
    report = verify(builder, leaves=builder.leaves[:1])
    assert error_codes(report) == [(ErrorCode.SEQ_GAP, None)]
    assert report.cursor == builder.start
    assert report.opened is not None


# Record checks


def test_seq_gap_in_a_record(builder: LogBuilder) -> None:
    builder.forge(builder.usage(1), seq=5)
    assert error_codes(verify(builder)) == [(ErrorCode.SEQ_GAP, 0)]


def test_non_canonical_when_leaf_is_not_a_record(builder: LogBuilder) -> None:
    builder.append_raw(b'{"a": 1}', canonical.encode({"type": "fed.usage/v1"}))
    builder.forge(builder.usage(1), region="r2")
    found = error_codes(verify(builder, grants=None))
    assert found == [
        (ErrorCode.NON_CANONICAL, 0),
        (ErrorCode.NON_CANONICAL, 1),
        (ErrorCode.NON_CANONICAL, 2),
    ]


def test_duplicate_rid_when_rid_repeats(builder: LogBuilder) -> None:
    builder.append(builder.usage(1), builder.usage(2, meter="cpu.used_core_ms"))
    builder.forge(builder.usage(2, meter="cpu.used_core_ms", quantity=1))
    report = verify(builder)
    assert error_codes(report) == [(ErrorCode.DUPLICATE_RID, 2)]
    assert "seq 1" in report.findings[0].detail


def test_no_grant_when_no_grant_matches(builder: LogBuilder) -> None:
    other = replace(builder.grant, budget_ms=1)
    builder.append(
        builder.usage(1),
        builder.usage(2, grant_sha256=""),
        builder.usage(3, grant_sha256="cd" * 32),
        builder.usage(1, task="t-02"),
        builder.usage(4, run="1-2.0"),
        builder.usage(6, payer="evil"),
        builder.usage(5, grant_sha256=other.sha256),
    )
    known = {grant.sha256: builder.observed(grant) for grant in (builder.grant, other)}
    assert error_codes(verify(builder, grants=known)) == [
        (ErrorCode.NO_GRANT, seq) for seq in range(1, 6)
    ]
    only_one = error_codes(verify(builder))
    assert only_one == [(ErrorCode.NO_GRANT, seq) for seq in range(1, 7)]
    assert error_codes(verify(builder, grants=None)) == [(ErrorCode.NO_GRANT, 1)], (
        "whether one is cited"
    )


def test_native_and_informational_usage_needs_no_grant(builder: LogBuilder) -> None:
    builder.append(
        builder.usage(1, payer="r1", grant_sha256=""),
        builder.usage(2, meter="cpu.used_core_ms", grant_sha256=""),
    )
    assert verify(builder).ok


def test_over_grant_when_more_is_billed_than_granted(builder: LogBuilder) -> None:
    cap = replace(builder.grant, resources={"cpu.held_core_ms": 500_000})
    for n in (1, 2, 3):
        builder.append(builder.usage(n, grant_sha256=cap.sha256))
    report = verify(builder, grants={cap.sha256: builder.observed(cap)})
    assert error_codes(report) == [(ErrorCode.OVER_GRANT, 2)]
    assert "allows 500000, billed 720000" in report.findings[0].detail
    builder.append(
        metering_records.adjustment(builder.leaves[1], n=1, quantity=-220_000, reason="step")
    )
    assert verify(builder, grants={cap.sha256: builder.observed(cap)}).ok, (
        "what was corrected is not billed"
    )


def test_over_grant_when_correction_exceeds_limit(builder: LogBuilder) -> None:
    cap = replace(builder.grant, resources={"cpu.held_core_ms": 500_000})
    builder.append(builder.usage(1, grant_sha256=cap.sha256))
    builder.append(
        metering_records.adjustment(builder.leaves[0], n=1, quantity=300_000, reason="x")
    )
    report = verify(builder, grants={cap.sha256: builder.observed(cap)})
    assert error_codes(report) == [(ErrorCode.OVER_GRANT, 1)]
    assert "allows 500000, billed 540000" in report.findings[0].detail


def test_over_grant_when_only_the_correction_is_read(builder: LogBuilder) -> None:
    cap = replace(builder.grant, resources={"cpu.held_core_ms": 500_000})
    builder.append(builder.usage(1, grant_sha256=cap.sha256))
    known = {cap.sha256: builder.observed(cap)}
    seen = verify(builder, grants=known).cursor
    builder.append(
        metering_records.adjustment(builder.leaves[0], n=1, quantity=500_001, reason="x")
    )
    report = verify(builder, grants=known, cursor=seen, leaves=builder.leaves[1:])
    assert error_codes(report) == [(ErrorCode.OVER_GRANT, 1)]
    assert error_codes(verify(builder, grants={}, cursor=seen, leaves=builder.leaves[1:])) == [
        (ErrorCode.NO_GRANT, 1)
    ]


def test_voiding_previously_read_usage_passes(builder: LogBuilder) -> None:
    builder.append(builder.usage(1))
    seen = verify(builder).cursor
    builder.append(void_record(builder.leaves[0], n=1, reason="x"))
    assert verify(builder, cursor=seen, leaves=builder.leaves[1:]).ok


def test_native_and_informational_corrections_need_no_grant(builder: LogBuilder) -> None:
    builder.append(
        builder.usage(1, payer="r1", grant_sha256=""),
        builder.usage(2, meter="cpu.used_core_ms", grant_sha256=""),
    )
    for seq in (0, 1):
        builder.append(void_record(builder.leaves[seq], n=1, reason="x"))
    assert verify(builder).ok


def test_a_meter_that_was_not_granted_is_over_grant(builder: LogBuilder) -> None:
    builder.append(builder.usage(1, meter="cu.held_ms", quantity=1))
    assert error_codes(verify(builder)) == [(ErrorCode.OVER_GRANT, 0)]


def test_overlap_when_something_is_held_twice(builder: LogBuilder) -> None:
    builder.append(
        builder.usage(1),
        builder.usage(2, start=NOON + 59_999, end=NOON + 60_001),
        builder.usage(3, rank=1, start=NOON, end=NOON + 60_000),
        builder.usage(4, run="1-1.1", start=NOON, end=NOON + 1),
        builder.usage(5, start=NOON, end=NOON + 9, meter="cpu.used_core_ms"),
        builder.usage(6, start=NOON, end=NOON + 9, meter="net.egress_bytes"),
    )
    assert error_codes(verify(builder)) == [(ErrorCode.OVERLAP, 1), (ErrorCode.OVERLAP, 3)]


@pytest.mark.parametrize(
    ("run", "node", "minutes", "is_overlap"),
    [
        ("1-1.2", "n8", 1, True),
        ("1-2.1", "n7", 1, True),
        ("1-2.1", "n8", 20, False),
        ("1-2.1", "n8", 21, True),
    ],
)
def test_overlap_allows_for_clock_errors_only_between_runs_on_different_nodes(
    builder: LogBuilder, run: str, node: str, minutes: int, *, is_overlap: bool
) -> None:
    run_ms = HOUR // 2
    for start, key in (
        (NOON, {"run": "1-1.1", "node": "n7"}),
        (NOON + run_ms - minutes * 60_000, {"run": run, "node": node}),
    ):
        end = metering_records.run_end(
            builder.key(**key),
            metering_records.Span(start, start + run_ms, run_ms),
            outcome=Outcome.SUCCEEDED,
            time=RunTime(run_ms, 0, 0),
            cause=Party.TASK,
            complete=True,
        )
        builder.append(builder.usage(1, run_ms, start=start, end=start + run_ms, **key))
        if not run.startswith("1-1."):
            builder.append(end)

    found = [code for code, _ in error_codes(verify(builder, grants=None))]
    assert found == ([ErrorCode.OVERLAP] if is_overlap else [])


def test_bad_adjustment_when_target_does_not_match(builder: LogBuilder) -> None:
    builder.append(
        builder.usage(1, quantity=10),
        builder.usage(2, quantity=10),
        metering_records.heartbeat("r1", 1),
    )
    builder.append_raw(b"junk")
    good = metering_records.adjustment(builder.leaves[0], n=1, quantity=-8, reason="x")
    target = good["adjusts"]
    junk = leaf_hash(builder.leaves[3]).hex()
    heartbeat = leaf_hash(builder.leaves[2]).hex()
    other = leaf_hash(builder.leaves[1]).hex()
    builder.forge(good)
    for changes in [
        {"adjusts": target | {"seq": 99}},
        {"adjusts": target | {"leaf_hash": "ab" * 32}},
        {"adjusts": {"seq": 3, "leaf_hash": junk}},
        {"adjusts": {"seq": 2, "leaf_hash": heartbeat}},
        {"adjusts": {"seq": 1, "leaf_hash": other}},
        {"payer": "evil"},
        {"quantity": -3},
    ]:
        n = len(builder.leaves)
        builder.forge(good | {"rid": f"{builder.usage(1)['rid']}/adj/{n}"} | changes)
    half = void_record(builder.leaves[1], n=1, reason="x") | {"quantity": -9}
    builder.forge(half)
    report = verify(builder)
    bad = [(ErrorCode.BAD_ADJUSTMENT, seq) for seq in range(5, 13)]
    assert error_codes(report) == [(ErrorCode.NON_CANONICAL, 3), *bad]
    details = [finding.detail for finding in report.findings[1:]]
    assert "not earlier" in details[0]
    assert "not a valid record" in details[2]
    assert "not a usage record" in details[3]
    assert "expected a rid of" in details[4]
    assert details[5].startswith("payer")
    assert "leaves -1 of the 10" in details[6]
    assert "leaves 1 of the 10" in details[7]


@pytest.mark.parametrize(
    "changes",
    [
        {"boot": 63_000},
        {"boot": 57_000},
        {"start": NOON + 60_000, "end": NOON + 60_000, "boot": 0},
        {"start": NOON + 60_000, "end": NOON, "boot": 0},
        {"start": NOON + HOUR - 1, "end": NOON + HOUR + 1},
        {"start": NOON + HOUR + 600_001, "end": NOON + HOUR + 600_002},
    ],
)
def test_clock_anomaly_when_timestamps_conflict(
    builder: LogBuilder, changes: dict[str, int]
) -> None:
    builder.append(builder.usage(1, quantity=1, **changes))
    assert error_codes(verify(builder)) == [(ErrorCode.CLOCK_ANOMALY, 0)]


def test_recording_time_must_not_go_backwards(builder: LogBuilder) -> None:
    builder.append(metering_records.heartbeat("r1", 1), at=NOON)
    builder.append(metering_records.heartbeat("r1", 2), at=NOON - 600_000)
    assert verify(builder).ok
    builder.append(metering_records.heartbeat("r1", 3), at=NOON - 1_200_001)
    assert error_codes(verify(builder)) == [(ErrorCode.CLOCK_ANOMALY, 2)]


def test_an_interval_may_end_exactly_at_the_hour(builder: LogBuilder) -> None:
    builder.append(
        builder.usage(1, start=NOON + HOUR - 60_000, end=NOON + HOUR),
        builder.usage(2, start=NOON + HOUR, end=NOON + HOUR + 60_000),
    )
    assert verify(builder).ok


def test_late_when_usage_is_recorded_days_after(builder: LogBuilder) -> None:
    builder.append(builder.usage(1), at=NOON + 8 * DAY)
    assert error_codes(verify(builder)) == [(ErrorCode.LATE, 0)]
    assert verify(builder, late_ms=9 * DAY).ok


def test_usage_for_a_closed_month_is_late(builder: LogBuilder) -> None:
    close = period_close_record("r1", payer="acme", month="2026-11", sums={}, record_count=0)
    builder.append(builder.usage(1), close)
    builder.append(builder.usage(2), builder.usage(3, payer="r1", grant_sha256=""))
    assert error_codes(verify(builder)) == [(ErrorCode.LATE, 2)]


def test_findings_are_bounded_but_counted(
    builder: LogBuilder, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(findings, "MAX_FINDINGS", 3)
    builder.append_raw(*(b"junk %d" % n for n in range(5)))
    report = verify(builder)
    assert (len(report.findings), report.total) == (3, 5)


def test_every_error_code_has_a_test() -> None:
    names = " ".join(name for name in globals() if name.startswith("test_"))
    exempt = {ErrorCode.BAD_PROOF}  # applies to proofs and receipts, not to logs
    exempt |= {ErrorCode.KEY_FORK, ErrorCode.UNKNOWN_ROOT}  # in test_succession.py
    assert [code for code in ErrorCode if code.value not in names and code not in exempt] == []


# Components


def test_auditor_keeps_state_between_pulls(builder: LogBuilder) -> None:
    auditor = Auditor("r1", grants={builder.grant.sha256: builder.observed(builder.grant)})
    builder.append(builder.usage(1))
    auditor.feed(0, builder.leaves[0])
    assert auditor.finish().total == 0
    builder.forge(builder.usage(1))
    auditor.feed(1, builder.leaves[1])
    found = [finding.code for finding in auditor.finish().listed]
    assert found == [ErrorCode.OVERLAP, ErrorCode.DUPLICATE_RID]


def test_region_is_parsed_from_origin() -> None:
    assert region_of("fed.example/region/r1/metering") == "r1"
    assert region_of("fed.example/region/r1/metering\n") is None
    assert region_of("example.com/log") is None


def test_log_with_custom_origin_skips_region_check(builder: LogBuilder) -> None:
    log = Signer.from_seed("example.com/log", b"\x01" * 32)
    builder.append(builder.usage(1))
    head = LogCheckpoint("example.com/log", 1, builder.state.head().root)
    signed = checkpoint.cosign(checkpoint.sign(head, log), builder.witness, 1)
    trust = replace(builder.trust, logs=(log.key,))
    assert verify(builder, signed=signed, trust=trust, cursor=Cursor.start("example.com/log")).ok


@given(st.lists(st.tuples(st.integers(0, 60), st.integers(1, 12)), max_size=40))
def test_held_intervals_agree_with_a_naive_count(spans: list[tuple[int, int]]) -> None:
    held, taken = HeldIntervals(), set[int]()
    for start, length in spans:
        units = set(range(start, start + length))
        clash = held.add("key", start, start + length)
        assert (clash is not None) == bool(units & taken)
        if clash is None:
            taken |= units
        else:
            assert set(range(*clash)) & units
    assert held.add("other key", 0, 100) is None


@pytest.mark.parametrize(
    "change",
    [
        {"size": 1},
        {"size": "2"},
        {"size": True},
        {"origin": 7},
        {"origin": "elsewhere"},
        {"hashes": ["zz"]},
        {"hashes": 7},
        {"hashes": ["ab" * 32]},
        {"checkpoint": ""},
        {"checkpoint": 7},
        {"checkpoint": "junk"},
    ],
)
def test_a_cursor_must_agree_with_its_checkpoint(
    builder: LogBuilder, change: dict[str, Any]
) -> None:
    builder.append(builder.usage(1), builder.usage(2))
    state = json.loads(verify(builder).cursor.to_json())
    with pytest.raises(IntertieError, match="cursor"):
        Cursor.from_json(json.dumps(state | change))
    with pytest.raises(IntertieError):
        Cursor.from_json("junk")


def test_a_cursor_at_the_start_round_trips(builder: LogBuilder) -> None:
    start = builder.start
    assert Cursor.from_json(start.to_json()) == start == Cursor(start.origin, CompactRange())
