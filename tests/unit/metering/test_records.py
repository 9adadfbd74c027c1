"""Building, sealing, parsing and validating records."""

import json
from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from intertie.billing.metering import canonical, records, schema
from intertie.billing.metering.errors import ErrorCode, MeteringError
from intertie.billing.metering.intervals import (
    INTERVAL_MS,
    RunTime,
    month_of,
    split_intervals,
    split_quantity,
    split_run_time,
)
from intertie.model.meters import METERS
from intertie.model.states import FailureClass, Outcome, Party
from regional.domain import metering_records
from serverlib.metering.record_ids import parse_rid
from tests.support.metering import LogBuilder, period_close_record, void_record

HOUR = 3_600_000
SEAL: dict[str, Any] = {"seq": 0, "recorded_ms": 1, "salt": "0" * 32}


@pytest.fixture
def bodies(builder: LogBuilder) -> dict[str, metering_records.Body]:
    """One body of each kind."""
    leaf = metering_records.seal(builder.usage(), seq=0, recorded_ms=1, salt="0" * 32)
    span = metering_records.Span(0, 1000, 1000)
    made = [
        builder.usage(),
        metering_records.run_end(
            builder.key(),
            span,
            outcome=Outcome.FAILED,
            time=RunTime(600, 400, 0),
            cause=Party.TASK,
            complete=True,
            failure_class=FailureClass.OOM_HOST,
            checkpoint="step-7",
        ),
        metering_records.placement(
            builder.key(),
            start_ms=0,
            jurisdiction="CN/CN-JS",
            policy_sha256="ab" * 32,
            verdict="yes",
        ),
        metering_records.adjustment(leaf, n=1, quantity=-7, reason="clock stepped"),
        void_record(leaf, n=1, reason="metered twice"),
        period_close_record("r1", payer="acme", month="2026-11", sums={}, record_count=0),
        metering_records.key_rotation("r1", 1, old_vkey="a", new_vkey="b"),
        metering_records.heartbeat("r1", 1),
    ]
    return {body["kind"]: body for body in made}


def test_every_kind_can_be_built_sealed_and_read(bodies: dict[str, metering_records.Body]) -> None:
    assert tuple(bodies) == schema.KINDS
    for kind, body in bodies.items():
        leaf = metering_records.seal(body, **SEAL)
        record = records.parse_record(leaf)
        assert parse_rid(str(record["rid"])).kind == kind
        assert metering_records.unsealed(record) == body
        assert metering_records.body_digest(record) == metering_records.body_digest(body)


def test_digest_ignores_sequencing_fields(bodies: dict[str, metering_records.Body]) -> None:
    end = bodies["run_end"]
    sealed = end | SEAL | {"first_seq": 3, "last_seq": 9}
    assert metering_records.body_digest(sealed) == metering_records.body_digest(end)
    other = end | {"cause": Party.REGION}
    assert metering_records.body_digest(other) != metering_records.body_digest(end)


def test_missing_or_extra_field_is_reported(bodies: dict[str, metering_records.Body]) -> None:
    for kind, body in bodies.items():
        record = body | SEAL
        for name in schema.REQUIRED[kind] - {"kind", "type"}:
            with pytest.raises(MeteringError, match=f"^{name}: missing"):
                schema.check({key: value for key, value in record.items() if key != name})
        with pytest.raises(MeteringError, match=f"^extra: not a field of kind {kind}"):
            schema.check(record | {"extra": 1})


