"""Verify exported logs, and report the first invalid entry of each.

There are three checks:
- each link matches its entry and the previous link;
- each change log matches the heads recorded in the audit log;
- the audit log matches the heads that other services recorded for it.

An attacker with write access to the database can therefore only alter entries that are newer than
the last head recorded by another service.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from intertie.base.interfaces import StoredEvent
from intertie.base.values import Value
from intertie.model.shards import AUDIT_SHARD
from intertie.rules.audit.chain import GENESIS, link
from intertie.rules.audit.entry import AuditEntryKind, AuditHead


class AuditFinding(Value, frozen=True):
    """The first invalid entry of a log, and a description of the problem."""

    shard: int
    seq: int
    problem: str


@dataclass(slots=True)
class AuditReport:
    """The verification result."""

    logs: int = 0
    entries: int = 0
    purged: int = 0
    findings: list[AuditFinding] = field(default_factory=list)


@dataclass(slots=True)
class _Log:
    """The verification state of one log, after its last entry so far."""

    seq: int = 0
    link: bytes = GENESIS


class AuditVerifier:
    """Verifies a stream of entries. Add the audit log first, then one log after another.

    Args:
        ends: The head of each log.
        peer_heads: The heads of the audit log that other services recorded.
    """

    def __init__(self, ends: Iterable[AuditHead], peer_heads: Iterable[AuditHead] = ()) -> None:
        self._ends = {head.shard: head for head in ends}
        self._recorded: dict[int, dict[int, set[str]]] = {}
        self._purge_points: dict[int, AuditHead] = {}
        self._logs: dict[int, _Log] = {}
        self._first: StoredEvent | None = None
        self._links: dict[int, bytes] = {}
        self._last = -1
        self._findings: dict[int, AuditFinding] = {}
        self._report = AuditReport()
        for head in (*self._ends.values(), *peer_heads):
            self._record_head(head)

    def add(self, event: StoredEvent) -> None:
        """Verify the next entry."""
        log = self._logs.get(event.shard)
        if log is None:
            log = self._logs[event.shard] = self._start_log(event)
        elif event.shard != self._last:
            self._report_finding(event.shard, event.seq, "appears among the entries of another log")
        self._last = event.shard
        if event.shard != AUDIT_SHARD and event.seq <= self._purge_point(event.shard).seq:
            return  # already marked as purged
        self._report.entries += 1
        problem = self._check_entry(log, event)
        if problem:
            self._report_finding(event.shard, event.seq, problem)
        log.seq = event.seq
        log.link = event.link
        if event.shard == AUDIT_SHARD and not problem:
            self._links[event.seq] = event.link
            self._collect_heads(event)

    def finish(self) -> AuditReport:
        """Return the report. Call this after adding all entries."""
        for shard, recorded in self._recorded.items():
            seq = self._logs[shard].seq if shard in self._logs else self._purge_point(shard).seq
            if max(recorded) > seq:
                self._report_finding(
                    shard, seq + 1, f"is missing, and so are all entries up to {max(recorded)}"
                )
        if self._first is not None and AUDIT_SHARD not in self._findings:
            problem = "is missing, and no purge was recorded"
            self._report_finding(AUDIT_SHARD, self._first.seq - 1, problem)
        self._report.logs = len(self._logs)
        self._report.purged = sum(point.seq for point in self._purge_points.values())
        self._report.findings = sorted(
            self._findings.values(),
            key=lambda finding: (finding.shard != AUDIT_SHARD, finding.shard),
        )
        return self._report

    def _start_log(self, event: StoredEvent) -> _Log:
        """Return the initial state for the log that starts with this entry."""
        if event.shard == AUDIT_SHARD:
            if self._logs:
                self._report_finding(AUDIT_SHARD, event.seq, "the audit log does not come first")
            if event.seq > 1:  # a later entry must record the purge
                self._first = event
                return _Log(event.seq - 1, b"")
            return _Log()
        point = self._purge_point(event.shard)
        return _Log(point.seq, bytes.fromhex(point.link) or GENESIS)

    def _check_entry(self, log: _Log, event: StoredEvent) -> str:
        """Return the problem with an entry, or an empty string if it is valid."""
        if event.seq > log.seq + 1:
            self._report_finding(event.shard, log.seq + 1, "is missing")
            return "does not follow the previous entry"
        if event.seq <= log.seq:
            return f"appears again after {log.seq}"
        if not event.link:
            return "has no chain link"
        if log.link and _link(log.link, event) != event.link:
            return "was modified"
        # The link is valid. Check that it also matches the recorded heads.
        known = self._recorded.get(event.shard, {}).get(event.seq, set())
        return (
            ""
            if known <= {event.link.hex()}
            else "does not match the recorded head: the log was rewritten"
        )

    def _collect_heads(self, event: StoredEvent) -> None:
        """Collect the heads and purge points in an audit entry."""
        if event.scope not in (AuditEntryKind.HEADS, AuditEntryKind.PURGED):
            return
        fields: Mapping[str, object] = json.loads(event.body)
        heads = fields.get("heads", ())
        assert isinstance(heads, list), "heads must be a list"
        for item in heads:
            head = AuditHead(item["shard"], item["seq"], item.get("link", ""))
            if event.scope == AuditEntryKind.HEADS:
                self._record_head(head)
                continue
            self._purge_points[head.shard] = head
            if head.shard == AUDIT_SHARD:
                self._check_audit_purge(head)

    def _check_audit_purge(self, head: AuditHead) -> None:
        """Check the audit log's first entry against the log's own purge point."""
        first, known = self._first, self._links.get(head.seq)
        if known is not None and known.hex() != head.link:
            self._report_finding(
                AUDIT_SHARD, head.seq, "does not match the purge point in a later entry"
            )
        elif first is not None and head.seq >= first.seq - 1:
            self._first = None
            before = bytes.fromhex(head.link) or GENESIS
            if head.seq == first.seq - 1 and first.link and _link(before, first) != first.link:
                self._report_finding(AUDIT_SHARD, first.seq, "was modified")

    def _record_head(self, head: AuditHead) -> None:
        self._recorded.setdefault(head.shard, {}).setdefault(head.seq, set()).add(head.link)

    def _purge_point(self, shard: int) -> AuditHead:
        return self._purge_points.get(shard, AuditHead(shard, 0))

    def _report_finding(self, shard: int, seq: int, problem: str) -> None:
        """Keep only a log's first finding, because later ones are usually consequences of it."""
        known = self._findings.get(shard)
        if known is None or seq < known.seq:
            self._findings[shard] = AuditFinding(shard, seq, problem)


def _link(before: bytes, event: StoredEvent) -> bytes:
    return link(before, event.shard, event.seq, event.key, event.scope, event.body)
