"""Schema of `intertie.usage/v1`: the fields of each record kind and their allowed values.

`check` runs once per verified record, so it caches its work: each set of keys, and each combination
of frequently repeated values, is validated only once.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from operator import itemgetter
from typing import Any

from intertie.billing.metering.errors import ErrorCode, MeteringError
from intertie.billing.metering.record_ids import ID, MONTH, TOKEN
from intertie.model.meters import METERS
from intertie.model.states import FailureClass, Outcome, Party

TYPE = "intertie.usage/v1"
SEALED = ("seq", "recorded_ms", "salt")
"""Fields that the sequencer adds. They are ignored when records are compared."""
SPAN = ("first_seq", "last_seq")
"""Fields that the sequencer adds to a run_end: the position of the run's usage in the log."""

CAUSES = tuple(party.value for party in Party)


def _one_of(choices: Iterable[object]) -> re.Pattern[str]:
    return re.compile("|".join(re.escape(str(suffix)) for suffix in choices))


MAX_TEXT = 512
TEXT = re.compile(rf".{{1,{MAX_TEXT}}}", re.DOTALL)
_HEX64 = re.compile(r"[0-9a-f]{64}")
_SUM = re.compile(r"-?(?:0|[1-9][0-9]{0,38})")

PATTERNS: Mapping[str, re.Pattern[str]] = {
    "region": ID,
    "salt": re.compile(r"[0-9a-f]{32}"),
    "project": ID,
    "payer": ID,
    "principal": TEXT,
    "task": ID,
    "run": TOKEN,
    "node": TEXT,
    "grant_sha256": _HEX64,
    "evidence_sha256": _HEX64,
    "policy_sha256": _HEX64,
    "meter": _one_of(METERS),
    "model": TEXT,
    "hardware": _one_of(["simulated"]),
    "isolation": TEXT,
    "class": TEXT,
    "outcome": _one_of(Outcome),
    "failure_class": _one_of(FailureClass),
    "cause": _one_of(CAUSES),
    "checkpoint": TEXT,
    "jurisdiction": TEXT,
    "verdict": TEXT,
    "relay": re.compile(r".+"),
    "reason": TEXT,
    "month": MONTH,
    "old_vkey": TEXT,
    "new_vkey": TEXT,
}
COUNTS = frozenset(
    {
        "seq",
        "recorded_ms",
        "rank",
        "quantity",
        "start_ms",
        "end_ms",
        "boot_ms",
        "useful_ms",
        "reclaimed_ms",
        "lost_ms",
        "staging_ms",
        "hardware_ms",
        "mismatch_ms",
        "abandoned_ms",
        "lost_end_ms",
        "unbilled_ms",
        "uncredited_ms",
        "share",
        "grid_mg_per_kwh",
        "last_sample",
        "first_seq",
        "last_seq",
        "record_count",
    }
)
_VARYING = frozenset({"salt", "evidence_sha256", "task", "run", "grant_sha256"})
"""Fields that differ for every task. They are checked separately to keep the cache effective."""

_COMMON = frozenset(("type", "kind", "region", "rid", *SEALED))
_RUN = frozenset(["project", "payer", "principal", "task", "run", "rank", "node"])
_SPAN_MS = frozenset(["start_ms", "end_ms", "boot_ms"])
_USAGE_EXTRA = frozenset(
    ["grant_sha256", "evidence_sha256", "model", "hardware", "isolation", "class"]
) | {"grid_mg_per_kwh", "last_sample"}

REQUIRED: Mapping[str, frozenset[str]] = {
    "usage": _COMMON | _RUN | _SPAN_MS | {"meter", "quantity"},
    "run_end": _COMMON
    | _RUN
    | _SPAN_MS
    | {"outcome", "useful_ms", "reclaimed_ms", "lost_ms", "cause", "complete"},
    "placement": _COMMON | _RUN | {"start_ms", "jurisdiction", "policy_sha256", "verdict"},
    "adjustment": _COMMON | _RUN | _SPAN_MS | {"meter", "quantity", "adjusts", "reason"},
    "void": _COMMON | _RUN | _SPAN_MS | {"meter", "quantity", "adjusts", "reason"},
    "period_close": _COMMON | {"payer", "month", "meters", "sums", "record_count"},
    "key_rotation": _COMMON | {"old_vkey", "new_vkey"},
    "heartbeat": _COMMON,
}
OPTIONAL: Mapping[str, frozenset[str]] = {
    "usage": _USAGE_EXTRA,
    "run_end": frozenset({"failure_class", "checkpoint", "grant_sha256", "evidence_sha256", *SPAN})
    | {"hardware_ms", "mismatch_ms", "abandoned_ms", "lost_end_ms", "unbilled_ms", "uncredited_ms"}
    | {"model", "share", "staging_ms"},
    "placement": frozenset({"grant_sha256", "evidence_sha256", "relay"}),
    "adjustment": _USAGE_EXTRA,
    "void": _USAGE_EXTRA,
    "period_close": frozenset(SPAN),
    "key_rotation": frozenset(),
    "heartbeat": frozenset(),
}
KINDS = tuple(REQUIRED)
CORRECTIONS = ("adjustment", "void")

