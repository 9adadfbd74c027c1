"""The SQL tables of charges, closes, invoices and disputes.

`charges` has one row per task, SKU, hour, device model and reason of a credit. `charge_totals` sums
them without task and hour, once for all tasks and once for each label and day. A report that reads
it does not depend on the number of records or tasks.

`charge_grants` holds each grant's `GrantState`. Its `exceeded_ms` is the time of the last
observation if the grant is over its limit, and otherwise 0.

Every commit names the version of the tables that it has read, and fails if that has changed. A
commit also stores how far each log is rated, so no entry is rated twice or skipped.
"""

import time
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from decimal import Decimal
from typing import Any, Protocol, Self

import msgspec
from msgspec.structs import astuple

from intertie.base.codec import decoder, encode
from intertie.base.values import Value, changed
from intertie.billing.charges import schema_1, schema_2
from intertie.billing.charges.database import Database, Write
from intertie.billing.charges.schema_2 import KEYS
from intertie.billing.charges.sums import SumQuery, page_end_sql, sums_sql, task_range
from intertie.billing.charges.usage import INFLATED
from intertie.billing.metering.dsse import payload_of
from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.pricing.charges import BILLED, DAY_LABEL, Charge, ChargeKind
from intertie.billing.pricing.invoice import Invoice, PeriodClose, decode_invoice
from intertie.billing.pricing.packages import HourlyCosts, drawn_after
from intertie.billing.reports.homes import is_device_time
from intertie.billing.reports.settlement import SettlementTerms
from intertie.model.days import month_after
from intertie.model.disputes import Dispute, DisputeState
from intertie.model.names import HOME_LABEL

PAGE_ROWS = 2_000
SUMMED_ROWS = 20_000
"""One query sums about this many rows, so that it does not hold up the connection for long."""
LISTED_ROWS = 1_000
"""The same if each task has its own sums, because a query's whole result is in memory."""
DAY_AND_HOME_LABEL = "intertie:day/home"
"""Splits the totals of device time by `DAY_LABEL` and `HOME_LABEL`, as in `2026-11-01/north`."""
SignedInvoice = tuple[Invoice, bytes]
"""An invoice or credit note, and its envelope."""

_FIELDS = Charge.__struct_fields__
"""The columns of `charges` and `charge_totals`, which also have `label`."""
# A stale version yields NULL, which violates the constraint and aborts the transaction.
_NEXT_VERSION = "UPDATE charge_version SET version = CASE WHEN version = $1 THEN version + 1 END"
_PUT_LOG = "INSERT INTO charge_logs VALUES ($1, $2) ON CONFLICT (region) DO UPDATE SET tree = $2"
_PUT_GRANT = (
    "INSERT INTO charge_grants VALUES ($1, $2, $3, $4)"
    " ON CONFLICT (sha256) DO UPDATE SET is_open = $2, exceeded_ms = $3, state = $4"
)
_ADD = """
    INSERT INTO {table} AS t VALUES ({values}) ON CONFLICT ({key}) DO UPDATE SET
    quantity = exact_add(t.quantity, excluded.quantity),
    pricing_nanos = exact_add(t.pricing_nanos, excluded.pricing_nanos),
    records = t.records + excluded.records,
    first_seq = CASE
        WHEN t.records = 0 OR (excluded.records > 0 AND excluded.first_seq < t.first_seq)
        THEN excluded.first_seq ELSE t.first_seq END,
    last_seq = CASE WHEN excluded.records > 0 AND excluded.last_seq > t.last_seq
        THEN excluded.last_seq ELSE t.last_seq END
"""
_decode_close, _decode_tree = decoder(PeriodClose), decoder(CompactRange)
_decode_terms = decoder(SettlementTerms)
_decode_dispute = decoder(Dispute)


class ChargeChange(Value, frozen=True):
    """What one commit adds: hourly charges, invoices or credit notes in order, and a close."""

    charges: Sequence[Charge] = ()
    documents: Sequence[Invoice] = ()
    close: PeriodClose | None = None


class ChargePublisher(Protocol):
    """Publishes the changes of a store. The federation's charge feed implements it."""

    async def commit(self, version: int, writes: Sequence[Write], change: ChargeChange) -> None:
        """Pass `writes` to `ChargeStore.write`, together with those that publish `change`."""
        ...


