"""Recomputes an invoice offline, from a directory that `intertie bill metering pull` has written.

The logs are rated into a temporary database with the federation's own code: first up to the
previous close, and then up to the invoice's close. Memory use does not depend on their size.
"""

import json
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import cache
from itertools import islice, zip_longest
from pathlib import Path

from msgspec import to_builtins

from intertie.base.clock import SystemClock
from intertie.base.removal import temporary_directory
from intertie.base.values import changed
from intertie.billing.charges.closing import (
    describe_refused,
    observed_at,
    sums_by_payer,
    with_amounts,
)
from intertie.billing.charges.database import SqliteConnection
from intertie.billing.charges.rater import Rater
from intertie.billing.charges.store import ChargeStore
from intertie.billing.charges.usage import Record
from intertie.billing.metering.cursor import Cursor
from intertie.billing.metering.dsse import StatementKey, open_envelope
from intertie.billing.metering.errors import MeteringError
from intertie.billing.metering.log.merkle import CompactRange, leaf_hash
from intertie.billing.metering.log.trust import KEY_CHANGE_REMEDY, Trust
from intertie.billing.metering.observation import RunObservation
from intertie.billing.metering.verify import HiddenLeaf, Leaf, check_head, check_root, hash_of
from intertie.billing.pricing.charges import Charge, ChargeKind
from intertie.billing.pricing.invoice import (
    PAYLOAD_TYPE,
    CreditOrder,
    Invoice,
    LogRoot,
    PeriodClose,
    decode_invoice,
)
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.arrays import array_id_of
from intertie.sdk.metering.directory import LogDirectory, read_saved
from intertie.sdk.metering.grant_files import GrantFiles
from intertie.sdk.metering.grants import load_prices

BATCH = 5_000
_TOTALS = ("exact", "total", "prepaid", "due")


@dataclass
class InvoiceVerdict:
    """The result of a verification.

    Attributes:
        errors: Why the invoice is not confirmed. It is valid if there are none.
        refused: What regions recorded for the payer that was rightly not billed.
    """

    errors: list[str] = field(default_factory=list)
    refused: list[str] = field(default_factory=list)


def read_document(path: Path) -> tuple[bytes, object]:
    """Return the envelope and the readable copy in the output of `bill invoice -o json`."""
    try:
        document = json.loads(read_saved(path))
        return json.dumps(document["envelope"]).encode(), document["invoice"]
    except (ValueError, KeyError, TypeError):
        remedy = "Save one with: intertie bill invoice NUMBER -o json"
        raise invalid(str(path), "is not an invoice", remedy=remedy) from None


def read_invoice(path: Path, keys: Sequence[StatementKey]) -> Invoice:
    """Read the output of `intertie bill invoice -o json`, and verify its signature."""
    envelope, shown = read_document(path)
    try:
        payload = open_envelope(envelope, PAYLOAD_TYPE, keys, len(envelope))
    except IntertieError as exc:
        if exc.reason is not Reason.GRANT_INVALID:
            raise
        message = f"{path} cannot be verified: {exc.message}"
        raise error(Reason.DIGEST_MISMATCH, message, remedy=KEY_CHANGE_REMEDY) from None
    if json.loads(payload) != shown:
        raise error(
            Reason.DIGEST_MISMATCH, f"{path} was changed: the invoice differs from the signed one."
        )
    return decode_invoice(payload)


