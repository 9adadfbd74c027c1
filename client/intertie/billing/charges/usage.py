"""Rates the records of one grant: record, grant, observation and tariff in, charges out.

The billed quantities are a function of what was recorded and of the grant's limit. A charge is the
difference between that function and what was charged before. The sum of all charges therefore does
not depend on when rating ran, or on how the log was cut into batches.
"""

import json
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from typing import Any

from msgspec import Struct, field

from intertie.billing.metering.audit.runs import SKEW_MS, STEP_MS
from intertie.billing.metering.intervals import month_of
from intertie.billing.metering.observation import RunObservation
from intertie.billing.pricing import rating, skus
from intertie.billing.pricing.charges import (
    BILLED,
    LOST_DEVICE_TIME,
    MODEL_METERS,
    Charge,
    ChargeKind,
)
from intertie.billing.pricing.prices import PriceList, Sku
from intertie.model.meters import DEVICE_METER, ENERGY_METER, TIME_METERS
from intertie.model.pool import WHOLE
from intertie.model.states import Outcome, Party
from intertie.model.units import HOUR_MS

Record = Mapping[str, Any]
RUN_TIMES = ("useful_ms", "staging_ms", "lost_ms", "reclaimed_ms")
"""The fields of a run_end that become charges of class INFO, with the field's name as SKU."""
INFLATED = "inflated"
"""The SKU of class INFO for the part of `over_grant` that a slow stop does not explain."""
_INTERRUPTIONS = (
    Outcome.PREEMPTED,
    Outcome.RECLAIMED,
    Outcome.EVICTED,
    Outcome.LOST,
    Outcome.SUPERSEDED,
)
_SLOW_STOP_S = 30
_DATES = ("start_ms", "end_ms", "lost_end_ms")
_MAX_RUN_MS = 10 * 366 * 24 * HOUR_MS


class _Bucket(Struct):
    """The quantities of one SKU in one month.

    `hour_ms` and `model` are those of the latest record, and `reason` that of the latest credit.
    """

    month: str
    meter: str
    sku: str
    price_nanos: int
    hour_ms: int
    recorded: dict[str, int] = field(default_factory=dict)
    charged: dict[str, int] = field(default_factory=dict)
    model: str = ""
    reason: str = ""


class GrantState(Struct, omit_defaults=True):
    """What is stored about a grant between batches.

    Attributes:
        labels: The labels of the task, which may be deleted before a correction arrives.
        billable_ms: The observation that was last applied.
        seen: The intervals that were rated, each as a sorted list of starts and ends.
        metered_ms: The run time that the usage records cover, by rank.
        deferred: The index and JSON of each record with a future date. It is rated when the run
            reaches that date or ends, so that its price does not depend on when it arrives.
        misdated: The number of records whose dates were moved into the run.
        models: The device model of each rank. Records of compute units name none.
    """

    labels: dict[str, str]
    billable_ms: int = 0
    buckets: dict[str, _Bucket] = field(default_factory=dict)
    seen: dict[str, list[int]] = field(default_factory=dict)
    metered_ms: dict[str, int] = field(default_factory=dict)
    deferred: list[tuple[int, str]] = field(default_factory=list)
    misdated: int = 0
    models: dict[str, str] = field(default_factory=dict)


