"""Entries of the audit log.

The audit log is a hash-chained log in its own shard, next to the change logs. Entries are stored as
JSON without default values, so changing a default changes the meaning of stored entries.
"""

from collections.abc import Iterable
from enum import StrEnum

from intertie.base.values import Value, changed, field


class AuditEntryKind(StrEnum):
    """The kind of an audit entry."""

    ACTION = "action"
    """A caller started a change. Written before the change is made."""
    OUTCOME = "outcome"
    """The result of the action with sequence number `of`."""
    REFUSED = "refused"
    """`count` calls were refused."""
    HEADS = "heads"
    """The current heads of this service's change logs."""
    PEER_HEAD = "peer_head"
    """The head of another service's audit log, as reported by that service."""
    PURGED = "purged"
    """Entries up to these heads were purged at the end of their retention period."""


class AuditHead(Value, frozen=True):
    """A position in a log. `link` is in hex, and empty if there is none."""

    shard: int
    seq: int
    link: str = ""

    def __str__(self) -> str:
        return f"{self.shard}/{self.seq}"


class AuditEntry(Value, frozen=True, kw_only=True):
    """One entry of the audit log.

    Attributes:
        seq: The sequence number, set once the entry is written.
        kind: The kind of entry.
        at_ms: The UTC time.
        actor: The caller's SPIFFE ID, or a login name for a local operation.
        via: The replica that forwarded the call, if any.
        action: The method, such as `RegionService/CordonRegion`.
        subject: The resource name of the target.
        reason: The reason that the caller gave.
        details: Other request fields, as JSON. Never contains secrets.
        outcome: `OK` or the error reason. Empty if the result is unknown.
        of: For an outcome, the sequence number of its action.
        count: The number of identical refused calls.
        until_ms: The UTC time of the last of those calls.
        heads: Log positions, for the kinds that record them.
    """

    kind: AuditEntryKind
    at_ms: int
    actor: str = ""
    via: str = ""
    action: str = ""
    subject: str = ""
    reason: str = ""
    details: str = ""
    outcome: str = ""
    of: int = 0
    count: int = 1
    until_ms: int = 0
    heads: tuple[AuditHead, ...] = ()
    seq: int = 0


class AuditFilter(Value, frozen=True, kw_only=True):
    """A filter for audit entries. Empty fields match everything.

    The time range includes `since_ms` and excludes `before_ms`. `actor`, `subject` and `action`
    match substrings.
    """

    since_ms: int = 0
    before_ms: int = 0
    kinds: frozenset[AuditEntryKind] = field(default_factory=frozenset)
    actor: str = ""
    subject: str = ""
    action: str = ""

    def matches(self, entry: AuditEntry) -> bool:
        """Return whether the entry passes the filter."""
        return (
            entry.at_ms >= self.since_ms
            and (not self.before_ms or entry.at_ms < self.before_ms)
            and (not self.kinds or entry.kind in self.kinds)
            and self.actor in entry.actor
            and self.subject in entry.subject
            and self.action in entry.action
        )


def merge_outcomes(entries: Iterable[AuditEntry]) -> list[AuditEntry]:
    """Return the entries, with each outcome merged into its action if both are present."""
    by_seq: dict[int, AuditEntry] = {}
    for entry in entries:
        action = by_seq.get(entry.of) if entry.kind is AuditEntryKind.OUTCOME else None
        if action is None:
            by_seq[entry.seq] = entry
        else:
            subject = action.subject or entry.subject
            by_seq[action.seq] = changed(action, outcome=entry.outcome, subject=subject)
    return list(by_seq.values())
