"""Disputes, credit notes and restores on a real federation, through the CLI."""

import json
from collections.abc import Iterator
from contextlib import AsyncExitStack
from dataclasses import replace
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from federation.server import notifications
from intertie.billing.metering.dsse import payload_of
from intertie.billing.pricing.invoice import Invoice
from intertie.errors import IntertieError
from intertie.model.days import day_of, month_after
from tests.support.billed_month import BILLING, BilledMonth, billed_month, last_month
from tests.support.cli_harness import BackgroundLoop
from tests.support.inboxes import open_inboxes
from tests.support.metering import void_record
from tests.support.schemas import assert_follows_schema
from tests.support.waiting import eventually

ACME, EU, US = "project/acme/ann", "eu:operator/olga", "us:operator/uma"


@pytest.fixture
def billed(tmp_path: Path, background: BackgroundLoop) -> Iterator[BilledMonth]:
    """Task 0 of acme costs 1.38 EUR in its first hour in eu, and 0.23 EUR in its second."""
    month = replace(last_month(tasks=2), regions=("eu", "us"), minutes=70)
    with billed_month(month, tmp_path, background) as billed:
        yield billed


def test_dispute_is_credited_once_and_all_totals_agree(
    billed: BilledMonth, tmp_path: Path, background: BackgroundLoop
) -> None:
    def bill(identity: str, *arguments: str) -> Any:
        return billed.harness.json("bill", *arguments, identity=identity)

    def refusal(identity: str, *arguments: str) -> str:
        result = billed.harness.cli("bill", *arguments, "--reason", "other", identity=identity)
        assert result.exit_code != 0
        return " ".join(result.stderr.split())

    task = billed.month.observation(0).grant.task
    opened = bill(ACME, "dispute", task, "--reason", "slow")
    assert bill(ACME, "dispute", task, "--reason", "slow") == opened == bill(EU, "disputes")
    assert "open dispute" in refusal(ACME, "dispute", task)
    assert "no charge" in refusal("project/beta/bo", "dispute", task)
    assert bill(US, "disputes")["disputes"] == bill("project/beta/bo", "disputes")["disputes"] == []
    assert "no open dispute" in refusal(US, "reject", task)
    assert "no charge" in refusal(US, "credit", task)
    assert "only credits that eu bears" in refusal(EU, "credit", task, "--borne-by", "federation")
    (answered,) = bill(EU, "reject", task, "--reason", "it was fast")["disputes"]
    assert (answered["state"], answered["answer"]) == ("OPEN", "it was fast")
    assert "no open dispute" in refusal("project/beta/bo", "dispute", task, "--withdraw")
    bill(ACME, "dispute", task, "--withdraw", "--reason", "agreed")
    bill(ACME, "dispute", task, "--reason", "slow")
    bill(BILLING, "reject", task, "--reason", "no evidence")
    bill(ACME, "dispute", task, "--reason", "see the second hour")

    hour = ("credit", task, "--since", f"{day_of(billed.month.start_ms)}T01:00")
    issued = bill(EU, *hour, "--reason", "throttled")
    assert (issued["number"], issued["amount"]) == ("CN-000001", "0.23 EUR")
    assert bill(EU, *hour, "--reason", "throttled") == issued | {"repeated": True}
    assert "no charge left" in refusal(EU, *hour)
    answers = [(each["state"], each["credit_note"]) for each in bill(ACME, "disputes")["disputes"]]
    assert answers == [("WITHDRAWN", ""), ("REJECTED", ""), ("OPEN", "CN-000001")]

    billed.close_month()
    closed = billed.rows("settlement")
    assert "exceeds" in refusal(BILLING, "credit", task, "--amount", "1.39 EUR")
    assert "decimal places" in refusal(EU, "credit", task, "--amount", "0.006 EUR")
    assert "currency" in refusal(BILLING, "credit", task, "--amount", "1 USD")
    bill(BILLING, "credit", task, "--amount", "1 EUR", "--reason", "sorry", "--id", "t-1")
    assert bill(ACME, "disputes")["disputes"][-1]["state"] == "CREDITED"
    assert "another credit" in refusal(BILLING, "credit", task, "--id", "t-1")
    assert bill(EU, "credit", task, "--reason", "the rest")["amount"] == "0.38 EUR"
    account = bill(ACME, "account", "show")
    bill(BILLING, "credit", "--payer", "acme", "--amount", "50 EUR", "--reason", "outage")
    assert bill(ACME, "account", "show") == account
    assert Decimal(bill(ACME, "statement", "--task", task)["statement"]["totals"][0]["exact"]) == 0
    assert billed.rows("settlement") == closed
    _assert_totals_agree(billed)
    following = replace(
        billed, month=replace(billed.month, period=month_after(billed.month.period))
    )
    _assert_totals_agree(following)
    shares = {
        row["operator"]: (row["fee"], row["earnings"]) for row in following.rows("settlement")
    }
    assert shares == {"(federation)": ("-51.00", "0.00"), "north": ("-0.03", "-0.35")}
    for identity, sold in ((EU, ["-0.38"]), (US, []), (BILLING, ["-1.00", "-0.38", "-50.00"])):
        rows = following.rows("settlement", "--by=credit", identity=identity)
        assert [row["sold"] for row in rows] == sold
    assert not bill(BILLING, "close", "--early")["closed"]

    bill(ACME, "metering", "pull", str(tmp_path / "logs"))
    for each in bill(ACME, "invoice")["invoices"]:
        file = tmp_path / "note.json"
        file.write_text(json.dumps(bill(ACME, "invoice", each["number"])))
        assert bill(ACME, "verify", str(file), "--logs", str(tmp_path / "logs"))["ok"]
    background.run(_assert_documents_follow_schemas(billed))


