"""I8: usage is recorded exactly once.

The intervals of a run never overlap, no node reports more usage than its capacity allows, each
record is written once, and every ended run has exactly one end record.
"""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from intertie.metering.rids import stands_once
from intertie.model.pool import NodeCapability
from intertie.model.token import Token
from intertie.twin.checkers.base import Checker
from intertie.twin.engine.history import Committed, Joined, PutBack
from regional.domain.restore.reconciler import RestoreMarker
from regional.domain.runs.run import RegionRun, key_of

SLACK = 1.01
"""Tolerance for fast clocks (assumption C1). `SLACK_MS` adds a tolerance for delays."""
SLACK_MS = 3_000


class Usage(Checker):
    """Checks the metering records that regions commit."""

    invariants = ("I8",)
    of_rows = frozenset({bytes, RegionRun, RestoreMarker})

    def __init__(self) -> None:
        super().__init__()
        self._nodes: dict[str, NodeCapability] = {}
        self._rids: dict[str, Mapping[str, Any]] = {}
        self._logged: set[str] = set()
        """Records that a restored region may write again before it has read its log. The log
        deduplicates them.
        """
        self._until: dict[tuple[str, str, str], int] = {}
        self._held: dict[tuple[str, str], int] = {}
        self._ended: dict[str, int] = {}
        self._closed: dict[str, RegionRun] = {}

    @property
    def watches(self) -> Mapping[type, Callable[[Any], None]]:
        return {Joined: self._joined, Committed: self._commit, PutBack: self._put_back}

    def _put_back(self, entry: PutBack) -> None:
        """Recount without the records that the restore lost. They never reached the mirror or a
        bill.
        """
        lost = {key for kind, key, _ in entry.rows if kind == "pending"}
        kept = {rid: body for rid, body in self._rids.items() if rid not in lost}
        self._rids, self._until, self._held, self._ended = {}, {}, {}, {}
        for rid, body in kept.items():
            self._record(entry.at_ms, rid, body)
        self._logged = {stands_once(r) for r, body in kept.items() if body["region"] == entry.host}

    def _joined(self, entry: Joined) -> None:
        self._nodes[entry.node] = entry.capability

    def _commit(self, entry: Committed) -> None:
        for kind, key, value in entry.rows:
            if kind == "pending" and isinstance(value, bytes):
                self._record(entry.at_ms, key, msgspec.json.decode(value))
            elif kind == "run" and isinstance(value, RegionRun) and not value.is_live:
                self._closed[key] = value  # Each rank has its own row and end record.
        for key in self._closed:
            if self._ended.get(key, 0) != 1:
                text = f"{key} has ended with {self._ended.get(key, 0)} end records"
                self.fail("I8", entry.at_ms, text)
        self._closed.clear()
        if any(isinstance(row, RestoreMarker) and row.is_replayed for _, _, row in entry.rows):
            self._logged.clear()

    def _record(self, at_ms: int, rid: str, body: Mapping[str, Any]) -> None:
        if stands_once(rid) in self._logged:
            return
        before = self._rids.setdefault(rid, body)
        if before is not body and before != body:
            self.fail("I8", at_ms, f"{rid} was written twice with different content")
        match body["kind"]:
            case "usage" if ".held_" in body["meter"]:
                self._usage(at_ms, rid, body)
            case "run_end":
                key = _run_key(body)
                self._ended[key] = self._ended.get(key, 0) + 1

    def _usage(self, at_ms: int, rid: str, body: Mapping[str, Any]) -> None:
        slice_ = (body["task"], body["node"], body["meter"])
        if body["start_ms"] < self._until.get(slice_, 0):
            self.fail("I8", at_ms, f"{rid} overlaps the previous interval")
        self._until[slice_] = body["end_ms"]
        total = self._held.get((body["node"], body["meter"]), 0) + int(body["quantity"])
        self._held[body["node"], body["meter"]] = total
        has = self._nodes.get(body["node"])
        if has is None:
            return
        most = {
            "cpu.held_core_ms": has.cpu / 1_000,
            "accelerator.held_device_ms": len(has.devices),
        }.get(body["meter"])
        if most is not None and total > (at_ms * SLACK + SLACK_MS) * most:
            text = f"{body['node']} reported {total} {body['meter']} in {at_ms} ms, capacity {most}"
            self.fail("I8", at_ms, text)


def _run_key(body: Mapping[str, Any]) -> str:
    """Return the store key of the rank that a record belongs to."""
    task = f"projects/{body['project']}/tasks/{body['task']}"
    return key_of(task, Token.parse(body["run"]).epoch, body["rank"])
