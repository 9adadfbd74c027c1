"""Verifies a saved charge feed offline (docs/billing/billing-systems.md).

The feed must be signed and have no gap, and the entries of each close must add up to its amount.
The logs confirm an entry's records. They confirm its amount through the invoice, because a limit
can change an amount until the close. Reversals have no signature, so they are computed again.
"""

import json
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any

import msgspec

from intertie.base.text_input import read_lines
from intertie.billing.metering.dsse import StatementKey, open_envelope
from intertie.billing.metering.log.checkpoint import LogCheckpoint
from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.metering.log.note import Note
from intertie.billing.metering.log.trust import Trust
from intertie.billing.pricing.invoice import Invoice, LogRoot
from intertie.billing.reports.feed import (
    PAGE_ENTRIES,
    PAGE_SIZE_ATTRIBUTE,
    PAYLOAD_TYPE,
    SIGNATURES_ATTRIBUTE,
    TYPE_PREFIX,
    VOID_ATTRIBUTE,
    FeedEntryKind,
    FeedEvent,
    key_of,
    page_payload,
    rebuild_envelope,
    reversal,
)
from intertie.billing.reports.table import EXACT, number
from intertie.errors import IntertieError
from intertie.sdk.metering.directory import LogDirectory
from intertie.sdk.metering.invoices import check_log

_VOID = FeedEntryKind.VOID.event_type
_CLOSE = FeedEntryKind.CLOSE.event_type
_PREPAID = FeedEntryKind.PREPAID.event_type
_ROUNDING = FeedEntryKind.ROUNDING.event_type
_EMPTY_LOG = LogRoot(0, CompactRange().root().hex())


@dataclass
class FeedVerdict:
    """The result of a verification.

    Attributes:
        errors: Why the feed is not confirmed. It is valid if there are none.
        source: The name of the feed.
        first: The sequence number of the first entry.
        last: That of the last entry. The file cannot show whether later ones exist.
        reversed: The number of entries that a restore has lost, and that the file reverses.
        repeated: The number of lines that repeat an entry. A sum over the file must skip them.
        closes: The numbers of the invoices and credit notes whose entries add up.
        incomplete: Those whose entries do not, in a feed that may start late.
        open_entries: The number of entries that no close in this feed covers.
    """

    errors: list[str] = field(default_factory=list)
    source: str = ""
    first: int = 0
    last: int = 0
    reversed: int = 0
    repeated: int = 0
    closes: list[str] = field(default_factory=list)
    incomplete: list[str] = field(default_factory=list)
    open_entries: int = 0


@dataclass
class _InvoiceSums:
    """The entries with one `x_InvoiceKey`. `costs` has their sums by project, region and price."""

    entries: int = 0
    billed: Decimal = Decimal(0)
    costs: dict[tuple[str, ...], Decimal] = field(default_factory=dict)
    close: dict[str, Any] | None = None

    def add(self, event: FeedEvent) -> None:
        data = event["data"]
        cost = Decimal(data["BilledCost"])
        self.entries += 1
        self.billed = EXACT.add(self.billed, cost)
        if event["type"] == _CLOSE:
            self.close = data
        elif event["type"] not in (_PREPAID, _ROUNDING):
            names = ("SubAccountId", "RegionId", "SkuPriceId")
            key = tuple(data.get(name, "") for name in names)
            self.costs[key] = EXACT.add(self.costs.get(key, 0), cost)


@dataclass
class _Void:
    """A signed void, and the lines that claim to reverse its entries. `line` is the last one."""

    line: int
    source: str
    valid: int
    lost_until: str
    reversals: list[FeedEvent] = field(default_factory=list)


class _BrokenFeedError(Exception):
    """The rest of the file cannot be trusted."""


def is_saved_feed(path: Path) -> bool:
    """Return whether a file starts with an entry of the feed."""
    try:
        event = msgspec.json.decode(next(_numbered_lines(path), (1, ""))[1])
    except (IntertieError, ValueError, msgspec.MsgspecError):
        return False
    return isinstance(event, dict) and str(event.get("type")).startswith(TYPE_PREFIX)