@pytest.mark.heavy
def test_both_parties_learn_of_a_dispute_and_its_decision(
    billed: BilledMonth, background: BackgroundLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    def sees_dispute(identity: str) -> bool:
        return "1 open" in billed.harness.ok("status", "-o", "json", identity=identity)

    monkeypatch.setattr(notifications, "REVIEW_S", 0.1)
    task = billed.month.observation(0).grant.task
    stack = AsyncExitStack()
    inboxes = background.run(stack.enter_async_context(open_inboxes()))
    try:
        billed.servers.overrides["notifications.internal_hosts"] = json.dumps([inboxes.http])
        background.run(billed.start())
        for user in (ACME, "project/beta/bo"):
            billed.harness.ok("task", "notify", "set", f"json://{inboxes.http}/", identity=user)
        billed.harness.ok("bill", "dispute", task, "--reason=slow", identity=ACME)
        assert list(filter(sees_dispute, (EU, US, "project/beta/bo"))) == [EU]
        for verb in ("reject", "reject", "credit"):
            billed.harness.ok("bill", verb, task, "--reason=canary", identity=EU)
        assert sees_dispute(EU)
        background.run(eventually(lambda: "CN-000001" in "".join(inboxes.posts)))
        assert "".join(inboxes.posts).count("by the operator. See") == 1
        assert "canary" not in "".join(inboxes.posts)
    finally:
        background.run(stack.aclose())


@pytest.mark.heavy
def test_reconcile_reports_a_charge_that_is_voided_a_month_after_its_credit(
    billed: BilledMonth, background: BackgroundLoop
) -> None:
    month = billed.month
    task = month.observation(0).grant.task
    billed.harness.ok("bill", "credit", task, "--reason=slow", identity=BILLING)
    billed.close_month()
    leaves = list(month.leaves("eu"))
    month.tamper = lambda _, bodies: [*bodies, void_record(leaves[0], n=1, reason="stalled")]

    async def publish() -> None:
        await month.publish("eu", billed.scheduler("eu"), len(leaves))

    background.run(publish())
    result = billed.harness.cli("bill", "reconcile", "-o", "csv", identity=BILLING)
    assert f"excess_credit,,acme,{task}" in result.stdout


def _assert_totals_agree(billed: BilledMonth) -> None:
    invoices = json.loads(billed.bill("invoice", "-o", "json"))["invoices"]
    settled = sum(
        Decimal(row["fee"]) + Decimal(row["earnings"]) for row in billed.rows("settlement")
    )
    assert settled == sum(Decimal(each["total"]) for each in invoices)
    focus = billed.rows("usage", "--by=hour")
    for each in invoices:
        costs = [Decimal(row["BilledCost"]) for row in focus if row["InvoiceId"] == each["number"]]
        assert sum(costs) == Decimal(each["due"])
    assert billed.rows("reconcile") == []


async def _assert_documents_follow_schemas(billed: BilledMonth) -> None:
    async with billed.harness.client(BILLING) as client:
        async for _, envelope in client.metering.invoices():
            assert_follows_schema("envelope", envelope)
            assert_follows_schema("invoice", payload_of(envelope))
        for grant, observation in await client.metering.grants(list(billed.month.observations)):
            assert_follows_schema("grant", grant.grant)
            assert_follows_schema("grant-batch", payload_of(grant.envelope))
            assert_follows_schema("observation", payload_of(observation))
        (prices,) = await client.metering.price_lists("eu-1")
        assert_follows_schema("prices", payload_of(prices.envelope))
        assert_follows_schema("statement", (await client.metering.statement("acme")).statement)
    for leaf in list(billed.month.leaves("eu"))[-3:]:
        assert_follows_schema("record", leaf)


def test_lost_documents_are_imported_and_nothing_is_billed_twice(
    billed: BilledMonth, tmp_path: Path, background: BackgroundLoop
) -> None:
    def bill(*arguments: str) -> Any:
        return billed.harness.json("bill", *arguments, identity=BILLING)

    def refusal(file: str) -> str:
        return " ".join(billed.harness.cli("bill", "import", file, identity=BILLING).stderr.split())

    def save_all() -> list[str]:
        numbers = [each["number"] for each in bill("invoice")["invoices"]]
        for number in numbers:
            (tmp_path / number).write_text(json.dumps(bill("invoice", number)))
        return [str(tmp_path / number) for number in numbers]

    async def publish_corrections(count: int) -> None:
        voids = [void_record(leaves[2 * n], n=1, reason="stalled") for n in range(count)]
        month.tamper = lambda region, bodies: [*bodies, *voids] if region == "eu" else bodies
        await month.publish("eu", billed.scheduler("eu"), len(leaves))

    month = billed.month
    leaves = list(month.leaves("eu"))
    credit = ("credit", month.observation(0).grant.task, "--amount=1EUR", "--reason=slow")
    background.run(billed.back_up(tmp_path))
    bill(*credit)
    billed.close_month()
    background.run(publish_corrections(1))
    bill("close", "--early")
    bill("credit", "--payer=acme", "--amount=5EUR", "--reason=outage")
    files = save_all()
    billed.assert_feed_adds_up(tmp_path)
    settlement = billed.rows("settlement")

    background.run(billed.restore(tmp_path))
    assert "restored" in billed.harness.cli("bill", *credit, identity=EU).stderr
    assert "without a gap" in refusal(files[1])
    forged = json.loads(Path(files[0]).read_text())
    forged["envelope"]["signatures"] = json.loads(Path(files[1]).read_text())["envelope"][
        "signatures"
    ]
    (tmp_path / "forged").write_text(json.dumps(forged))
    assert "has signed" in refusal(str(tmp_path / "forged"))
    bill("import", *files[:3])
    billed.assert_feed_adds_up(tmp_path)
    assert "has not sent again" in refusal(files[3])
    background.run(publish_corrections(2))  # The second one is on no invoice yet.
    bill("import", *reversed(files))
    assert save_all() == files
    assert bill(*credit)["repeated"]
    assert not bill("close", month.period)["closed"]
    assert billed.rows("settlement") == settlement
    _assert_totals_agree(billed)
    assert [each["total"] for each in bill("close", "--early")["invoices"]] == ["-0.02"]
    assert bill("reconcile")["rows"] == []
    bill("metering", "pull", str(tmp_path / "logs"))
    assert bill("verify", save_all()[-1], "--logs", str(tmp_path / "logs"))["ok"]
    billed.assert_feed_adds_up(tmp_path)

    background.run(billed.restore(tmp_path))
    bill("import", *files[:2])
    assert [each["payer"] for each in bill("close", month.period)["invoices"]] == ["beta"]
    assert "is void" in refusal(files[2])
    assert billed.rows("settlement") == settlement
    billed.harness.ok("bill", *credit[:2], "--reason=the rest", identity=EU)
    # The reader has entries from after the first restore, which this backup does not know.
    assert "another history" in billed.read_feed(tmp_path).stderr
    for name in ("feed.cursor", "feed.jsonl"):
        (tmp_path / name).unlink()
    billed.assert_feed_adds_up(tmp_path)


def test_restoring_one_backup_twice_reuses_no_number_and_hides_no_invoice(
    billed: BilledMonth, tmp_path: Path, background: BackgroundLoop
) -> None:
    async def pull(after: int) -> list[Invoice]:
        async with billed.harness.client(BILLING) as client:
            return [each async for each, _ in client.metering.invoices(after=after)]

    billed.harness.ok(
        "bill", "credit", "--payer=acme", "--amount=1EUR", "--reason=a", identity=BILLING
    )
    background.run(billed.back_up(tmp_path))
    billed.close_month()
    seen = background.run(pull(0))
    for _ in range(2):
        background.run(billed.restore(tmp_path))
        assert background.run(pull(seen[-1].serial)) == []
        billed.close_month()
        seen += background.run(pull(seen[-1].serial))
    assert len({each.number for each in seen}) == 7
    assert [each.voids_after for each in seen] == [None] * 3 + [1] * 4
    assert "voids" in billed.harness.ok("bill", "invoice", seen[-1].number, identity=BILLING)
    with pytest.raises(IntertieError, match="after_serial"):
        background.run(pull(seen[-1].serial + 1))
