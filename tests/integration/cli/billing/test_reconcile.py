"""`bill reconcile` names a region that edits, drops, replays, inflates or forks its log."""

import json
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from intertie.api.metering.v1 import metering_service_pb2 as pb
from intertie.billing.metering.grant import Grant
from intertie.billing.pricing import skus
from intertie.billing.pricing.prices import PriceList, Sku
from intertie.errors import Reason
from intertie.model.states import Outcome
from intertie.model.task import Run
from regional.domain.metering_records import Body
from tests.support.billed_month import BILLING, BilledMonth, billed_month, last_month
from tests.support.cli_harness import BackgroundLoop
from tests.support.federation_harness import reason_of
from tests.support.month import Month

Change = Callable[[list[Body]], list[Body]]


def month_with(changes: dict[str, Change]) -> Month:
    def tamper(region: str, bodies: Iterator[Body]) -> Iterable[Body]:
        return changes.get(region, list)(list(bodies))

    return last_month(tamper, tasks=12)


def inflate(bodies: list[Body]) -> list[Body]:
    return [bodies[0] | {"quantity": 10 * bodies[0]["quantity"]}, *bodies[1:]]


def differences(billed: BilledMonth) -> set[tuple[str, str, str | None]]:
    arguments = ("bill", "reconcile", "--month", billed.month.period, "-o", "json")
    result = billed.harness.cli(*arguments, identity=BILLING)
    rows = json.loads(result.stdout)["rows"]
    assert result.exit_code == bool(rows), result.output
    return {(row["region"], row["reason"], row["task"]) for row in rows}


def forgers(billed: BilledMonth, identity: str) -> list[str]:
    status = json.loads(billed.harness.cli("status", "-o", "json", identity=identity).stdout)
    return [
        c["subject"] for c in status["conditions"] if c["name"] == "usage" and not c.get("passed")
    ]


def test_dropped_replayed_and_inflated_records(tmp_path: Path, background: BackgroundLoop) -> None:
    # Region `eu` drops one minute of its first task and all records of its last one.
    month = month_with({"eu": lambda b: b[2:-15], "us": lambda b: [*b, b[0]], "asia": inflate})
    task = [month.observation(n).grant.task for n in range(12)]
    with billed_month(month, tmp_path, background) as billed:
        billed.bill("usage")  # A report rates the logs at once.
        assert forgers(billed, "admin/root") == ["regions/asia", "regions/us"]
        assert forgers(billed, "us:operator/uma") == ["regions/us"]
        billed.close_month()
        assert forgers(billed, "admin/root") == []
        assert differences(billed) == {
            ("eu", "seq_gap", task[0]),
            ("eu", "missing_usage", task[0]),
            ("eu", "missing_usage", task[8]),
            ("us", "duplicate_rid", task[1]),
            ("asia", "over_grant", task[2]),
        }


def test_a_lost_run_may_lack_only_its_last_usage(
    tmp_path: Path, background: BackgroundLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    def lost_run(**fields: Any) -> Run:
        """The federation saw 26 minutes, of which 21 may be missing."""
        fields |= {"outcome": Outcome.LOST, "useful_ms": 26 * 60_000}
        return Run(**fields, seen_ms=fields["ended_ms"] - 60_000)

    monkeypatch.setattr("tests.support.billed_month.Run", lost_run)
    # Of their last runs, `eu` has sent five minutes, `us` three, and the others all.
    month = month_with({"eu": lambda b: b[:-5], "us": lambda b: b[:-9], "asia": inflate})
    task = [month.observation(n).grant.task for n in range(12)]
    with billed_month(month, tmp_path, background) as billed:
        billed.close_month()
        assert differences(billed) == {
            ("us", "missing_usage", task[9]),
            ("asia", "over_grant", task[2]),
        }


def test_hostile_records_affect_only_their_region(
    tmp_path: Path, background: BackgroundLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    def postdate(bodies: list[Body]) -> list[Body]:
        later = {name: bodies[0][name] + 10**14 for name in ("start_ms", "end_ms")}
        return [bodies[0] | later, *bodies[1:]]

    def sku_of(record: Body, grant: Grant, prices: PriceList) -> Sku:
        if grant.region == "us":
            raise ValueError("a bug in rating")
        return real_sku_of(record, grant, prices)

    real_sku_of = skus.sku_of
    monkeypatch.setattr(skus, "sku_of", sku_of)
    month = month_with({"eu": postdate})
    with billed_month(month, tmp_path, background) as billed:
        usage = billed.harness.cli("bill", "usage", identity=BILLING)
        assert "Recent usage in us is missing" in usage.stderr
        billed.close_month()
        assert {row["region"] for row in billed.rows("usage", "--by", "region")} == {
            *("eu", "asia", "south")
        }
        found = {(region, reason) for region, reason, _ in differences(billed)}
        assert found == {("eu", "misdated_usage"), ("us", "not_rated"), ("us", "missing_usage")}


def test_edited_and_forked_logs(tmp_path: Path, background: BackgroundLoop) -> None:
    with billed_month(month_with({}), tmp_path, background) as billed:
        billed.close_month()
        before = billed.rows("settlement")
        assert differences(billed) == set()

        async def rewrite_history() -> None:
            edited = next(month_with({"eu": inflate}).leaves("eu"))
            origin = Month.log_signer("eu").key.name
            push = pb.PushEntriesRequest(origin=origin, start=0, entries=[edited])
            assert await reason_of(billed.scheduler("eu").PushEntries(push)) is Reason.LOG_FORK
            forked = replace(billed.month, tamper=lambda _, bodies: inflate(list(bodies)))
            with pytest.raises(AssertionError, match="root"):
                await forked.publish("us", billed.scheduler("us"), old_size=45)
            await billed.start()

        background.run(rewrite_history())
        assert differences(billed) == {("eu", "fork", None), ("us", "fork", None)}
        assert billed.rows("settlement") == before


def test_changes_to_the_federations_database(tmp_path: Path, background: BackgroundLoop) -> None:
    with billed_month(month_with({}), tmp_path, background) as billed:
        billed.close_month()
        with closing(sqlite3.connect(tmp_path / "state" / "store.sqlite")) as database, database:
            database.execute("UPDATE charges SET pricing_nanos = '1' WHERE region = 'eu'")
            database.execute("UPDATE charge_totals SET quantity = '1' WHERE region = 'us'")
            database.execute(
                "UPDATE rows SET body = CAST(replace(CAST(body AS TEXT), 'n1', 'n2') AS BLOB)"
                " WHERE kind = 'entry' AND key LIKE '%/asia/%'"
            )
        assert differences(billed) == {
            ("eu", "invoice_mismatch", None),
            ("us", "charge_mismatch", None),
            ("asia", "log_changed", None),
        }
