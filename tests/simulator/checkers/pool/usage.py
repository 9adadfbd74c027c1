"""I8: usage is recorded exactly once.

The intervals of a run never overlap, no node reports more usage than its capacity allows, each
record is written once, and every ended run has exactly one end record. By then, the
records cover all of the samples that the region has stored.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from intertie.model.pool import NodeCapability
from intertie.model.token import Token
from regional.domain.runs.restore_status import RestoreMarker
from regional.domain.runs.run import RegionRank, key_of
from serverlib.metering.record_ids import unique_key
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, NodeJoined, StoreRestored

SLACK = 1.01
"""Tolerance for fast clocks (assumption C1). `SLACK_MS` adds a tolerance for delays."""
SLACK_MS = 3_000


class UsageChecker(Checker):
    """Checks the metering records that regions commit."""

    invariants = ("I8",)
    row_types = frozenset({bytes, RegionRank, RestoreMarker})

    def __init__(self) -> None:
        super().__init__()
        self._nodes: dict[str, NodeCapability] = {}
        self._records: dict[str, Mapping[str, Any]] = {}
        self._logged: set[str] = set()
        """Records that a restored region may write again before it has read its log. The log
        deduplicates them.
        """
        self._until: dict[tuple[str, str, str], int] = {}
        self._totals: dict[tuple[str, str], int] = {}
        self._end_record_counts: dict[str, int] = {}
        self._intervals: set[str] = set()
        self._recorded_ms = Counter[tuple[str, str]]()
        self._sampled_ms: dict[str, dict[str, int]] = {}
        self._closed: dict[str, RegionRank] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            NodeJoined: self._on_node_joined,
            Committed: self._on_commit,
            StoreRestored: self._on_restore,
        }

    def _on_restore(self, entry: StoreRestored) -> None:
        """Recount without the records that the restore lost. They never reached the mirror or a
        bill.
        """
        lost = {key for kind, key, _ in entry.rows if kind == "pending"}
        surviving = {rid: body for rid, body in self._records.items() if rid not in lost}
        self._records, self._until, self._totals, self._end_record_counts = {}, {}, {}, {}
        self._intervals.clear()
        self._recorded_ms.clear()
        self._sampled_ms.clear()
        for rid, body in surviving.items():
            self._check_record(entry.at_ms, rid, body)
        self._logged = {
            unique_key(r) for r, body in surviving.items() if body["region"] == entry.host
        }

    def _on_node_joined(self, entry: NodeJoined) -> None:
        self._nodes[entry.node] = entry.capability

    def _on_commit(self, entry: Committed) -> None:
        for kind, key, value in entry.rows:
            if kind == "pending" and isinstance(value, bytes):
                self._check_record(entry.at_ms, key, msgspec.json.decode(value))
            elif kind == "run" and isinstance(value, RegionRank) and not value.is_live:
                self._closed[key] = value  # Each rank has its own row and end record.
            elif kind == "run" and isinstance(value, RegionRank) and value.placement.usage.is_open:
                sampled_ms = value.placement.run_ms - value.placement.overhead_ms
                self._sampled_ms.setdefault(key, {})[str(value.token)] = sampled_ms
        for key in self._closed:
            for token, sampled_ms in self._sampled_ms.pop(key, {}).items():
                if self._recorded_ms[key, token] < sampled_ms:
                    self.fail("I8", entry.at_ms, f"{key} has unrecorded samples of {token}")
            if self._end_record_counts.get(key, 0) != 1:
                text = f"{key} has ended with {self._end_record_counts.get(key, 0)} end records"
                self.fail("I8", entry.at_ms, text)
        self._closed.clear()
        if any(isinstance(row, RestoreMarker) and row.is_replayed for _, _, row in entry.rows):
            self._logged.clear()

    def _check_record(self, at_ms: int, rid: str, body: Mapping[str, Any]) -> None:
        if unique_key(rid) in self._logged:
            return
        before = self._records.setdefault(rid, body)
        if before is not body and before != body:
            self.fail("I8", at_ms, f"{rid} was written twice with different content")
        if body["kind"] == "usage" and (interval := rid.rpartition("/")[0]) not in self._intervals:
            self._intervals.add(interval)
            self._recorded_ms[_run_key(body), body["run"]] += body["boot_ms"]
            if "last_sample" in body:
                self.occurrences["summed usage"] += 1
        match body["kind"]:
            case "usage" if ".held_" in body["meter"]:
                self._check_usage(at_ms, rid, body)
            case "run_end":
                key = _run_key(body)
                self._end_record_counts[key] = self._end_record_counts.get(key, 0) + 1

    def _check_usage(self, at_ms: int, rid: str, body: Mapping[str, Any]) -> None:
        slice_ = (body["task"], body["node"], body["meter"])
        if body["start_ms"] < self._until.get(slice_, 0):
            self.fail("I8", at_ms, f"{rid} overlaps the previous interval")
        self._until[slice_] = body["end_ms"]
        total = self._totals.get((body["node"], body["meter"]), 0) + int(body["quantity"])
        self._totals[body["node"], body["meter"]] = total
        capability = self._nodes.get(body["node"])
        if capability is None:
            return
        capacity = {
            "cpu.held_core_ms": capability.cpu / 1_000,
            "accelerator.held_device_ms": len(capability.devices),
        }.get(body["meter"])
        if capacity is not None and total > (at_ms * SLACK + SLACK_MS) * capacity:
            text = f"{body['node']} used {total} {body['meter']} in {at_ms} ms on {capacity} units"
            self.fail("I8", at_ms, text)


def _run_key(body: Mapping[str, Any]) -> str:
    """Return the store key of the rank that a record belongs to."""
    task = f"projects/{body['project']}/tasks/{body['task']}"
    return key_of(task, Token.parse(body["run"]).epoch, body["rank"])