@dataclass
class FeedVerifier:
    """Verifies one file of `intertie bill feed`.

    Attributes:
        path: The file. It may repeat a page, as standard output does after a crash.
        keys: The keys that sign invoices.
        logs: A directory of pulled logs with their trusted keys, or None to skip that check.
        invoices: Invoices with verified signatures. The feed must have all of their entries.
        skip_expired: Whether the file may start after entry 1.
        on_progress: Receives the sequence number after each page.
    """

    path: Path
    keys: Sequence[StatementKey]
    logs: tuple[Path, Trust] | None = None
    invoices: Sequence[Invoice] = ()
    skip_expired: bool = False
    on_progress: Callable[[int], None] = lambda _: None

    def verify(self) -> FeedVerdict:
        """Check the file. Memory use grows with its invoices and cited records."""
        verdict = FeedVerdict()
        sums: dict[str, _InvoiceSums] = defaultdict(_InvoiceSums)
        cited: dict[str, dict[int, tuple[str, str, str]]] = defaultdict(dict)
        try:
            for event in self._valid_entries(verdict):
                data = event["data"]
                sums[data["x_InvoiceKey"]].add(event)
                if self.logs is not None and "x_FirstLeafIndex" in data:
                    owner = (event["id"], data["BillingAccountId"], data["ResourceId"])
                    for index in (data["x_FirstLeafIndex"], data["x_LastLeafIndex"]):
                        cited[data["x_LogOrigin"]][index] = owner
        except _BrokenFeedError as exc:
            verdict.errors.append(str(exc))
            return verdict
        for each in sums.values():
            self._check_close(each, verdict)
        for invoice in self.invoices:
            problems = _differences(invoice, sums[key_of(invoice)])
            verdict.errors += [f"{invoice.number}: {problem}" for problem in problems]
        if self.logs is not None:
            directory, trust = self.logs
            for origin, owners in cited.items():
                problems = _record_errors(LogDirectory(directory, origin), trust, owners)
                verdict.errors += [f"{origin}: {problem}" for problem in problems]
        return verdict

    def _check_close(self, sums: _InvoiceSums, verdict: FeedVerdict) -> None:
        if sums.close is None:
            verdict.open_entries += sums.entries
            return
        name = sums.close["InvoiceId"]
        due = sums.close["x_AmountDue"]
        if sums.billed == Decimal(due):
            verdict.closes.append(name)
        elif self.skip_expired and verdict.first > 1:
            verdict.incomplete.append(name)
        else:
            verdict.errors.append(f"{name}: its entries add up to {number(sums.billed)}, not {due}")

    def _valid_entries(self, verdict: FeedVerdict) -> Iterator[FeedEvent]:
        """Yield the entries that no void names, and check that each other one is reversed once."""
        voids = self._find_voids()
        lost: dict[int, list[FeedEvent]] = defaultdict(list)
        lost_ids: set[str] = set()
        for line, event in self._sequence(verdict):
            if isinstance(event, _Void):
                expected = [reversal(entry) for entry in lost.pop(line, [])]
                if page_payload(event.reversals) != page_payload(expected):
                    problem = "the reversals up to here are not those of the lost entries"
                    raise _BrokenFeedError(f"line {line}: {problem}")
                verdict.reversed += len(expected)
                continue
            if event["id"] in lost_ids:
                raise _BrokenFeedError(f"line {line}: repeats an entry that a restore has lost")
            sequence = int(event["sequence"])
            void = next((v for v in voids if v.line > line and sequence > v.valid), None)
            if void is None:
                yield event
            elif event["time"] <= void.lost_until:
                lost[void.line].append(event)
                lost_ids.add(event["id"])
            else:
                raise _BrokenFeedError(f"line {line}: an older void follows this entry")

    def _find_voids(self) -> list[_Void]:
        """Return the voids of the file, without their reversals."""
        return [
            self._open_void(line, event[VOID_ATTRIBUTE])
            for line, text in _numbered_lines(self.path)
            if VOID_ATTRIBUTE in text and VOID_ATTRIBUTE in (event := _parse(line, text))
        ]

    def _open_void(self, line: int, envelope: object) -> _Void:
        payload = self._open(str(envelope).encode(), f"line {line}")
        event = _parse(line, payload.partition(b"\n")[0])
        if event["type"] != _VOID:
            raise _BrokenFeedError(f"line {line}: its {VOID_ATTRIBUTE} has no void")
        return _Void(line, event["source"], int(event["sequence"]), event["data"]["x_LostUntil"])

    def _open(self, envelope: bytes, where: str) -> bytes:
        try:
            return open_envelope(envelope, PAYLOAD_TYPE, self.keys)
        except IntertieError as exc:
            problem = f"changed, or signed by an unknown key ({exc.message})"
            remedy = "If the key was revoked, read the feed again into a new file."
            raise _BrokenFeedError(f"{where}: {problem}. {remedy}") from None

    def _sequence(self, verdict: FeedVerdict) -> Iterator[tuple[int, FeedEvent | _Void]]:
        """Yield each signed entry once, and each void, with its line. Check for gaps."""
        previous: set[str] = set()
        for page in self._pages(verdict):
            if isinstance(page, _Void):
                if page.source != verdict.source:
                    raise _BrokenFeedError(f"line {page.line}: voids the feed {page.source}")
                verdict.last = page.valid
                previous = set()
                yield page.line, page
                continue
            for line, event in page:
                if event["type"] == _VOID:
                    raise _BrokenFeedError(f"line {line}: is a void without reversals")
                sequence = int(event["sequence"])
                if not verdict.source:
                    verdict.source = event["source"]
                    verdict.first = sequence if self.skip_expired else 1
                    verdict.last = verdict.first - 1
                if event["source"] != verdict.source:
                    raise _BrokenFeedError(f"line {line}: belongs to the feed {event['source']}")
                if event["id"] in previous:
                    verdict.repeated += 1
                    continue
                expected = verdict.last + 1
                if sequence > expected:
                    problem = f"gap: entries {expected} to {sequence - 1} are missing"
                    raise _BrokenFeedError(f"line {line}: {problem}")
                if sequence < expected:
                    problem = f"entry {sequence} follows entry {verdict.last}"
                    raise _BrokenFeedError(f"line {line}: {problem}")
                verdict.last = sequence
                yield line, event
            previous = {event["id"] for _, event in page}
            self.on_progress(verdict.last)

    def _pages(self, verdict: FeedVerdict) -> Iterator[list[tuple[int, FeedEvent]] | _Void]:
        """Yield the lines of each page, and each void, if its signature is valid."""
        lines: list[tuple[int, FeedEvent]] = []
        for line, text in _numbered_lines(self.path):
            event = _parse(line, text)
            lines.append((line, event))
            if VOID_ATTRIBUTE in event:
                void = self._open_void(line, event.pop(VOID_ATTRIBUTE))
                void.reversals = [each for _, each in lines]
                yield void
                lines = []
                continue
            signatures = event.pop(SIGNATURES_ATTRIBUTE, None)
            if signatures is None:
                continue
            size = event.pop(PAGE_SIZE_ATTRIBUTE, None)
            if not isinstance(size, int) or not 0 < size <= min(len(lines), PAGE_ENTRIES):
                raise _BrokenFeedError(f"line {line}: gap: its signed page lacks lines")
            events = [event for _, event in lines[-size:]]
            envelope = rebuild_envelope(events, str(signatures))
            self._open(envelope, f"lines {line - size + 1} to {line}")
            # A crash can leave the start of a page before its complete copy.
            for other_line, other in lines[:-size]:
                if other not in events:
                    raise _BrokenFeedError(f"line {other_line}: no signature covers it")
            verdict.repeated += len(lines) - size
            yield lines[-size:]
            lines = []
        if lines:
            raise _BrokenFeedError(f"line {lines[0][0]}: the file ends before its signature")


