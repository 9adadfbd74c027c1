"""Checks that each `run_end` record agrees with the run's usage records.

A `run_end` states the duration of the run and whether its usage is complete. For each (task, epoch,
rank), this module tracks the interval numbers of every placement and their total duration. The
checks run after the last record, because records are not in chronological order. They need the log
from its first record.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from intertie.billing.metering.audit.overlaps import HeldIntervals
from intertie.billing.metering.errors import ErrorCode

SKEW_MS = 600_000
"""Maximum allowed difference between two clocks (docs/operate/security.md)."""
STEP_MS = 2_000
"""A larger difference between a UTC and a boot-clock duration means that a clock was stepped."""


@dataclass(slots=True)
class _Placement:
    """Interval numbers seen for one placement: 1 to `upto`, and any after a gap."""

    upto: int = 0
    beyond: set[int] | None = None

    def add(self, interval: int) -> bool:
        """Record an interval. Return False if it was already seen, such as for another meter."""
        if interval == self.upto + 1:
            self.upto = interval
            while self.beyond and self.upto + 1 in self.beyond:
                self.upto += 1
                self.beyond.discard(self.upto)
            return True
        if interval <= self.upto:
            return False
        if self.beyond is None:
            self.beyond = set()
        before = len(self.beyond)
        self.beyond.add(interval)
        return len(self.beyond) > before


@dataclass(slots=True)
class _Run:
    """One rank of a run, over all its placements."""

    placements: dict[str, _Placement] = field(default_factory=dict)
    first_seq: int = 0
    boot_ms: int = 0
    start_ms: int = 0
    end_ms: int = 0
    not_after_ms: int = 0
    end: tuple[int, dict[str, Any]] | None = None


class Runs:
    """Tracks the usage and end of every run in a log."""

    def __init__(self) -> None:
        self._runs: dict[tuple[str, str, int], _Run] = {}
        self._ended = HeldIntervals()

    def add_usage(self, seq: int, record: dict[str, Any], not_after_ms: int = 0) -> None:
        """Add a usage record. `not_after_ms` is the run's latest allowed start, or 0 if unknown."""
        assert record["kind"] == "usage", "expected a usage record"
        run = self._run_for(record)
        token, start_ms = record["run"], record["start_ms"]
        placement = run.placements.get(token)
        if placement is None:
            if not run.placements:
                run.first_seq, run.start_ms = seq, start_ms
            placement = run.placements[token] = _Placement()
        run.not_after_ms = run.not_after_ms or not_after_ms
        if placement.add(int(record["rid"].rsplit("/", 2)[1])):
            run.boot_ms += record["boot_ms"]
            run.start_ms = min(run.start_ms, start_ms)
            run.end_ms = max(run.end_ms, record["end_ms"])

    def add_end(self, seq: int, record: dict[str, Any]) -> str:
        """Record the end of a run. Return an error if it has already ended, otherwise ""."""
        run = self._run_for(record)
        if run.end is not None:
            return f"the run already ended at seq {run.end[0]}"
        run.end = (seq, record)
        return ""

    def check(self) -> Iterator[tuple[ErrorCode, int, str]]:
        """Yield (code, seq, message) for each error. Each ended run is checked only once."""
        for run in self._runs.values():
            if run.not_after_ms and run.start_ms > run.not_after_ms + SKEW_MS:
                detail = (
                    f"the run starts at {run.start_ms}, but its grant expired at {run.not_after_ms}"
                )
                yield ErrorCode.NO_GRANT, run.first_seq, detail
                run.not_after_ms = 0
            if run.end is not None and run.end[1]:
                seq, record = run.end
                yield from _check_run_end(run, seq, record)
                # Leave out what an error of the node's clock could explain.
                start_ms, end_ms = run.start_ms + SKEW_MS, run.end_ms - SKEW_MS
                rank = (record["task"], record["rank"])
                if start_ms < end_ms and self._ended.add(rank, start_ms, end_ms):
                    detail = f"[{run.start_ms}, {run.end_ms}) overlaps another run of the task"
                    yield ErrorCode.OVERLAP, seq, detail
                run.end = (seq, {})

    def _run_for(self, record: dict[str, Any]) -> _Run:
        key = (record["task"], record["run"].partition(".")[0], record["rank"])
        run = self._runs.get(key)
        if run is None:
            run = self._runs[key] = _Run()
        return run


def _check_run_end(
    run: _Run, seq: int, record: dict[str, Any]
) -> Iterator[tuple[ErrorCode, int, str]]:
    ran_ms = record["boot_ms"]
    if run.boot_ms > ran_ms + STEP_MS:
        detail = f"the run lasted {ran_ms} ms, but its usage covers {run.boot_ms} ms"
        yield ErrorCode.CLOCK_ANOMALY, seq, detail
    if run.end_ms > record["end_ms"] + SKEW_MS:
        detail = f"the run ended at {record['end_ms']}, but its usage ends at {run.end_ms}"
        yield ErrorCode.CLOCK_ANOMALY, seq, detail
    if not record["complete"]:
        return
    for token, placement in run.placements.items():
        if placement.beyond:
            detail = f"complete, but interval {placement.upto + 1} of placement {token} is missing"
            yield ErrorCode.SEQ_GAP, seq, detail
    if run.boot_ms < ran_ms - STEP_MS:
        detail = f"complete, but usage covers only {run.boot_ms} ms of {ran_ms} ms"
        yield ErrorCode.SEQ_GAP, seq, detail