_CHECKED_SEPARATELY = frozenset({"type", "kind", "rid", "complete", "adjusts", "meters", "sums"})
for _kind in KINDS:
    _fields = REQUIRED[_kind] | OPTIONAL[_kind]
    assert not REQUIRED[_kind] & OPTIONAL[_kind], f"{_kind}: a field is both required and optional"
    assert _fields <= PATTERNS.keys() | COUNTS | _CHECKED_SEPARATELY, (
        f"{_kind}: a field has no validation"
    )
assert OPTIONAL.keys() == REQUIRED.keys(), "each kind has its optional fields"


@dataclass(frozen=True, slots=True)
class _Plan:
    """Precomputed validation steps for one set of keys."""

    counts: Callable[[Any], tuple[Any, ...]]
    count_names: tuple[str, ...]
    repeated: Callable[[Any], tuple[Any, ...]]
    repeated_names: tuple[str, ...]
    varying: tuple[tuple[str, Callable[[str], re.Match[str] | None]], ...]


def check(record: Mapping[str, Any]) -> None:
    """Validate a record. Raises MeteringError (non_canonical) with the invalid field."""
    if record.get("type") != TYPE:
        raise _field_error("type", f"expected {TYPE!r}, got {record.get('type')!r}")
    kind = record.get("kind")
    try:
        plan = _plan(kind, tuple(record))
        counts = plan.counts(record)
        if min(counts) < 0 or bool in map(type, counts):  # bool is a subclass of int
            _check_counts(kind, plan.count_names, counts)
        _check_repeated(plan.repeated_names, plan.repeated(record))
        for name, matches in plan.varying:
            if matches(record[name]) is None:
                raise _field_error(name, f"{record[name][:80]!r} is not allowed")
        if type(record["rid"]) is not str:
            raise _field_error("rid", f"expected a string, got {record['rid']!r}")
    except TypeError:
        raise _field_error("record", "a field has the wrong type") from None
    if kind == "usage":
        check_usage_rid(record)
    else:
        _RULES[str(kind)](record)


def _check_counts(kind: object, names: tuple[str, ...], values: tuple[Any, ...]) -> None:
    for name, value in zip(names, values, strict=True):
        signed = name == "quantity" and kind in CORRECTIONS
        if type(value) is not int or (value < 0 and not signed):
            raise _field_error(name, f"expected a count, got {value!r}")


@lru_cache(maxsize=1024)
def _plan(kind: object, keys: tuple[str, ...]) -> _Plan:
    if not isinstance(kind, str) or kind not in REQUIRED:
        raise _field_error("kind", f"{kind!r} is not one of {', '.join(KINDS)}")
    names = frozenset(keys)
    for name in sorted(REQUIRED[kind] - names):
        raise _field_error(name, f"missing in a record of kind {kind}")
    for name in sorted(names - REQUIRED[kind] - OPTIONAL[kind]):
        raise _field_error(name, f"not a field of kind {kind}")
    repeated = tuple(name for name in keys if name in PATTERNS and name not in _VARYING)
    getter = itemgetter(*repeated, "type")  # with two or more keys, the result is a tuple
    varying = tuple((n, PATTERNS[n].fullmatch) for n in keys if n in _VARYING)
    assert "rid" in names, "each kind has a rid"
    counts = tuple(name for name in keys if name in COUNTS)  # at least seq and recorded_ms
    return _Plan(itemgetter(*counts), counts, getter, repeated, varying)


@lru_cache(maxsize=1 << 15)
def _check_repeated(names: tuple[str, ...], values: tuple[Any, ...]) -> None:
    for name, value in zip(names, values, strict=False):
        if PATTERNS[name].fullmatch(value) is None:
            raise _field_error(name, f"{value[:80]!r} is not allowed")


