"""Reports on a closed month of three payers and four operators, through the CLI."""

import json
import os
import re
import sqlite3
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from pyarrow import parquet

from tests.support.billed_month import BILLING, TEAMS, BilledMonth, billed_month, last_month
from tests.support.cli_harness import BackgroundLoop
from tools.environment import ROOT, install_focus_validator

Rows = Iterable[Mapping[str, Any]]


@pytest.fixture(scope="module")
def billed(
    tmp_path_factory: pytest.TempPathFactory, background: BackgroundLoop
) -> Iterator[BilledMonth]:
    with billed_month(last_month(), tmp_path_factory.mktemp("month"), background) as billed:
        provisional = billed.rows("settlement")
        assert {row["InvoiceId"] for row in billed.rows("usage", "--by=hour")} == {""}
        billed.close_month()
        assert billed.rows("settlement") == provisional
        yield billed


@pytest.fixture(scope="module")
def invoices(billed: BilledMonth) -> list[dict[str, Any]]:
    numbers = billed.bill("invoice", "-o", "name").split()
    return [billed.harness.json("bill", "invoice", n, identity=BILLING)["invoice"] for n in numbers]


def total(rows: Rows, column: str) -> Decimal:
    return sum((Decimal(row[column] or 0) for row in rows), Decimal(0))


def totals(rows: Rows, column: str, by: str) -> dict[str, Decimal]:
    sums: dict[str, Decimal] = defaultdict(Decimal)
    for row in rows:
        sums[row[by]] += Decimal(row[column])
    return sums


def test_invoices_settlement_and_focus_agree_to_the_last_digit(
    billed: BilledMonth, invoices: list[dict[str, Any]], tmp_path: Path
) -> None:
    operators, focus = billed.rows("settlement"), billed.rows("usage", "--by=hour")
    assert (len(invoices), len(operators)) == (3, 4)
    assert total(invoices, "total") == total(operators, "earnings") + total(operators, "fee") > 0
    assert total(invoices, "total") != total(invoices, "exact")
    assert totals(focus, "BilledCost", "InvoiceId") == totals(invoices, "due", "number")
    assert totals(focus, "EffectiveCost", "PublisherName") == totals(operators, "sold", "operator")
    for row in (row for row in focus if row["PricingQuantity"]):
        cost = Decimal(row["PricingQuantity"]) * Decimal(row["ListUnitPrice"])
        assert cost == Decimal(row["ListCost"])
    billed.bill("usage", "--by=hour", "--out", str(tmp_path / "focus.parquet"))
    stored = parquet.read_table(tmp_path / "focus.parquet").to_pylist()
    assert [row["BilledCost"] for row in stored] == [Decimal(row["BilledCost"]) for row in focus]
    assert billed.rows("reconcile") == []


@pytest.mark.parametrize(
    ("by", "groups"), [("project", 3), ("region", 12), ("task", 48), ("label:team", 15)]
)
def test_usage_adds_up_to_each_invoice(
    billed: BilledMonth, invoices: list[dict[str, Any]], by: str, groups: int
) -> None:
    rows = billed.rows("usage", "--by", by)
    assert len(rows) == groups
    assert totals(rows, "cost", "payer") == totals(invoices, "exact", "payer")
    cores = sum(1 + n % 13 for n in range(48))
    assert round(total(rows, "core_hours"), 6) == round(Decimal(cores * 7) / 60, 6)
    assert total(rows, "credits") < 0


def test_formulas_in_labels_are_escaped_in_csv_only(billed: BilledMonth) -> None:
    cells = {row["label:team"] for row in billed.rows("usage", "--by", "label:team")}
    assert cells == {"", "'=1+1", "'+cmd|' /C calc'!A0", 'a, "b"', "'@研究"}
    rows = json.loads(billed.bill("usage", "--by", "label:team", "-o", "json"))["rows"]
    assert {row["label:team"] for row in rows} == {None, *TEAMS}
    tags = {
        json.loads(row["Tags"])["team"] for row in billed.rows("usage", "--by=hour") if row["Tags"]
    }
    assert tags == set(TEAMS)


