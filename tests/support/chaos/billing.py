"""Compares the metering logs with the runs that took place.

The logs are pulled and verified from their files, as an external billing system would do it.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

from intertie.billing.metering.audit.overlaps import HeldIntervals
from intertie.billing.metering.cursor import Cursor
from intertie.billing.metering.errors import ErrorCode
from intertie.billing.metering.log.trust import Trust, parse_trust
from intertie.billing.metering.records import parse_record
from intertie.billing.metering.verify import verify_log
from intertie.model.states import Outcome
from intertie.model.task import Run
from intertie.sdk.client import Client
from intertie.sdk.metering.directory import LogDirectory
from intertie.sdk.metering.pull import pull_log
from tests.support.waiting import eventually

RunKey = tuple[str, str]
"""Task ID and epoch."""
Record = Mapping[str, Any]
BILLED = frozenset({"cpu.held_core_ms", "mem.held_mib_ms"})
"""The meters billed for tasks without accelerators."""
WITHIN_S = 60.0


@dataclass(frozen=True)
class Logs:
    """Local copies of the regions' metering logs.

    Args:
        client: A client with a billing identity.
        directory: Gets one subdirectory per log.
        origins: The origins of the logs.
    """

    client: Client
    directory: Path
    origins: Sequence[str]

    async def pull(self) -> list[Record]:
        """Pull and return all cosigned records, in log order."""
        trust = await self._trust()
        records: list[Record] = []
        for origin in self.origins:
            log = self._log(origin)
            cursor = log.cursor()
            log.begin(cursor)
            await pull_log(self.client.metering, cursor, log, trust)
            records += [parse_record(leaf) for leaf in log.leaves() if isinstance(leaf, bytes)]
        return records

    async def until_ended(self, runs: set[RunKey]) -> list[Record]:
        """Wait until each of these runs has an end record, and return all records."""
        seen: list[Record] = []

        async def check() -> bool:
            seen[:] = await self.pull()
            missing = runs - {run_of(record) for record in seen if record["kind"] == "run_end"}
            assert not missing, missing
            return True

        await eventually(check, WITHIN_S, 0.5, what="the end of every run in a log")
        return seen

    async def verify(self, expected: frozenset[ErrorCode]) -> None:
        """Verify the signatures, roots and records of the pulled files."""
        trust = await self._trust()
        for origin in self.origins:
            log = self._log(origin)
            start = Cursor.start(origin)
            report = verify_log(log.leaves(), log.checkpoint(), trust, cursor=start)
            findings = [each for each in report.findings if each.code not in expected]
            assert findings == [], (origin, findings)
            assert report.records > 0, origin

    async def _trust(self) -> Trust:
        return parse_trust((await self.client.metering.trust_file()).decode())

    def _log(self, origin: str) -> LogDirectory:
        return LogDirectory(self.directory / origin.replace("/", "_"), origin)


def run_of(record: Record) -> RunKey:
    """Return the run that a record belongs to."""
    return record["task"], record["run"].rpartition(".")[0]


def check_usage(
    records: Sequence[Record], runs: Mapping[RunKey, Run], *, wrong_clocks: bool
) -> None:
    """Check that each run has one end record that matches its usage, and no intervals overlap.

    With `wrong_clocks`, the dates of different regions cannot be compared. The process log, which
    uses the boot clock, still shows whether their runs overlapped.
    """
    ends = Counter(run_of(record) for record in records if record["kind"] == "run_end")
    assert {run: ends[run] for run in runs if ends[run] != 1} == {}
    held = HeldIntervals()
    metered: Counter[RunKey] = Counter()
    for record in records:
        if record["kind"] == "usage" and ".held_" in record["meter"]:
            clock = record["region"] if wrong_clocks else None
            key = (record["task"], record["rank"], record["meter"], clock)
            if record["start_ms"] < record["end_ms"]:
                assert held.add(key, record["start_ms"], record["end_ms"]) is None, record
            # A few milliseconds of a part of a core round to zero, and so have no CPU record.
            if record["meter"] == "mem.held_mib_ms":
                metered[run_of(record)] += record["boot_ms"]
    for record in records:
        if record["kind"] != "run_end" or run_of(record) not in runs:
            continue
        run = runs[run_of(record)]
        if run.outcome is not Outcome.LOST:  # A LOST run may actually have had any outcome.
            assert record["outcome"] == run.outcome, record
        assert (
            record["useful_ms"] + record["lost_ms"] + record.get("staging_ms", 0)
            == metered[run_of(record)]
        ), record
        was_placed_once = record["run"].endswith(".1")
        if run.outcome is Outcome.SUCCEEDED and was_placed_once:
            assert record["complete"], record


def check_statement(statement: Mapping[str, Any], records: Sequence[Record]) -> None:
    """Check that a statement's lines add up to its total and match the quantities in the logs."""
    (totals,) = statement["totals"]
    total = totals["amount"]
    assert _nanos(total) == sum(_nanos(line["amount"]) for line in statement["lines"])
    assert sum(Decimal(line["cost"]) for line in statement["lines"]) == Decimal(totals["exact"])
    quantities: Counter[str] = Counter()
    for record in records:
        if record["kind"] == "usage":
            quantities[record["meter"]] += record["quantity"]
    billed: Counter[str] = Counter()
    refunded: Counter[str] = Counter()
    for line in statement["lines"]:
        # A run that is lost with its node is refunded, and refunds have no records in the logs.
        if line["kind"] == "credit":
            refunded[line["meter"]] -= int(line["quantity"])
        else:
            billed[line["meter"]] += int(line["quantity"])
    assert all(0 <= refunded[meter] <= billed[meter] for meter in refunded), statement
    assert set(billed) == BILLED
    assert billed == {meter: quantities[meter] for meter in billed}, (quantities, statement)


def _nanos(amount: Mapping[str, Any]) -> int:
    return int(amount["units"]) * 10**9 + int(amount["nanos"])
