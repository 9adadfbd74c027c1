"""Checks the records of a log against the billing rules.

An `Auditor` reads each record once, in order, and collects findings. It trusts only the grants that
it is given: the log makes a record immutable, not true. Memory grows with the number of tasks, plus
8 bytes per record for duplicate detection. `intertie.billing.metering.verify` checks hashes and
signatures.
"""

from array import array
from collections.abc import Mapping
from hashlib import sha256
from itertools import pairwise
from typing import Any

from intertie.billing.metering import schema
from intertie.billing.metering.audit.corrections import Corrections, LeafAt
from intertie.billing.metering.audit.findings import Findings
from intertie.billing.metering.audit.grants import GrantMismatch, describe_mismatch, find_mismatch
from intertie.billing.metering.audit.overlaps import HeldIntervals
from intertie.billing.metering.audit.reader import RecordReader
from intertie.billing.metering.audit.runs import SKEW_MS, STEP_MS, Runs
from intertie.billing.metering.errors import ErrorCode, MeteringError
from intertie.billing.metering.intervals import month_of
from intertie.billing.metering.observation import RunObservation
from intertie.model.meters import METERS
from intertie.model.units import HOUR_MS

LATE_MS = 7 * 24 * HOUR_MS
"""Usage that is recorded more than this long after it ended is reported as late."""
_HELD = frozenset(meter.name for meter in METERS.values() if meter.held)
_BILLABLE = frozenset(meter.name for meter in METERS.values() if meter.billable)


