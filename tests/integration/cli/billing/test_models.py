"""Reports, exports and the feed name the device model, and answer each part of a query."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from decimal import Decimal
from pathlib import Path

import pytest

from intertie.billing.charges import schema_1
from intertie.billing.pricing.charges import Charge
from tests.support.billed_month import BILLING, BilledMonth, billed_month, last_month
from tests.support.cli_harness import BackgroundLoop
from tests.support.device_month import A100, H100, DeviceMonth

RECLAIM = "the owner took the machine back"
HARDWARE = "the hardware failed"


def device_month() -> DeviceMonth:
    """A minute of a device costs 0.11 EUR with its compute units."""
    return DeviceMonth(period=last_month().period, payers=("acme", "demo"), tasks=12, minutes=10)


@pytest.fixture(scope="module")
def billed(
    tmp_path_factory: pytest.TempPathFactory, background: BackgroundLoop
) -> Iterator[BilledMonth]:
    with billed_month(device_month(), tmp_path_factory.mktemp("month"), background) as billed:
        billed.close_month()
        yield billed


def costs(billed: BilledMonth, by: str, *options: str) -> dict[tuple[str, ...], Decimal]:
    sums: dict[tuple[str, ...], Decimal] = {}
    for row in billed.rows("usage", "--by", by, *options):
        key = tuple(row[name] for name in by.split(","))
        sums[key] = sums.get(key, Decimal(0)) + Decimal(row["cost"])
    return {key: round(cost, 4) for key, cost in sums.items()}


def test_a_teams_cost_by_model_does_not_depend_on_the_tariff(billed: BilledMonth) -> None:
    # The team has the tasks 0, 3, 6 and 9: 17 paid minutes of an H100, and 21 of an A100.
    assert costs(billed, "model", "--where=label:team=vision") == {
        (H100,): Decimal("1.87"),
        (A100,): Decimal("2.31"),
        ("",): Decimal("0.6333"),
    }
    assert costs(billed, "label:team", "--where=model=h100")["vision",] == Decimal("1.87")
    assert costs(billed, "label:team", "--where=model=h100", "--where=model=A100")[
        "vision",
    ] == Decimal("4.18")


@pytest.mark.parametrize("by", ["label:team,model", "day,label:team,reason", "region,task,model"])
def test_several_keys_add_up_to_the_invoices(billed: BilledMonth, by: str) -> None:
    rows = billed.rows("usage", *(f"--by={key}" for key in by.split(",")))
    assert list(rows[0])[2 : 3 + by.count(",")] == by.split(",")
    invoiced = sum(Decimal(invoice.exact) for invoice in billed.invoices())
    assert sum(Decimal(row["cost"]) for row in rows) == invoiced


def test_a_credit_says_why_it_was_given(billed: BilledMonth, tmp_path: Path) -> None:
    found = costs(billed, "reason", "--where=model=H100")
    assert (found[RECLAIM,], found[HARDWARE,]) == (Decimal("-0.11"), Decimal("-0.11"))
    exported = billed.rows("usage", "--by=hour", "--where=reason=hardware")
    entries = [event["data"] for event in billed.feed(tmp_path)]
    for rows in (exported, [each for each in entries if each.get("x_CreditReason") == "hardware"]):
        assert sorted(row.get("x_DeviceModel", "") for row in rows) == ["", H100, H100]
        assert all(row["ChargeDescription"].endswith(HARDWARE) for row in rows)
    billed.assert_feed_adds_up(tmp_path)


def test_an_invoice_shows_its_models_and_counts_each_record_once(
    billed: BilledMonth, tmp_path: Path
) -> None:
    invoice = next(each for each in billed.invoices() if each.payer == "acme")
    assert [line.records for line in invoice.lines if line.kind == "credit"] == [1, 1, 1]
    command = ("bill", "invoice", invoice.number)
    shown = billed.harness.ok(*command, "-o", "wide", identity="project/acme/ann")
    billed.harness.ok(*command, f"--html={tmp_path}/page.html", identity=BILLING)
    for text in (shown, (tmp_path / "page.html").read_text()):
        assert all(word in text for word in (H100, A100, RECLAIM, HARDWARE))
    foreign = billed.harness.cli("bill", "usage", "--invoice", invoice.number)
    assert f"There is no invoice {invoice.number}" in foreign.stderr


@pytest.mark.parametrize(
    ("option", "notice"),
    [("--by=label:taem", "has the label taem"), ("--where=model=H200", "has model=H200")],
)
def test_a_term_that_matches_nothing_is_named(
    billed: BilledMonth, option: str, notice: str
) -> None:
    month = f"--month={billed.month.period}"
    result = billed.harness.cli("bill", "usage", month, option, identity=BILLING)
    assert (result.exit_code, notice in result.stderr) == (0, True)


@pytest.mark.parametrize(
    ("command", "problem"),
    [
        ("usage --by home --by model", "cannot be combined"),
        ("usage --by hour,model", "cannot be combined"),
        ("usage --by home --where region=eu", "does not apply"),
        ("usage --by hour --invoice INV-000001", "does not apply"),
        ("usage --invoice INV-000001 --payer acme", "does not apply"),
        ("usage --where team=vision", "cannot filter"),
        ("usage --where model", "cannot filter"),
        ("settlement --by pair --by payer", "expected operator"),
    ],
)
def test_a_part_that_cannot_be_applied_is_refused(
    billed: BilledMonth, command: str, problem: str
) -> None:
    result = billed.harness.cli("bill", *command.split(), identity=BILLING)
    assert result.exit_code == 2
    assert problem in " ".join(result.stderr.split())


def test_a_spreadsheet_gets_the_text_of_labels(billed: BilledMonth, tmp_path: Path) -> None:
    billed.bill("usage", "--by=label:team", f"--out={tmp_path}/teams.csv")
    text = (tmp_path / "teams.csv").read_text(encoding="utf-8")
    assert text == billed.bill("usage", "--by=label:team", "-o", "csv")
    assert text.startswith("\ufeffmonth,")
    assert ",视觉组," in text
    assert ",'007," in text
    assert billed.bill("usage", "-o", "csv").startswith("month,")


def test_an_operator_sees_what_each_payer_is_billed(billed: BilledMonth) -> None:
    rows = billed.rows("settlement", "--by=payer", identity="eu:operator/olga")
    lines = [n for each in billed.invoices() for n in each.lines if n.region == "eu"]
    assert [(row["payer"], Decimal(row["sold"])) for row in rows] == [
        ("acme", sum(Decimal(line.amount) for line in lines))
    ]


def test_the_feed_of_a_project_names_the_account_that_pays(
    billed: BilledMonth, tmp_path: Path
) -> None:
    billed.harness.ok("bill", "account", "create", "institute", identity=BILLING)
    billed.harness.ok("project", "create", "lab", "--payer=institute", identity="admin/root")
    result = billed.read_feed(tmp_path, identity="project/lab/ann")
    assert result.exit_code != 0
    assert "The account institute pays" in result.stderr


def store_without_models(path: Path) -> None:
    """Turn a store into one of version 7, which has one row for all models and reasons."""
    names = [
        name for name in (*Charge.__struct_fields__, "label") if name not in ("model", "reason")
    ]
    sums = {name: f"sum({name})" for name in ("quantity", "pricing_nanos", "records")}
    sums |= {"first_seq": "min(nullif(first_seq, -1))", "last_seq": "max(last_seq)"}
    columns = ", ".join(f"coalesce({sums[n]}, -1)" if n in sums else n for n in names)
    script = [f"ALTER TABLE {table} RENAME TO new_{table}" for table in schema_1.KEYS]
    script += schema_1.STATEMENTS
    for table, key in schema_1.KEYS.items():
        script.append(f"INSERT INTO {table} SELECT {columns} FROM new_{table} GROUP BY {key}")
        script.append(f"DROP TABLE new_{table}")
    script += ["DROP TABLE unattributed_tasks", "UPDATE meta SET value = '7' WHERE value = '8'"]
    with closing(sqlite3.connect(path)) as database:
        database.executescript(";".join(script))


def test_older_charges_get_their_models_from_the_signed_records(
    tmp_path: Path, background: BackgroundLoop
) -> None:
    with billed_month(device_month(), tmp_path, background) as billed:
        keys = ("label:team,model,reason", "task,model,reason")
        expected = [costs(billed, by) for by in keys]
        entries = billed.feed(tmp_path / "feed")
        background.run(billed.servers.close())
        store_without_models(tmp_path / "state/store.sqlite")
        background.run(billed.start())
        assert [costs(billed, by) for by in keys] == expected
        assert billed.feed(tmp_path / "feed") == entries
        billed.close_month()
        assert billed.rows("reconcile") == []
        billed.assert_feed_adds_up(tmp_path / "feed")
        billed.harness.ok("bill", "metering", "pull", f"{tmp_path}/logs", identity=BILLING)
        document = billed.harness.ok("bill", "invoice", "INV-000001", "-ojson", identity=BILLING)
        (tmp_path / "invoice.json").write_text(document)
        files = (f"{tmp_path}/invoice.json", f"--logs={tmp_path}/logs")
        billed.harness.ok("bill", "verify", *files, identity=BILLING)