class GrantUsage:
    """Rates one batch of records that match a grant. It updates `state` and collects `charges`.

    `first_open` is the period and part that take the usage of closed months.
    """

    def __init__(
        self,
        state: GrantState,
        observed: RunObservation,
        prices: PriceList,
        first_open: tuple[str, int],
    ) -> None:
        self.state, self.observed = state, observed
        self.charges: list[Charge] = []
        self._prices, self._first_open = prices, first_open
        self._pending: dict[tuple[str, str], list[int]] = {}
        self._last_counted: dict[tuple[str, str], int] = {}

    @property
    def is_exceeded(self) -> bool:
        """Whether the region has recorded more, or later usage, than the grant allows so far."""
        is_over = any(bucket.charged.get("over_grant") for bucket in self.state.buckets.values())
        return is_over or bool(self.state.deferred)

    def add(self, seq: int, record: Record) -> list[Charge]:
        """Rate a record. Return one charge without quantity for each line that it belongs to."""
        if reason := self._check_repeated(record):
            self.note(ChargeKind.REFUSED, reason, seq, record)
            return []
        return self._rate(seq, record)

    def _rate(self, seq: int, record: Record) -> list[Charge]:
        dates = {name: record[name] for name in _DATES if name in record}
        if not self.observed.ended and max(dates.values()) > self.observed.until_ms + SKEW_MS:
            self.state.deferred.append((seq, json.dumps(record)))
            return []
        moved = {name: self._within_run(at_ms) for name, at_ms in dates.items()}
        if moved != dates:
            self.state.misdated += 1
            record = {**record, **moved}
        if model := record.get("model"):
            self.state.models[str(record["rank"])] = model
        if record["kind"] == "run_end":
            return self._add_end(seq, record)
        if record["meter"] == ENERGY_METER:
            self.note(ChargeKind.INFO, "energy_mj", seq, record)
            if grams := skus.carbon_grams(record, self._prices):
                self.note(ChargeKind.INFO, "carbon_ug", seq, record, round(grams.scaleb(6)))
        else:
            kind = ChargeKind.USAGE if record["kind"] == "usage" else ChargeKind.CORRECTION
            sku = skus.sku_of(record, self.observed.grant, self._prices)
            if late := self.observed.after_cutoff(record):
                self.note(ChargeKind.REFUSED, "after_cancel", seq, record, late)
            if not late or late != record["quantity"]:
                quantity = record["quantity"] - late
                model = self._model_of(record, sku.meter)
                return [self._record(seq, kind, sku, record["start_ms"], quantity, model)]
        return []

    def _model_of(self, record: Record, meter: str) -> str:
        return self.state.models.get(str(record["rank"]), "") if meter in MODEL_METERS else ""

    def _within_run(self, utc_ms: int) -> int:
        """Move a date into the life of the run. A wrong clock must not cost a region its pay."""
        assigned_ms = self.observed.grant.assigned_ms
        if utc_ms < assigned_ms - SKEW_MS:
            return assigned_ms
        return self.observed.until_ms if utc_ms > self.observed.until_ms + SKEW_MS else utc_ms

    def note(
        self, kind: ChargeKind, name: str, seq: int, record: Record, quantity: int | None = None
    ) -> None:
        """Add a charge without a price for a record."""
        hour_ms = self._hour(record["start_ms" if "meter" in record else "end_ms"])
        bucket = _Bucket(month_of(hour_ms), record.get("meter", ""), name, 0, hour_ms)
        quantity = record.get("quantity", 0) if quantity is None else quantity
        self.charges.append(self._charge(bucket, kind, name, quantity, seqs=[seq]))

    def settle(self) -> None:
        """Rate the deferred records that are due, and charge what has become billable."""
        deferred, self.state.deferred = self.state.deferred, []
        for seq, text in deferred:
            self._rate(seq, json.loads(text))
        self._charge_difference()

    def _charge_difference(self) -> None:
        self.state.billable_ms = self.observed.billable_ms
        for key, bucket, name, quantity in self._billable():
            before, seqs = bucket.charged.get(name, 0), self._pending.pop((key, name), [])
            if quantity != before or seqs:
                bucket.charged[str(name)] = quantity
                kind, sku = _kind_and_sku(name, bucket)
                # Rounding the running sum keeps the error below 1e-9 for any number of records.
                nanos = rating.pricing_nanos(bucket.meter, quantity)
                nanos -= rating.pricing_nanos(bucket.meter, before)
                self.charges.append(self._charge(bucket, kind, sku, quantity - before, nanos, seqs))

    def _billable(self) -> Iterator[tuple[str, _Bucket, str, int]]:
        """Spend each meter's limit on the earliest month first, and then on the lowest price."""
        left: dict[str, int] = {}
        owed: dict[str, int] = {}  # A credit for lost time can reach into the next month.
        buckets = self.state.buckets.items()
        for key, bucket in sorted(buckets, key=lambda b: (b[1].month, b[1].price_nanos, b[0])):
            limit = left.setdefault(bucket.meter, self.observed.limit(bucket.meter))
            usage = bucket.recorded.get(ChargeKind.USAGE, 0)
            net = usage + bucket.recorded.get(ChargeKind.CORRECTION, 0)
            billed = min(max(net, 0), limit)
            wanted = owed.get(bucket.sku, 0) - bucket.recorded.get(ChargeKind.CREDIT, 0)
            left[bucket.meter], owed[bucket.sku] = limit - billed, max(wanted - billed, 0)
            yield key, bucket, ChargeKind.USAGE, min(usage, limit)
            yield key, bucket, ChargeKind.CORRECTION, billed - min(usage, limit)
            yield key, bucket, ChargeKind.CREDIT, -min(wanted, billed)
            yield key, bucket, "over_grant", max(net - limit, 0)
            tolerated = self.observed.grant.resources[bucket.meter] * _SLOW_STOP_S
            # An honest region goes on recording a run whose cancel or fence cannot reach it.
            inflated = 0 if self.observed.cutoff_ms else max(net - limit - tolerated, 0)
            yield key, bucket, INFLATED, inflated
            yield key, bucket, "below_zero", max(-net, 0)

    def _check_repeated(self, record: Record) -> str:
        """Remember a record. Return `duplicate_rid` or `overlap` if it repeats an earlier one."""
        seen, rank = self.state.seen, str(record["rank"])
        if record["kind"] != "usage":
            key = f"end/{rank}" if record["kind"] == "run_end" else record["rid"]
            return "" if _add_interval(seen.setdefault(key, []), 0, 1) else "duplicate_rid"
        key = f"{record['run']}/{rank}/{record['meter']}"
        number = int(record["rid"].rsplit("/", 2)[1])
        if not _add_interval(seen.setdefault(key, []), number, number + 1):
            return "duplicate_rid"
        start, end = record["start_ms"], record["end_ms"]
        if record["meter"] in TIME_METERS and start < end:
            if not _add_interval(seen.setdefault(f"{key}/ms", []), start, end):
                return "overlap"
            if record["meter"] == min(self.observed.grant.resources.keys() & TIME_METERS):
                self.state.metered_ms[rank] = self.state.metered_ms.get(rank, 0) + record["boot_ms"]
        return ""

    def _add_end(self, seq: int, record: Record) -> list[Charge]:
        missing_ms = record["boot_ms"] - self.state.metered_ms.get(str(record["rank"]), 0)
        if record["complete"] and missing_ms > STEP_MS:
            self.note(ChargeKind.REFUSED, "seq_gap", seq, record, missing_ms)
        for name in RUN_TIMES:
            if record.get(name) or name == "useful_ms":  # The records of this SKU count the runs.
                self.note(ChargeKind.INFO, name, seq, record, record[name])
        if record["rank"] >= self.observed.grant.nodes:  # The grant has no such rank to credit.
            return []
        if lost := self._lost_device_ms(record):
            self.note(ChargeKind.INFO, LOST_DEVICE_TIME, seq, record, lost)
        lines = []
        for each in skus.credits_of(record, self.observed.grant, self._prices):
            model = self._model_of(record, each.sku.meter)
            details = (each.sku, each.start_ms, each.quantity, model, each.reason)
            lines.append(self._record(seq, ChargeKind.CREDIT, *details))
        return lines

    def _lost_device_ms(self, run_end: Record) -> int:
        """Return what one rank has lost through interruptions, but not through its own errors."""
        grant = self.observed.grant
        if run_end["outcome"] in _INTERRUPTIONS and run_end["cause"] != Party.SUBMITTER:
            lost_ms = run_end["lost_ms"]
        else:
            lost_ms = run_end["reclaimed_ms"] + run_end.get("hardware_ms", 0)
        lost_ms = min(lost_ms, self.state.metered_ms.get(str(run_end["rank"]), 0))
        device_millis = grant.resources.get(DEVICE_METER, 0) // grant.nodes
        device_millis = device_millis * min(run_end.get("share", WHOLE), WHOLE) // WHOLE
        return int(lost_ms * device_millis // WHOLE)

    def _record(
        self,
        seq: int,
        kind: ChargeKind,
        sku: Sku,
        start_ms: int,
        quantity: int,
        model: str,
        reason: str = "",
    ) -> Charge:
        hour_ms = self._hour(start_ms)
        month = month_of(hour_ms)
        key = f"{month}/{sku.id}"
        bucket = self.state.buckets.get(key)
        if bucket is None:
            price_nanos = int(sku.price.scaleb(9))
            bucket = self.state.buckets[key] = _Bucket(
                month, sku.meter, sku.id, price_nanos, hour_ms
            )
        elif bucket.hour_ms != hour_ms:
            self._charge_difference()
            self._last_counted.clear()
            bucket.hour_ms = hour_ms
        elif bucket.model != model or reason not in ("", bucket.reason):
            self._charge_difference()
        bucket.model = model
        bucket.reason = reason or bucket.reason
        bucket.recorded[kind.value] = bucket.recorded.get(kind, 0) + quantity
        # A record with credits for two reasons counts once in the line of an invoice.
        if self._last_counted.get((key, kind)) != seq:
            self._last_counted[key, kind] = seq
            self._pending.setdefault((key, kind), []).append(seq)
        return self._charge(bucket, kind, sku.id, 0)

    def _hour(self, utc_ms: int) -> int:
        """A region cannot date usage before its grant, or into an unlimited number of months."""
        assigned_ms = self.observed.grant.assigned_ms
        utc_ms = min(max(utc_ms, assigned_ms), assigned_ms + _MAX_RUN_MS)
        return utc_ms - utc_ms % HOUR_MS

    def _charge(
        self,
        bucket: _Bucket,
        kind: ChargeKind,
        sku: str,
        quantity: int,
        pricing_nanos: int = 0,
        seqs: list[int] | None = None,
    ) -> Charge:
        grant = self.observed.grant
        period, part = max((bucket.month, 1), self._first_open)
        return Charge(
            period=period,
            part=part,
            payer=grant.payer,
            project=grant.project,
            region=grant.region,
            month=bucket.month,
            kind=kind,
            meter=bucket.meter,
            sku=sku,
            price_version=grant.price_version,
            currency=self._prices.currency,
            price_nanos=bucket.price_nanos if kind in BILLED else 0,
            task=grant.task,
            hour_ms=bucket.hour_ms,
            quantity=quantity,
            pricing_nanos=pricing_nanos,
            records=len(seqs or ()),
            first_seq=seqs[0] if seqs else -1,
            last_seq=seqs[-1] if seqs else -1,
            model=bucket.model if kind in BILLED else "",
            reason=bucket.reason if kind is ChargeKind.CREDIT else "",
            labels=self.state.labels,
        )


def _kind_and_sku(name: str, bucket: _Bucket) -> tuple[ChargeKind, str]:
    """Classify a key of `_Bucket.charged`."""
    if isinstance(name, ChargeKind):
        return name, bucket.sku
    return ChargeKind.INFO if name == INFLATED else ChargeKind.REFUSED, name


def _add_interval(edges: list[int], start: int, end: int) -> bool:
    """Add [start, end) to disjoint intervals, unless it overlaps one. Adjacent ones are merged."""
    at = bisect_right(edges, start)
    if at % 2 or (at < len(edges) and edges[at] < end):
        return False
    joins_left, joins_right = at > 0 and edges[at - 1] == start, edges[at : at + 1] == [end]
    edges[at - joins_left : at + joins_right] = [start, end][joins_left : 2 - joins_right]
    return True