def _numbered_lines(path: Path) -> Iterator[tuple[int, str]]:
    """Yield the lines that are not blank. A damaged byte shows as a wrong signature."""
    return ((n, text) for n, text in enumerate(read_lines(path, "replace"), 1) if text.strip())


def _parse(line: int, text: bytes | str) -> FeedEvent:
    try:
        event: FeedEvent = msgspec.json.decode(text, type=FeedEvent)
        json.loads(text, object_pairs_hook=_refuse_repeated_names)
        if isinstance(event["type"], str) and isinstance(event["data"], dict):
            return event
    except (msgspec.MsgspecError, KeyError, TypeError, ValueError):
        pass
    raise _BrokenFeedError(f"line {line}: is not an entry of the feed")


def _refuse_repeated_names(members: list[tuple[str, object]]) -> None:
    """We verify the last of two members with one name, but DuckDB would book the first."""
    if len(members) != len(dict(members)):
        raise ValueError("an object repeats a name")


def _differences(invoice: Invoice, sums: _InvoiceSums) -> Iterator[str]:
    if sums.close is None or sums.close["InvoiceId"] != invoice.number:
        yield "the feed lacks its close; it is older, or of another payer or a region"
        return
    if sums.billed != Decimal(invoice.due):
        yield f"its entries add up to {number(sums.billed)}, but {invoice.due} is due"
    stated: dict[tuple[str, ...], Decimal] = {}
    for line in invoice.lines:
        key = (line.project, line.region, f"{line.price_version}/{line.sku}" if line.meter else "")
        stated[key] = EXACT.add(stated.get(key, 0), Decimal(line.cost))
    for each in sorted(stated.keys() | sums.costs.keys()):
        ours = sums.costs.get(each, Decimal(0))
        theirs = stated.get(each, Decimal(0))
        if ours != theirs:
            yield f"{' '.join(each)} costs {number(ours)} in the feed, not {number(theirs)}"


def _record_errors(
    log: LogDirectory, trust: Trust, owners: dict[int, tuple[str, str, str]]
) -> Iterator[str]:
    """Check that a log is cosigned, and that each cited record is of its entry's payer and task."""
    if problem := check_log(log, trust, _EMPTY_LOG):
        yield problem
        return
    size = LogCheckpoint.parse(Note.parse(log.checkpoint()).text).size
    if max(owners) >= size:
        yield f"the feed cites record {max(owners)}, but the log has {size}; pull it again"
        return
    for index, leaf in zip(range(size), log.leaves(), strict=False):
        if index in owners:
            entry, payer, task = owners[index]
            record = msgspec.json.decode(leaf) if isinstance(leaf, bytes) else {}
            if (record.get("payer"), record.get("task")) != (payer, task):
                yield f"entry {entry} cites record {index}, which is hidden or of another task"