class Auditor:
    """Checks the records of one log.

    Args:
        region: The region that owns the log, or None if the origin does not identify one.
        grants: Verified observations by grant digest. If None, only check that a grant is cited.
        leaf_at: Reads earlier leaves. If None, corrections are counted but not checked.
        late_ms: Maximum delay between the end of usage and its recording.
    """

    def __init__(
        self,
        region: str | None = None,
        *,
        grants: Mapping[str, RunObservation] | None = None,
        leaf_at: LeafAt | None = None,
        late_ms: int = LATE_MS,
    ) -> None:
        assert late_ms >= 0, "late_ms must not be negative"
        self.findings = Findings()
        self.records = 0
        self.hidden = 0
        self._region = region
        self._grants = grants
        self._late_ms = late_ms
        self._read = RecordReader().read
        self._last_recorded = 0
        self._digests = bytearray()
        self._first: int | None = None
        self._held_by_run = HeldIntervals()
        self._held_by_node = HeldIntervals()
        self._used: dict[tuple[str, str], int] = {}
        self._over: dict[tuple[str, str], int] = {}
        self._below: dict[tuple[str, str], int] = {}
        self._closed: set[tuple[str, str]] = set()
        self._corrections = Corrections(leaf_at)
        self._runs = Runs()

    def feed(self, seq: int, leaf: bytes) -> None:
        """Check the next record."""
        if self._first is None:
            self._first = seq
        assert seq == self._first + len(self._digests) // 8, f"leaf {seq} is out of order"
        try:
            record = self._read(leaf)
        except MeteringError as exc:
            self._digests += sha256(leaf).digest()[:8]
            self.findings.add(ErrorCode.NON_CANONICAL, seq, exc.message)
            return
        self.records += 1
        self._digests += sha256(record["rid"].encode()).digest()[:8]
        if record["seq"] != seq:
            self._add(ErrorCode.SEQ_GAP, seq, f"expected seq {seq}, got {record['seq']}")
        if self._region is not None and record["region"] != self._region:
            detail = f"region: expected {self._region}, got {record['region']}"
            self._add(ErrorCode.NON_CANONICAL, seq, detail)
        recorded = record["recorded_ms"]
        if recorded < self._last_recorded - SKEW_MS:
            detail = f"recorded_ms: {recorded} after {self._last_recorded}"
            self._add(ErrorCode.CLOCK_ANOMALY, seq, detail)
        self._last_recorded = recorded
        kind = record["kind"]
        if kind == "usage":
            self._check_usage(seq, record)
        elif kind == "run_end":
            if problem := self._runs.add_end(seq, record):
                self._add(ErrorCode.DUPLICATE_RID, seq, problem)
        elif kind in schema.CORRECTIONS:
            self._corrections.add(seq, record)
        elif kind == "period_close":
            self._closed.add((record["payer"], record["month"]))

    def skip(self, seq: int, digest: bytes) -> None:
        """Skip a record for which only the leaf hash is available."""
        assert len(digest) == 32, "a leaf hash must have 32 bytes"
        if self._first is None:
            self._first = seq
        self.hidden += 1
        self._digests += digest[:8]

    def finish(self) -> Findings:
        """Run the checks that need the whole log, and return all findings."""
        for seq, problem, record in self._corrections.check():
            if problem:
                self._add(ErrorCode.BAD_ADJUSTMENT, seq, problem)
            elif record["meter"] in _BILLABLE and record["payer"] != record["region"]:
                self._add_to_total(seq, record)
        self._check_totals()
        if self._first == 0:  # otherwise the start of some runs is missing
            for code, seq, detail in self._runs.check():
                self._add(code, seq, detail)
        self._check_duplicates()
        return self.findings

    @property
    def unchecked_corrections(self) -> int:
        """Number of corrections whose target could not be read."""
        return self._corrections.unchecked

    def _add(self, code: ErrorCode, seq: int, detail: str) -> None:
        self.findings.add(code, seq, detail)

    def _check_usage(self, seq: int, record: dict[str, Any]) -> None:
        start = record["start_ms"]
        end = record["end_ms"]
        meter = record["meter"]
        self._check_times(seq, record, start, end)
        if meter in _HELD and start < end:
            # A region keeps the dates of one run, and those of one node, in order. Other dates come
            # from different clocks, so `Runs` compares them with a tolerance.
            key = (record["task"], record["rank"], meter)
            epoch = record["run"].partition(".")[0]
            in_run = self._held_by_run.add((*key, epoch), start, end)
            on_node = self._held_by_node.add((*key, record["node"]), start, end)
            if other := in_run or on_node:
                detail = f"{meter}: [{start}, {end}) overlaps [{other[0]}, {other[1]})"
                self._add(ErrorCode.OVERLAP, seq, detail)
        observed = None
        if meter in _BILLABLE and record["payer"] != record["region"]:
            observed = self._add_to_total(seq, record)
        self._runs.add_usage(seq, record, observed.until_ms if observed is not None else 0)

    def _check_times(self, seq: int, record: dict[str, Any], start: int, end: int) -> None:
        recorded, boot = record["recorded_ms"], record["boot_ms"]
        if not -STEP_MS <= end - start - boot <= STEP_MS or end <= start:
            detail = (
                f"[{start}, {end}) lasts {end - start} ms, but the boot clock measured {boot} ms"
            )
            self._add(ErrorCode.CLOCK_ANOMALY, seq, detail)
        elif start // HOUR_MS != (end - 1) // HOUR_MS:
            self._add(ErrorCode.CLOCK_ANOMALY, seq, f"[{start}, {end}) crosses a UTC hour")
        if end > recorded + SKEW_MS:
            detail = f"ends at {end}, but was recorded earlier, at {recorded}"
            self._add(ErrorCode.CLOCK_ANOMALY, seq, detail)
        elif recorded - end > self._late_ms:
            self._add(ErrorCode.LATE, seq, f"ended at {end}, recorded at {recorded}")
        elif self._closed and (record["payer"], month_of(start)) in self._closed:
            self._add(ErrorCode.LATE, seq, f"{month_of(start)} of {record['payer']} is closed")

    def _find_grant(self, seq: int, record: dict[str, Any]) -> RunObservation | None:
        """Return the observation of the record's grant, or None if there is no usable grant."""
        grant_digest = record.get("grant_sha256")
        if grant_digest is None:
            self._add(
                ErrorCode.NO_GRANT, seq, f"{record['meter']}: billable, but no grant is cited"
            )
            return None
        if self._grants is None:
            return None
        observed = self._grants.get(grant_digest)
        if observed is None:
            self._add(ErrorCode.NO_GRANT, seq, f"grant {grant_digest} is unknown")
            return None
        mismatch = find_mismatch(observed.grant, record)
        if mismatch is not None:
            code = (
                ErrorCode.OVER_GRANT
                if mismatch is GrantMismatch.METER_NOT_GRANTED
                else ErrorCode.NO_GRANT
            )
            self._add(code, seq, describe_mismatch(observed.grant, record, mismatch))
            return None
        return observed

    def _add_to_total(self, seq: int, record: dict[str, Any]) -> RunObservation | None:
        """Add usage or a correction to the total of its grant; return that grant's observation."""
        observed = self._find_grant(seq, record)
        if observed is None:
            return None
        key = (record["grant_sha256"], record["meter"])
        quantity = record["quantity"] - observed.after_cutoff(record)
        total = self._used[key] = self._used.get(key, 0) + quantity
        if total > observed.limit(key[1]):
            self._over.setdefault(key, seq)
        elif total < 0:
            self._below.setdefault(key, seq)
        return observed

    def _check_totals(self) -> None:
        """Check that each total, after corrections, is between 0 and the grant's limit."""
        for key, seq in self._over.items():
            assert self._grants is not None, "a limit can only be exceeded if grants are given"
            (grant, meter), used = key, self._used[key]
            cap = self._grants[grant].limit(meter)
            if used > cap:
                detail = f"{meter}: grant {grant} allows {cap}, billed {used}"
                detail += (
                    f" (the federation observed {self._grants[grant].billable_ms} billable ms)"
                )
                self._add(ErrorCode.OVER_GRANT, seq, detail)
        for key, seq in self._below.items():
            used = self._used[key]
            if used < 0 and self._first == 0:  # a partial read lacks earlier usage
                detail = f"{key[1]}: corrections leave {used} under grant {key[0]}"
                self._add(ErrorCode.BAD_ADJUSTMENT, seq, detail)
        self._over.clear()
        self._below.clear()

    def _check_duplicates(self) -> None:
        """Compare 64-bit digests of rids. With 10^6 records, a false match has odds of 10^-7."""
        digests = array("Q", bytes(self._digests))
        ordered = sorted(digests)
        duplicates = {a for a, b in pairwise(ordered) if a == b}
        if not duplicates:
            return
        seen: dict[int, int] = {}
        for at, digest in enumerate(digests, start=self._first or 0):
            if digest in duplicates:
                if digest in seen:
                    detail = f"the rid already appears at seq {seen[digest]}"
                    self._add(ErrorCode.DUPLICATE_RID, at, detail)
                seen.setdefault(digest, at)