def test_operators_that_lend_and_borrow_are_netted(
    billed: BilledMonth, invoices: list[dict[str, Any]]
) -> None:
    due, rows = totals(invoices, "due", "payer"), billed.rows("settlement")
    owed = {"north": due["acme"], "us": due["beta"], "asia": 0, "south": 0}
    assert totals(rows, "owed", "operator") == owed
    assert total(rows, "net") + total(rows, "fee") == due["demo"]
    assert all(Decimal(r["fee"]) == round(Decimal(r["sold"]) * 75 / 1000, 2) for r in rows)
    bought = {each["payer"]: totals(each["lines"], "amount", "region") for each in invoices}
    pairs = billed.rows("settlement", "--by", "pair")
    (pair,) = (row for row in pairs if {row["debtor"], row["creditor"]} == {"north", "us"})
    assert (pair["debtor"], Decimal(pair["net"])) == (
        "north",
        bought["acme"]["us"] - bought["beta"]["eu"],
    )


def test_payback_follows_from_the_earnings(billed: BilledMonth) -> None:
    (own,) = billed.rows("settlement", identity="eu:operator/olga")
    costs = ("--hardware-cost", "1000 EUR", "--monthly-cost", "2 EUR")
    (row,) = billed.rows("settlement", "--by=month", *costs, identity="eu:operator/olga")
    assert (row["region"], row["earnings"]) == ("eu", own["earnings"])
    assert Decimal(row["payback_months"]) == round(1000 / (Decimal(own["earnings"]) - 2), 1)
    usage = totals(billed.rows("usage", "--by", "region"), "core_hours", "region")
    assert totals(billed.rows("settlement", "--by=month"), "core_hours", "region") == usage


def test_a_project_reads_only_its_own_usage(billed: BilledMonth) -> None:
    user = "project/demo/ann"
    assert [row["project"] for row in billed.rows("usage", identity=user)] == ["demo"]
    assert {row["SubAccountId"] for row in billed.rows("usage", "--by=hour", identity=user)} == {
        "demo"
    }
    assert billed.rows("usage", "--by=hour", "--payer", "acme", identity=user) == []


@pytest.mark.parametrize(
    ("identity", "command", "message"),
    [
        ("project/demo/ann", "settlement", "may not read"),
        ("project/demo/ann", "reconcile", "may not read"),
        ("eu:operator/olga", "usage", "may not read"),
        ("eu:operator/olga", "settlement --by month --region us", "may not read"),
        (BILLING, "usage --month 2026-13", "is not a month"),
        (BILLING, "usage --by team", "label:KEY"),
        (BILLING, "usage --payer acne", "acme"),
        (BILLING, "settlement --by month --region eu --hardware-cost 5USD", "earns EUR"),
        (BILLING, "settlement --by month --region nowhere", "nowhere"),
        (BILLING, "usage -o json --out usage.csv", "--out"),
        (BILLING, "settlement --region eu", "must be month"),
        (BILLING, "usage --out /missing/focus.csv", "cannot write"),
    ],
)
def test_bad_requests_are_explained(
    billed: BilledMonth, identity: str, command: str, message: str
) -> None:
    result = billed.harness.cli("bill", *command.split(), identity=identity)
    assert result.exit_code != 0
    assert message in result.stderr


def test_a_closed_month_keeps_its_fee(billed: BilledMonth, background: BackgroundLoop) -> None:
    before = billed.rows("settlement")
    billed.servers.overrides["settlement.fee_percent"] = "50"
    background.run(billed.start())
    assert billed.rows("settlement") == before