@dataclass
class InvoiceVerifier:
    """Verifies one invoice.

    Attributes:
        directory: Contains the logs, grants and tariffs.
        trust: The keys that sign and cosign the logs.
        keys: The keys that sign grants and tariffs.
        on_record: See `Rater`. It also receives the records of other periods.
        on_progress: Receives the region, and how many entries are rated of how many.
    """

    invoice: Invoice
    directory: Path
    trust: Trust
    keys: Sequence[StatementKey]
    on_record: Callable[[int, Record, Charge], None] = lambda *_: None
    on_progress: Callable[[str, int, int], None] = lambda *_: None

    async def verify(self) -> InvoiceVerdict:
        """Check the logs, and compare the invoice with the one that follows from them."""
        invoice, close = self.invoice, self.invoice.close
        errors = [
            f"region {region}: {problem}"
            for region, root in close.logs.items()
            if (problem := check_log(self._log(region), self.trust, root))
        ]
        if errors:
            return InvoiceVerdict(errors)
        with temporary_directory() as temporary:
            store = await ChargeStore.create(SqliteConnection(f"{temporary}/charges.sqlite"))
            try:
                if invoice.previous is not None:
                    await self._rate(store, invoice.previous)
                    await store.add_close(await store.version(), invoice.previous)
                await self._rate(store, close)
                if invoice.credit is not None:
                    return InvoiceVerdict(await _credit_errors(invoice, invoice.credit, store))
                sums = [charge async for each in sums_by_payer(store, close) for charge in each]
                expected = await with_amounts(invoice, sums, store)
                refused = [c async for c in store.totals(close.period, kinds=[ChargeKind.REFUSED])]
            finally:
                await store.close()
        expected = _with_late_cancel_credits(invoice, expected)
        refused = [charge for charge in refused if charge.part == close.part]
        return InvoiceVerdict(_differences(invoice, expected), describe_refused(refused))

    def _log(self, region: str) -> LogDirectory:
        return LogDirectory(self.directory, f"{self.invoice.issuer}/region/{region}/metering")

    async def _rate(self, store: ChargeStore, close: PeriodClose) -> None:
        grants = GrantFiles(self.directory)

        async def find(digest: str) -> RunObservation | None:
            observed = grants.load(digest, self.keys)
            return observed and observed_at(close, observed, digest)

        prices = cache(lambda version: load_prices(self.directory, version, self.keys))
        rater, rated = (
            Rater(store, find, prices, SystemClock(), self.on_record),
            await store.rated(),
        )
        mark = f'"payer":"{self.invoice.payer}"'.encode()  # Canonical JSON has only this spelling.
        for region, root in close.logs.items():
            tree = rated.get(region, CompactRange())
            leaves = islice(self._log(region).leaves(tree.size), max(0, root.size - tree.size))
            while batch := [_only_marked(leaf, mark) for leaf in islice(leaves, BATCH)]:
                tree = await rater.rate(region, tree, batch)
                self.on_progress(region, tree.size, root.size)
        await rater.recheck()


def check_log(log: LogDirectory, trust: Trust, cited: LogRoot) -> str:
    """Return why a log is not the cosigned one that the invoice cites, or ""."""
    try:
        opened = check_head(log.checkpoint(), trust, Cursor.start(log.origin))
        size, hashes = opened.checkpoint.size, map(hash_of, log.leaves())
        if size < cited.size:
            return f"the log has {size} of the invoice's {cited.size} entries; pull it again"
        tree = CompactRange().extend(islice(hashes, cited.size))
        check_root(Cursor(log.origin, tree.extend(islice(hashes, size - cited.size))), opened)
    except MeteringError as exc:
        return f"{exc.code.value}: {exc.message}"
    except IntertieError as exc:
        return f"{exc.message} Pull the log: intertie bill metering pull {log.directory}"
    is_same = tree.root().hex() == cited.root
    return "" if is_same else "fork: the invoice cites another history of this log"


def _only_marked(leaf: Leaf, mark: bytes) -> Leaf:
    return HiddenLeaf(leaf_hash(leaf)) if isinstance(leaf, bytes) and mark not in leaf else leaf


def _with_late_cancel_credits(stated: Invoice, expected: Invoice) -> Invoice:
    """Add the credits of version 0.4. They favour the payer, and are taken as they are signed."""
    sums = expected.sums()
    for at, line in enumerate(stated.sums()):
        if line.sku.endswith("/late_cancel") and line.cost <= 0:
            sums.insert(at, line)
    return stated.with_sums(sums, stated.draws) if len(sums) > len(expected.lines) else expected


async def _credit_errors(note: Invoice, order: CreditOrder, store: ChargeStore) -> list[str]:
    """Check the sums of a credit note, and that its task was charged what each line returns."""
    charged = Counter[object]()
    async for charge in store.charges(
        payer=note.payer, kinds=[ChargeKind.USAGE, ChargeKind.CORRECTION]
    ):
        if order.task in (charge.task, array_id_of(charge.task)):
            charged[changed(charge, kind=ChargeKind.CREDIT).line] += charge.pricing_nanos
    errors = []
    sums = note.sums()
    for number, credit in enumerate(sums, 1):
        if order.task and charged[credit.line] + credit.pricing_nanos < 0:
            errors.append(f"line {number} (region {credit.region}): exceeds the charge of the task")
    return errors + _differences(note, note.with_sums(sums, note.draws))


def _differences(stated: Invoice, expected: Invoice) -> list[str]:
    found = []
    for number, pair in enumerate(zip_longest(stated.lines, expected.lines), 1):
        ours, theirs = (to_builtins(line) or {} for line in pair)
        if names := [name for name in ours or theirs if ours.get(name) != theirs.get(name)]:
            values = (f"{n} is {ours.get(n)}, expected {theirs.get(n)}" for n in names[:4])
            found.append(
                f"line {number} (region {(ours or theirs)['region']}): {'; '.join(values)}"
            )
    if stated.draws != expected.draws:  # They decide what is left of the packages.
        ours, theirs = (to_builtins(each.draws) for each in (stated, expected))
        found.append(f"draws are {ours}, expected {theirs}")
    totals = [(n, getattr(stated, n), getattr(expected, n)) for n in _TOTALS]
    return found + [f"{name} is {a}, expected {b}" for name, a, b in totals if a != b]