def check_usage_rid(record: Mapping[str, Any]) -> None:
    """Check that the rid matches the record's fields, because deduplication relies on it."""
    head = f"{record['task']}/{record['run']}/{record['rank']}/"
    tail = f"/{record['meter']}"
    rid: str = record["rid"]
    number = rid[len(head) : -len(tail)]
    if not rid.startswith(head) or not rid.endswith(tail) or not _is_count(number):
        raise _field_error("rid", f"expected {head}<interval>{tail}, got {rid[:120]!r}")


def _is_count(text: str) -> bool:
    is_number = text.isascii() and text.isdigit() and len(text) <= 16
    return is_number and (text[0] != "0" or text == "0")


def _check_run_rid(record: Mapping[str, Any]) -> None:
    expected = f"{record['task']}/{record['run']}/{record['rank']}/{record['kind']}"
    if record["rid"] != expected:
        raise _field_error("rid", f"expected {expected}, got {record['rid'][:120]!r}")


def _check_run_end(record: Mapping[str, Any]) -> None:
    _check_run_rid(record)
    if type(record["complete"]) is not bool:
        raise _field_error("complete", f"expected true or false, got {record['complete']!r}")
    if ("first_seq" in record) != ("last_seq" in record):
        raise _field_error("first_seq", "first_seq and last_seq must be set together")
    ran = record["boot_ms"]
    rest = record["lost_ms"] + record.get("staging_ms", 0)
    if (got := record["useful_ms"] + rest) != ran:
        raise _field_error("useful_ms", f"useful + lost + staging: expected {ran} ms, got {got}")
    credited = ("reclaimed_ms", "hardware_ms", "mismatch_ms", "abandoned_ms")
    if sum(record.get(name, 0) for name in credited) > rest:
        raise _field_error(
            "reclaimed_ms", f"with other credits, exceeds lost + staging ({rest} ms)"
        )


def _check_correction(record: Mapping[str, Any]) -> None:
    suffix = "adj" if record["kind"] == "adjustment" else "void"
    head = f"{record['task']}/{record['run']}/{record['rank']}/"
    base, _, number = record["rid"].rpartition(f"/{record['meter']}/{suffix}/")
    interval = base.removeprefix(head)
    if not base.startswith(head) or not _is_count(interval) or not _is_count(number):
        raise _field_error("rid", f"expected <rid>/{suffix}/<n>, got {record['rid'][:120]!r}")
    target = record["adjusts"]
    if (
        type(target) is not dict
        or set(target) != {"seq", "leaf_hash"}
        or type(target["seq"]) is not int
        or type(target["leaf_hash"]) is not str
        or _HEX64.fullmatch(target["leaf_hash"]) is None
    ):
        raise _field_error("adjusts", "expected {leaf_hash, seq} of an earlier record")


def _check_period_close(record: Mapping[str, Any]) -> None:
    expected = f"{record['payer']}/{record['month']}"
    if record["rid"] != expected:
        raise _field_error("rid", f"expected {expected}, got {record['rid'][:120]!r}")
    meters, sums = record["meters"], record["sums"]
    if type(meters) is not list or type(sums) is not list or len(meters) != len(sums):
        raise _field_error("sums", "expected one sum for each of meters")
    for meter, total in zip(meters, sums, strict=True):
        if meter not in METERS or type(total) is not str or _SUM.fullmatch(total) is None:
            raise _field_error("sums", f"{meter!r}: expected a decimal string, got {total!r}")


def _check_numbered(record: Mapping[str, Any]) -> None:
    head, _, number = record["rid"].partition("/")
    if head != record["kind"] or not _is_count(number) or number == "0":
        raise _field_error("rid", f"expected {record['kind']}/<n>, got {record['rid'][:120]!r}")


_RULES: Mapping[str, Callable[[Mapping[str, Any]], None]] = {
    "run_end": _check_run_end,
    "placement": _check_run_rid,
    "adjustment": _check_correction,
    "void": _check_correction,
    "period_close": _check_period_close,
    "key_rotation": _check_numbered,
    "heartbeat": _check_numbered,
}
assert {"usage", *_RULES} == set(KINDS), "each kind has its rule"


def _field_error(field: str, detail: str) -> MeteringError:
    return MeteringError(ErrorCode.NON_CANONICAL, f"{field}: {detail}")