def test_example_consumer_resumes_and_counts_once(billed: BilledMonth, tmp_path: Path) -> None:
    (tmp_path / "trust").write_text(
        billed.harness.ok("bill", "metering", "trust", identity=BILLING)
    )
    contexts = billed.harness.contexts(BILLING)
    contexts.save()

    def consume() -> subprocess.CompletedProcess[str]:
        command = [
            sys.executable,
            str(ROOT / "examples/billing-consumer/consume.py"),
            "db",
            "trust",
        ]
        environment = os.environ | {"INTERTIE_CONFIG": str(contexts.path)}
        return subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
        )

    # The first run fails after it has inserted the records of the third log.
    with closing(sqlite3.connect(tmp_path / "db")) as database:
        database.executescript(
            "CREATE TABLE cursors (origin TEXT PRIMARY KEY, cursor TEXT);"
            "CREATE TRIGGER crash BEFORE INSERT ON cursors WHEN new.origin LIKE '%south%'"
            " BEGIN SELECT raise(ABORT, 'crash'); END"
        )
        assert "crash" in consume().stderr
        database.executescript("DROP TRIGGER crash")
    resumed = consume()
    assert [line.split()[1] for line in resumed.stderr.splitlines()] == ["0", "0", "180", "180"]
    recorded = [body for n in range(48) for body in billed.month.bodies(n) if "meter" in body]
    counted = [json.loads(line) for line in resumed.stdout.splitlines()]
    assert totals(counted, "quantity", "payer") == totals(recorded, "quantity", "payer")


def failed_rules(path: Path) -> set[str]:
    """Run the FinOps Foundation's validator, which exits with 0 even if rules fail."""
    python = install_focus_validator()
    (package,) = python.parent.parent.glob("lib/python3.12/site-packages/focus_validator")
    (model,) = package.glob("rules/model-1.2*.json")
    criteria = json.loads(model.read_text())["ApplicabilityCriteria"]
    supported = [name for name in criteria if not name.startswith(("COMMITMENT", "CAPACITY"))]
    command = [str(python), "-m", "focus_validator.main", "--data-file", str(path)]
    command += ["--validate-version", "1.2", "--block-download"]
    command += ["--applicability-criteria", ",".join(supported)]
    done = subprocess.run(command, cwd=package.parent, capture_output=True, text=True, check=True)
    results = dict(re.findall(r"(\S+): (PASS|FAIL) ", done.stdout))
    assert len(results) > 250, done.stdout
    # "Is null" and "is not null" are alternatives. Their parent, InvoiceId-C-003-C, must pass.
    alternatives = {"InvoiceId-C-004-C", "InvoiceId-C-005-C"}
    return {rule for rule, result in results.items() if result == "FAIL"} - alternatives


@pytest.mark.heavy
@pytest.mark.timeout(900)
def test_finops_validator_accepts_the_export_and_catches_an_error(
    billed: BilledMonth, tmp_path: Path
) -> None:
    for name in ("focus.csv", "focus.parquet"):
        billed.bill("usage", "--by=hour", "--out", str(tmp_path / name))
        assert failed_rules(tmp_path / name) == set()
    # A credit must not have a consumed quantity.
    planted = tmp_path / "planted.csv"
    planted.write_text((tmp_path / "focus.csv").read_text().replace(",Usage,", ",Credit,", 1))
    assert "ConsumedQuantity-C-004-C" in failed_rules(planted)


@pytest.mark.heavy
def test_finops_validator_accepts_credit_notes(tmp_path: Path, background: BackgroundLoop) -> None:
    with billed_month(last_month(tasks=4), tmp_path, background) as billed:
        billed.close_month()
        for target in (billed.month.observation(0).grant.task, "--payer=acme"):
            billed.harness.ok(
                "bill", "credit", target, "--amount=0.1EUR", "--reason=slow", identity=BILLING
            )
        billed.harness.ok(
            "bill", "usage", "--by=hour", "--out", str(tmp_path / "focus.csv"), identity=BILLING
        )
    assert "goodwill" in (tmp_path / "focus.csv").read_text()
    assert failed_rules(tmp_path / "focus.csv") == set()


def test_usage_by_day_agrees_with_the_hourly_export(billed: BilledMonth) -> None:
    hours = [row for row in billed.rows("usage", "--by=hour") if row["PricingQuantity"]]
    days = [{**row, "day": row["ChargePeriodStart"][:10]} for row in hours]
    rows = billed.rows("usage", "--by", "day")
    assert totals(rows, "cost", "day") == totals(days, "ListCost", "day")