class ChargeStore:
    """Reads and writes the tables. Methods raise StoreUnavailableError if the database fails.

    An empty filter argument, such as `payer=""`, matches everything.
    """

    def __init__(self, database: Database) -> None:
        self.database = database
        self.publisher: ChargePublisher | None = None
        self.watchers: list[Callable[[int, Sequence[Charge]], None]] = []
        """Called after each `add`, with its `version` and its charges."""

    @classmethod
    async def create(cls, database: Database) -> Self:
        """Create the tables in an empty, temporary SQLite database, which the store closes."""
        await database.write([(sql, [()]) for sql in (*schema_1.STATEMENTS, *schema_2.STATEMENTS)])
        return cls(database)

    async def close(self) -> None:
        """Close the connection."""
        await self.database.close()

    # --- reports ---------------------------------------------------------------------------------

    def charges(
        self,
        period: str = "",
        payer: str = "",
        *,
        kinds: Collection[ChargeKind] = BILLED,
        task_prefix: str = "",
    ) -> AsyncIterator[Charge]:
        """Stream the hourly charges, ordered by period, payer, task, part and hour.

        `task_prefix` selects the tasks whose IDs start with it.
        """
        equal = {"period": period or None, "payer": payer or None}
        return self._scan("charges", equal, kinds, task_prefix)

    async def sums(self, query: SumQuery) -> AsyncIterator[Charge]:
        """Stream sums of hourly charges, ordered by period and payer, and by task if split by it.

        Each page of tasks is summed by itself, so several sums can have the same key.
        """
        rows = LISTED_ROWS if "task" in query.by else SUMMED_ROWS
        for period, payer in await self.payer_periods(query.period, query.payer):
            of_payer = changed(query, period=period, payer=payer)
            start, end = task_range(query.array)
            while start < end:
                sql, values = page_end_sql(of_payer, start, end, rows)
                last = await self.database.fetch(sql, *values)
                # A space sorts before all other characters of an ID, so the page includes the task.
                page_end = min(end, f"{last[0][0]} ") if last else end
                sql, values = sums_sql(of_payer, start, page_end)
                for row in await self.database.fetch(sql, *values):
                    yield _from_row(row)
                start = page_end

    async def totals(
        self,
        period: str = "",
        payer: str = "",
        *,
        label: str = "",
        kinds: Collection[ChargeKind] = BILLED,
    ) -> AsyncIterator[Charge]:
        """Stream the sums by part, payer and `Charge.line`, ordered by period and payer.

        With `label`, the sums cover only the tasks with this label, and are split by its value.
        """
        total = None
        async for each in self.detailed_totals(period, payer, label=label, kinds=kinds):
            if total is not None and _total_key(total) == _total_key(each):
                total = total.plus(each)
                continue
            if total is not None:
                yield total
            total = changed(each, model="", reason="")
        if total is not None:
            yield total

    def detailed_totals(
        self,
        period: str = "",
        payer: str = "",
        *,
        label: str = "",
        kinds: Collection[ChargeKind] = BILLED,
    ) -> AsyncIterator[Charge]:
        """Like `totals`, but the sums are also split by device model and reason."""
        equal = {"label": label, "period": period or None, "payer": payer or None}
        return self._scan("charge_totals", equal, kinds)

    async def unattributed(self, after: str, limit: int) -> dict[str, list[tuple[str, str]]]:
        """Return the payers and periods of the next tasks whose charges may lack their model."""
        sql = (
            "SELECT task, payer, period FROM unattributed_tasks WHERE task IN (SELECT DISTINCT task"
            " FROM unattributed_tasks WHERE task > $1 ORDER BY task LIMIT $2)"
        )
        tasks: dict[str, list[tuple[str, str]]] = {}
        for task, payer, period in await self.database.fetch(sql, after, limit):
            tasks.setdefault(task, []).append((payer, period))
        return tasks

    async def payer_periods(self, period: str = "", payer: str = "") -> Sequence[tuple[str, str]]:
        """Return each period and payer that has charges, in order."""
        sql = (
            "SELECT DISTINCT period, payer FROM charge_totals WHERE label = ''"
            " AND $1 IN ('', period) AND $2 IN ('', payer) ORDER BY period, payer"
        )
        return await self.database.fetch(sql, period, payer)

    async def periods_since(self, month: str) -> list[str]:
        """Return the periods from `month` on that have charges."""
        sql = "SELECT DISTINCT period FROM charge_totals WHERE label = '' AND period >= $1"
        return sorted(period for (period,) in await self.database.fetch(sql, month))

    async def closes(self, limit: int = 10_000) -> list[PeriodClose]:
        """Return the closes, newest first."""
        sql = "SELECT body FROM closes ORDER BY period DESC, part DESC LIMIT $1"
        return [_decode_close(body.encode()) for (body,) in await self.database.fetch(sql, limit)]

    async def invoices(
        self, period: str = "", payer: str = "", *, after: int = 0
    ) -> AsyncIterator[tuple[Invoice, bytes]]:
        """Stream the invoices and credit notes after a serial number, each with its envelope."""
        sql = (
            "SELECT serial, envelope FROM invoices WHERE serial > $1 AND $2 IN ('', period)"
            " AND $3 IN ('', payer) ORDER BY serial LIMIT 8"
        )
        while rows := await self.database.fetch(sql, after, period, payer):
            for _, envelope in rows:
                yield decode_invoice(payload_of(envelope.encode())), envelope.encode()
            after = rows[-1][0]

    async def first_open(self) -> tuple[str, int]:
        """Return the first period and part that no close has covered."""
        return next((close.next_open for close in await self.closes(1)), ("", 1))

    async def invoiced_draws(self, payer: str) -> dict[str, Decimal]:
        """Return what a payer's invoices and credit notes have used of each package."""
        drawn: dict[str, Decimal] = {}
        async for invoice, _ in self.invoices(payer=payer):
            drawn = drawn_after(invoice.drawn_before, invoice.draws)
        return drawn

    async def uninvoiced_hours(self, payer: str) -> HourlyCosts:
        """Return a payer's charges that are on no invoice or credit note yet."""
        first_open = await self.first_open()
        hours = HourlyCosts()
        for period in {
            t.period async for t in self.totals(payer=payer) if t.period >= first_open[0]
        }:
            async for charge in self.sums(SumQuery(period=period, payer=payer, by=["hour_ms"])):
                if charge.part > 0 and (period, charge.part) >= first_open:
                    hours.add(charge)
        return hours

    async def disputes(self, task: str = "") -> AsyncIterator[Dispute]:
        """Stream disputes, ordered by task and number."""
        sql = (
            "SELECT task, n, body FROM disputes WHERE (task, n) > ($1, $2) AND task <= $3"
            " ORDER BY task, n LIMIT 500"
        )
        after = (task, 0)
        while rows := await self.database.fetch(sql, *after, task or "~"):
            for row in rows:
                yield _decode_dispute(row[2].encode())
            after = (rows[-1][0], rows[-1][1])

    async def count_open_disputes(self) -> dict[str, int]:
        """Return the number of open disputes, for each region that has any."""
        sql = "SELECT open_in, count(*) FROM disputes WHERE open_in <> '' GROUP BY open_in"
        return dict(map(tuple, await self.database.fetch(sql)))

    async def open_findings(self) -> Sequence[tuple[str, str]]:
        """Return the region and reason of refused or inflated usage that no close covers."""
        sql = (
            "SELECT DISTINCT region, sku FROM charge_totals WHERE label = ''"
            " AND (period, part) >= ($1, $2) AND (kind = 'refused' OR sku = $3)"
            " AND (records > 0 OR CAST(quantity AS NUMERIC) > 0)"
        )
        return await self.database.fetch(sql, *await self.first_open(), INFLATED)

    async def terms(self, period: str) -> SettlementTerms:
        """Return the settlement terms at a period's first invoice, or else the current ones.

        A credit note counts only in a closed period without invoices. Otherwise an operator could
        avoid a higher fee by crediting a cent.
        """
        sql = (
            "SELECT body FROM settlement_terms WHERE after_serial < coalesce("
            "(SELECT min(serial) FROM invoices WHERE period = $1 AND -serial NOT IN"
            " (SELECT part FROM charge_totals WHERE label = '' AND period = $1)),"
            " (SELECT max(serial) FROM invoices WHERE period = $1 AND period < $2),"
            " after_serial + 1)"
            " ORDER BY after_serial DESC LIMIT 1"
        )
        open_period, _ = await self.first_open()
        rows = await self.database.fetch(sql, period, open_period)
        return _decode_terms(rows[0][0].encode()) if rows else SettlementTerms()

    async def set_terms(self, terms: SettlementTerms) -> None:
        """Set the settlement terms of the periods that have no invoice yet."""
        sql = (
            "INSERT INTO settlement_terms VALUES ($1, $2)"
            " ON CONFLICT (after_serial) DO UPDATE SET body = $2"
        )
        await self.database.write([(sql, [(await self.last_serial(), encode(terms).decode())])])

    async def rated(self, region: str = "") -> dict[str, CompactRange]:
        """Return the part of each region's log that is rated. Its `size` counts the entries."""
        rows = await self.database.fetch(
            "SELECT * FROM charge_logs WHERE $1 IN ('', region)", region
        )
        return {name: _decode_tree(tree.encode()) for name, tree in rows}

    async def closed_sizes(self) -> dict[str, int]:
        """Return, by region, how many entries at the start of its log are in closed periods."""
        last = next(iter(await self.closes(1)), None)
        if last is None:
            return {}
        sql = (
            "SELECT region, min(first_seq) FROM charge_totals WHERE label = '' AND records > 0"
            " AND (period, part) > ($1, $2) GROUP BY region"
        )
        first_open = dict(map(tuple, await self.database.fetch(sql, last.period, last.part)))
        return {
            name: min(log.size, first_open.get(name, log.size)) for name, log in last.logs.items()
        }

    async def log_ranges(self, charge: Charge) -> list[tuple[int, int]]:
        """Return the first and last record of a charge's task, meter and month, in each period."""
        sql = (
            "SELECT min(first_seq), max(last_seq) FROM charges WHERE period = $1 AND payer = $2"
            " AND task = $3 AND region = $4 AND month = $5 AND meter = $6 AND records > 0"
        )
        of = (charge.payer, charge.task, charge.region, charge.month, charge.meter)
        ranges = []
        period = charge.month
        while period <= charge.period:
            ((first, last),) = await self.database.fetch(sql, period, *of)
            if first is not None:
                ranges.append((first, last))
            period = month_after(period)
        return ranges

    async def _scan(
        self,
        table: str,
        equal: Mapping[str, str | None],
        kinds: Collection[ChargeKind],
        task_prefix: str = "",
    ) -> AsyncIterator[Charge]:
        """Read in pages by primary key, so that no snapshot stays open."""
        equal = {name: value for name, value in equal.items() if value is not None}
        key = [name for name in KEYS[table].split(", ") if name not in equal]
        order = ", ".join(key)
        tests = [f"{name} = ${n}" for n, name in enumerate(equal, 1)]
        tests.append(f"kind IN ({', '.join(repr(kind.value) for kind in kinds)})")
        values = list(equal.values())
        if task_prefix:
            values += [task_prefix, f"{task_prefix}~"]
            tests.append(f"task >= ${len(values) - 1} AND task < ${len(values)}")
        after: list[object] = []
        while True:
            rest = [f"({order}) > ({_marks(len(key), len(values))})"] if after else []
            where = " AND ".join(tests + rest)
            sql = f"SELECT * FROM {table} WHERE {where} ORDER BY {order} LIMIT {PAGE_ROWS}"  # noqa: S608 - constants
            rows = await self.database.fetch(sql, *values, *after)
            for row in rows:
                yield _from_row(row)
            if len(rows) < PAGE_ROWS:
                return
            after = [rows[-1][_FIELDS.index(name)] for name in key]

    # --- rating and closing ----------------------------------------------------------------------

    async def version(self) -> int:
        """Return the version of the tables. Read it before anything that a commit depends on."""
        return int((await self.database.fetch("SELECT version FROM charge_version"))[0][0])

    async def grant_states(self, digests: Sequence[str]) -> dict[str, str]:
        """Return the stored rating state of up to 10,000 grants, by digest."""
        sql = f"SELECT sha256, state FROM charge_grants WHERE sha256 IN ({_marks(len(digests))})"  # noqa: S608 - constants
        return dict(map(tuple, await self.database.fetch(sql, *digests))) if digests else {}

    async def open_grants(self, after: str, min_exceeded_ms: int) -> dict[str, str]:
        """Return the states of the next page of grants whose run had not ended."""
        sql = (
            "SELECT sha256, state FROM charge_grants WHERE is_open = 1 AND sha256 > $1"
            " AND exceeded_ms >= $2 ORDER BY sha256 LIMIT 500"
        )
        return dict(map(tuple, await self.database.fetch(sql, after, min_exceeded_ms)))

    async def exceeded_grants(self, since_ms: int) -> dict[str, str]:
        """Return the states of the grants over their limit that were observed since a UTC time."""
        sql = "SELECT sha256, state FROM charge_grants WHERE exceeded_ms > 0 AND exceeded_ms >= $1"
        return dict(map(tuple, await self.database.fetch(sql, since_ms)))

    async def last_serial(self, *, up_to: int = 2**62) -> int:
        """Return the serial number of the last invoice or credit note, or 0."""
        sql = "SELECT max(serial) FROM invoices WHERE serial <= $1"
        return int((await self.database.fetch(sql, up_to))[0][0] or 0)

    async def add(
        self,
        version: int,
        charges: Sequence[Charge],
        grants: Sequence[tuple[str, int, int, str]] = (),
        logs: Mapping[str, CompactRange] | None = None,
    ) -> None:
        """Commit charges, together with rows of `charge_grants` and the logs' new positions."""
        trees = [(region, encode(tree).decode()) for region, tree in (logs or {}).items()]
        hourly, writes = _add_charges(charges)
        writes += [(_PUT_GRANT, grants), (_PUT_LOG, trees)]
        await self._commit(version, writes, ChargeChange(hourly))
        for watcher in self.watchers:
            watcher(version, charges)

    async def attribute(
        self, version: int, tasks: Sequence[str], old: Sequence[Charge], new: Sequence[Charge]
    ) -> None:
        """Replace hourly charges of `unattributed` tasks with others that have the same sums."""
        removed = [
            changed(c, quantity=-c.quantity, pricing_nanos=-c.pricing_nanos, records=-c.records)
            for c in old
        ]
        delete_empty = (
            "DELETE FROM charges WHERE period = $1 AND payer = $2 AND task = $3 AND records = 0"
            " AND quantity = '0' AND pricing_nanos = '0'"
        )
        writes = [
            *_add_charges(removed)[1],
            (delete_empty, list({(c.period, c.payer, c.task) for c in old})),
            *_add_charges(new)[1],
            ("DELETE FROM unattributed_tasks WHERE task = $1", [(task,) for task in tasks]),
        ]
        await self._commit(version, writes, ChargeChange())

    async def add_close(
        self, version: int, close: PeriodClose, invoices: Sequence[SignedInvoice] = ()
    ) -> None:
        """Commit a close with its invoices."""
        row = (close.period, close.part, encode(close).decode())
        writes = [("INSERT INTO closes VALUES ($1, $2, $3)", [row]), _add_invoices(invoices)]
        change = ChargeChange(documents=[each for each, _ in invoices], close=close)
        await self._commit(version, writes, change)

    async def add_invoices(self, version: int, invoices: Sequence[SignedInvoice]) -> None:
        """Commit further invoices of the last close."""
        change = ChargeChange(documents=[each for each, _ in invoices])
        await self._commit(version, [_add_invoices(invoices)], change)

    async def adopt(self, version: int, replayed: "ChargeStore", invoice: SignedInvoice) -> None:
        """Commit an invoice, and replace all that is not closed with the rating of another store.

        `replayed` has rated the logs up to the invoice's close. Rating continues from there. The
        publisher is not notified, and finds the difference itself.
        """
        is_open = ("WHERE part > 0 AND (period, part) >= ($1, $2)", await self.first_open())
        tables: dict[str, tuple[str, Sequence[object]]] = {
            **dict.fromkeys(("charges", "charge_totals", "closes"), is_open),
            **dict.fromkeys(("charge_grants", "charge_logs"), ("", ())),
        }
        source = replayed.database
        writes = [_add_invoices([invoice])]
        for table, (where, values) in tables.items():
            writes.append((f"DELETE FROM {table} {where}", [values]))  # noqa: S608 - constants
            if rows := await source.fetch(f"SELECT * FROM {table} {where}", *values):  # noqa: S608 - constants
                writes.append((f"INSERT INTO {table} VALUES ({_marks(len(rows[0]))})", rows))  # noqa: S608 - constants
        await self.write(version, writes)

    async def add_credit_note(
        self,
        version: int,
        note: SignedInvoice,
        charges: Sequence[Charge],
        disputes: Sequence[Dispute],
    ) -> None:
        """Commit a credit note with its charges and the disputes that it has answered."""
        hourly, writes = _add_charges(charges)
        writes += [_add_invoices([note]), _put_disputes(disputes)]
        await self._commit(version, writes, ChargeChange(hourly, [note[0]]))

    async def put_disputes(self, version: int, disputes: Sequence[Dispute]) -> None:
        """Commit new or changed disputes."""
        await self._commit(version, [_put_disputes(disputes)], ChargeChange())

    async def write(self, version: int, writes: Sequence[Write]) -> None:
        """Commit writes as the next version, without publishing them."""
        await self.database.write([(_NEXT_VERSION, [(version,)]), *writes])

    async def _commit(self, version: int, writes: Sequence[Write], change: ChargeChange) -> None:
        if self.publisher is None:
            await self.write(version, writes)
        else:
            await self.publisher.commit(version, writes, change)