WRONG: list[tuple[str, str, Any]] = [
    ("usage", "type", "fed.usage/v1"),
    ("usage", "kind", "usages"),
    ("usage", "kind", 7),
    ("usage", "region", "a/b"),
    ("usage", "salt", "0" * 31),
    ("usage", "salt", "A" * 32),
    ("usage", "salt", "0" * 32 + "\n"),
    ("usage", "seq", -1),
    ("usage", "seq", True),
    ("usage", "seq", "0"),
    ("usage", "rank", False),
    ("usage", "quantity", -1),
    ("usage", "quantity", [1]),
    ("usage", "meter", "cpu.core_ms"),
    ("usage", "task", "a/b"),
    ("usage", "task", 7),
    ("usage", "project", ""),
    ("usage", "run", "1.0"),
    ("usage", "run", "1-01.0"),
    ("usage", "node", ""),
    ("usage", "node", "n" * 513),
    ("usage", "grant_sha256", "xyz"),
    ("usage", "rid", 7),
    ("usage", "rid", "t-01/1-1.0/0/1/mem.held_mib_ms"),
    ("usage", "rid", "t-02/1-1.0/0/1/cpu.held_core_ms"),
    ("usage", "rid", "t-01/1-1.0/0/01/cpu.held_core_ms"),
    ("usage", "rid", "t-01/1-1.0/0//cpu.held_core_ms"),
    ("usage", "rid", "t-01/1-1.0/0/+1/cpu.held_core_ms"),
    ("usage", "rid", "t-01/1-1.0/0/\u0661/cpu.held_core_ms"),
    ("run_end", "outcome", "DONE"),
    ("run_end", "failure_class", "BAD"),
    ("run_end", "cause", "weather"),
    ("run_end", "complete", 1),
    ("run_end", "useful_ms", 601),
    ("run_end", "reclaimed_ms", 401),
    ("run_end", "first_seq", 0),
    ("run_end", "rid", "t-01/1-1.0/0/placement"),
    ("placement", "policy_sha256", "x"),
    ("adjustment", "adjusts", 7),
    ("adjustment", "adjusts", {"seq": 0}),
    ("adjustment", "adjusts", {"seq": True, "leaf_hash": "ab" * 32}),
    ("adjustment", "adjusts", {"seq": 0, "leaf_hash": 7}),
    ("adjustment", "adjusts", {"seq": 0, "leaf_hash": "AB" * 32}),
    ("adjustment", "rid", "t-01/1-1.0/0/1/cpu.held_core_ms/void/1"),
    ("adjustment", "rid", "t-02/1-1.0/0/1/cpu.held_core_ms/adj/1"),
    ("adjustment", "rid", "t-01/1-1.0/0/x/cpu.held_core_ms/adj/1"),
    ("adjustment", "rid", "t-01/1-1.0/0/1/cpu.held_core_ms/adj/x"),
    ("adjustment", "quantity", True),
    ("adjustment", "boot_ms", -1),
    ("void", "rid", "t-01/1-1.0/0/1/cpu.held_core_ms/adj/1"),
    ("period_close", "month", "2026-13"),
    ("period_close", "rid", "acme/2026-12"),
    ("period_close", "sums", ["1"]),
    ("period_close", "sums", "1"),
    ("key_rotation", "rid", "heartbeat/1"),
    ("heartbeat", "rid", "heartbeat/0"),
    ("heartbeat", "rid", "heartbeat/01"),
    ("heartbeat", "rid", "heartbeat"),
]


@pytest.mark.parametrize(("kind", "name", "value"), WRONG)
def test_invalid_value_is_rejected(
    bodies: dict[str, metering_records.Body], kind: str, name: str, value: object
) -> None:
    with pytest.raises(MeteringError) as caught:
        schema.check(bodies[kind] | SEAL | {name: value})
    assert caught.value.code is ErrorCode.NON_CANONICAL


def test_period_sums_are_decimal_strings_of_known_meters(
    bodies: dict[str, metering_records.Body],
) -> None:
    body = bodies["period_close"] | SEAL
    big = {"meters": ["cpu.held_core_ms"], "sums": [str(2**60)]}
    schema.check(body | big)
    for wrong in (
        {"meters": ["cpu.held_core_ms"], "sums": [7]},
        {"meters": ["cpu.held_core_ms"], "sums": ["07"]},
        {"meters": ["cpu"], "sums": ["7"]},
    ):
        with pytest.raises(MeteringError, match="decimal string"):
            schema.check(body | wrong)


def test_sums_beyond_2_53_can_be_closed() -> None:
    body = period_close_record(
        "r1", payer="acme", month="2026-11", sums={"cpu.held_core_ms": 2**70}, record_count=9
    )
    assert body["sums"] == [str(2**70)]


def test_builders_reject_invalid_records(builder: LogBuilder) -> None:
    with pytest.raises(MeteringError, match=r"^meter"):
        builder.usage(meter="cpu.core_ms")
    with pytest.raises(MeteringError, match=r"^quantity"):
        builder.usage(quantity=-1)
    with pytest.raises(MeteringError, match=r"^project"):
        builder.usage(project="a/b")


def test_native_run_is_paid_by_its_region(builder: LogBuilder) -> None:
    assert builder.key(payer="r1").native
    assert not builder.key().native
    assert "grant_sha256" not in builder.usage(payer="r1", grant_sha256="")


@pytest.mark.parametrize(
    "text",
    [
        "",
        "t/1-1.0/0/1/cpu.held_core_ms\n",
        "t/1-1.0/0/1",
        "t/1-1/0/1/cpu.held_core_ms",
        "t/1-1.0/00/1/cpu.held_core_ms",
        "t/1-1.0/\u0660/1/cpu.held_core_ms",
        "heartbeat/0",
        "acme/2026-1",
        "x" * 600,
    ],
)
def test_malformed_rid_is_rejected(text: str) -> None:
    with pytest.raises(MeteringError, match=r"^rid"):
        parse_rid(text)