def _add_charges(charges: Sequence[Charge]) -> tuple[list[Charge], list[Write]]:
    """Return the sums of charges by task, line and hour, and the writes that add them."""
    hourly: dict[object, Charge] = {}
    totals: dict[tuple[str, str, object], Charge] = {}
    for charge in charges:
        line = (charge.period, charge.part, charge.payer, charge.line, charge.model, charge.reason)
        _merge(hourly, (line, charge.task, charge.hour_ms), charge)
        day = time.strftime("%Y-%m-%d", time.gmtime(charge.hour_ms // 1000))
        for label in (("", ""), (DAY_LABEL, day), *charge.labels.items()):
            _merge(totals, (*label, line), charge)
        if HOME_LABEL in charge.labels and is_device_time(charge):
            _merge(totals, (DAY_AND_HOME_LABEL, f"{day}/{charge.labels[HOME_LABEL]}", line), charge)
    total_rows = []
    for (name, value, _), charge in totals.items():
        total = changed(charge, task="", hour_ms=0, labels={name: value} if name else {})
        total_rows.append(_to_row(total, name))
    return list(hourly.values()), [
        (_add_sql("charges"), [_to_row(charge) for charge in hourly.values()]),
        (_add_sql("charge_totals"), total_rows),
    ]


def _add_invoices(invoices: Sequence[SignedInvoice]) -> Write:
    rows = [(each.serial, each.payer, each.close.period, data.decode()) for each, data in invoices]
    return "INSERT INTO invoices VALUES ($1, $2, $3, $4)", rows


def _put_disputes(disputes: Sequence[Dispute]) -> Write:
    sql = (
        "INSERT INTO disputes VALUES ($1, $2, $3, $4)"
        " ON CONFLICT (task, n) DO UPDATE SET body = $3, open_in = $4"
    )
    rows = []
    for each in disputes:
        open_in = each.region if each.state is DisputeState.OPEN else ""
        rows.append((each.task, each.number, encode(each).decode(), open_in))
    return sql, rows


def _total_key(total: Charge) -> tuple[object, ...]:
    return total.period, total.part, total.payer, total.currency, total.line, total.labels


def _merge(sums: dict[Any, Charge], key: object, charge: Charge) -> None:
    sums[key] = sums[key].plus(charge) if key in sums else charge


def _marks(count: int, skipped: int = 0) -> str:
    return ", ".join(f"${skipped + n + 1}" for n in range(count))


def _add_sql(table: str) -> str:
    return _ADD.format(table=table, values=_marks(len(_FIELDS) + 1), key=KEYS[table])


_AS_TEXT = [_FIELDS.index(name) for name in ("kind", "price_nanos", "quantity", "pricing_nanos")]


def _to_row(charge: Charge, label: str = "") -> list[object]:
    row = [*astuple(charge)[:-1], encode(charge.labels).decode(), label]
    for at in _AS_TEXT:
        row[at] = str(row[at])
    return row


def _from_row(row: Sequence[Any]) -> Charge:
    fields = dict(zip(_FIELDS, row, strict=False))
    for name in ("price_nanos", "quantity", "pricing_nanos"):
        fields[name] = int(fields[name])
    fields["kind"], fields["labels"] = (
        ChargeKind(fields["kind"]),
        msgspec.json.decode(fields["labels"]),
    )
    return Charge(**fields)