def test_rid_is_parsed_into_parts() -> None:
    rid = parse_rid("3f-0190/2-7.1/3/12/cpu.held_core_ms/adj/2")
    assert (rid.kind, rid.task, rid.run, rid.rank, rid.interval) == (
        "adjustment",
        "3f-0190",
        "2-7.1",
        3,
        12,
    )
    assert (rid.meter, rid.n) == ("cpu.held_core_ms", 2)
    assert rid.base == "3f-0190/2-7.1/3/12/cpu.held_core_ms"
    assert parse_rid("acme/2026-11").month == "2026-11"


@given(st.integers(0, 10**13), st.integers(0, 4 * HOUR), st.integers(0, 2**50))
def test_intervals_cover_the_span_and_shares_add_up(start: int, length: int, quantity: int) -> None:
    cuts = split_intervals(start, start + length)
    if length == 0:
        assert cuts == []
        assert split_quantity(0, cuts) == []
        return
    assert cuts[0][0] == start
    assert cuts[-1][1] == start + length
    assert all(a[1] == b[0] for a, b in pairwise(cuts))
    assert all(0 < e - s <= INTERVAL_MS and s // HOUR == (e - 1) // HOUR for s, e in cuts)
    shares = split_quantity(quantity, cuts)
    assert sum(shares) == quantity
    assert min(shares) >= 0


@given(st.integers(0, 10**9), st.lists(st.integers(0, 200_000), min_size=2, max_size=5))
def test_intervals_are_independent_of_sampling_rate(start: int, steps: list[int]) -> None:
    whole = split_intervals(start, start + sum(steps))
    edges = {edge for cut in whole for edge in cut}
    at = start
    for step in steps:
        parts = split_intervals(at, at + step)
        assert {edge for cut in parts for edge in cut} - {at, at + step} <= edges
        at += step


@pytest.mark.parametrize(
    ("outcome", "cause", "expected"),
    [
        (Outcome.SUCCEEDED, Party.TASK, RunTime(100, 0, 0)),
        (Outcome.CANCELLED, Party.SUBMITTER, RunTime(100, 0, 0)),
        (Outcome.CANCELLED, Party.FEDERATION, RunTime(70, 30, 0)),
        (Outcome.FAILED, Party.TASK, RunTime(70, 30, 0)),
        (Outcome.LOST, Party.REGION, RunTime(70, 30, 0)),
        (Outcome.RECLAIMED, Party.OWNER, RunTime(70, 30, 30)),
        (Outcome.EVICTED, Party.REGION, RunTime(70, 30, 30)),
        (Outcome.LOST, Party.OWNER, RunTime(70, 30, 30)),
        (Outcome.PREEMPTED, Party.FEDERATION, RunTime(70, 30, 0)),
    ],
)
def test_run_time_is_split_by_outcome_and_cause(
    outcome: Outcome, cause: Party, expected: RunTime
) -> None:
    assert split_run_time(100, 30, outcome, cause) == expected


@pytest.mark.parametrize(
    ("utc_ms", "month"),
    [
        (0, "1970-01"),
        (-1, "1969-12"),
        (951_782_399_999, "2000-02"),
        (951_868_800_000, "2000-03"),
        (1_796_083_199_999, "2026-11"),
        (1_796_083_200_000, "2026-12"),
        (1_798_761_599_999, "2026-12"),
        (1_798_761_600_000, "2027-01"),
    ],
)
def test_months_change_at_utc_midnight(utc_ms: int, month: str) -> None:
    assert month_of(utc_ms) == month


def test_only_held_meters_are_allocations() -> None:
    for name, meter in METERS.items():
        assert meter.name == name
        assert ".held_" not in name or (meter.billable and meter.held)
        assert ".used_" not in name or not (meter.billable or meter.held)


def test_leaf_parses_like_standard_json(builder: LogBuilder) -> None:
    leaf = metering_records.seal(builder.usage(), **SEAL)
    assert json.loads(leaf) == records.parse_record(leaf)
    with pytest.raises(MeteringError):
        records.parse_record(leaf + b"\n")
    with pytest.raises(MeteringError, match="type"):
        records.parse_record(canonical.encode({"type": "other"}))


def test_only_usage_is_corrected(bodies: dict[str, metering_records.Body]) -> None:
    leaf = metering_records.seal(bodies["heartbeat"], **SEAL)
    with pytest.raises(AssertionError):
        metering_records.adjustment(leaf, n=1, quantity=1, reason="x")
    builder = LogBuilder()
    usage = metering_records.seal(builder.usage(quantity=9), **SEAL)
    assert void_record(usage, n=1, reason="x")["quantity"] == -9
