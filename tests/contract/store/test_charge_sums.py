"""Sums by the database, and the totals that are kept of arrays, equal those of the charges."""

import json
import random
from collections.abc import AsyncIterator, Iterable, Sequence
from decimal import Decimal

import pytest

from federation.domain.billing.usage_query import UsageQuery
from federation.server.billing.metering import statements
from federation.server.billing.metering.array_totals import ArrayTotals
from federation.server.billing.reports.usage import ReportScope, UsageReport
from intertie.base.values import changed
from intertie.billing.charges import store as tables
from intertie.billing.charges.store import ChargeStore
from intertie.billing.charges.sums import SumQuery
from intertie.billing.pricing.charges import Charge, ChargeKind, sum_by_line
from intertie.model.arrays import array_id_of, member_id
from intertie.model.units import HOUR_MS
from serverlib.store.charges import open_charge_store
from serverlib.store.open import open_store

ARRAY = "01-00000000-0000-7000-8000-000001ffffff"
OTHER_ARRAY = "01-00000000-0000-7000-8000-000002ffffff"
SINGLE = "01-00000000-0000-7000-8000-000003123456"
MEMBER = member_id(ARRAY, 3)
TASKS = [SINGLE, *(member_id(array, n) for array in (ARRAY, OTHER_ARRAY) for n in range(9))]


def random_charges(seed: int) -> list[Charge]:
    """Credits without a meter need no tariff. Their quantities have far more than 64 bits."""
    rng = random.Random(seed)
    return [
        Charge(
            period=rng.choice(["2026-01", "2026-02"]),
            payer=rng.choice(["acme", "Beta"]),
            project=rng.choice(["demo", "other"]),
            region="eu",
            month="2026-01",
            kind=ChargeKind.CREDIT,
            meter="",
            sku="goodwill",
            currency="EUR",
            price_nanos=3,
            task=rng.choice(TASKS),
            hour_ms=rng.randrange(1, 5) * HOUR_MS,
            quantity=rng.randrange(-(2**70), 2**70),
            pricing_nanos=rng.randrange(-(2**66), 2**66),
            records=1,
            first_seq=seq,
            last_seq=seq,
            labels={"team": "a"},
        )
        for seq in range(seed * 300, seed * 300 + 300)
    ]


@pytest.fixture(params=["sqlite", "postgres"])
async def charges(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[ChargeStore]:
    monkeypatch.setattr(tables, "SUMMED_ROWS", 7)
    monkeypatch.setattr(tables, "LISTED_ROWS", 7)
    url = "memory:" if request.param == "sqlite" else request.getfixturevalue("postgres_url")
    await open_store(url).close()
    store = await open_charge_store(url)
    await store.add(0, random_charges(0))
    yield store
    await store.close()


def by_line(charges: Iterable[Charge]) -> list[Charge]:
    return sum_by_line(changed(each, period="", payer="", labels={}) for each in charges)


def of_groups(charges: Iterable[Charge], groups: Sequence[str]) -> list[Charge]:
    return [each for each in charges if {each.task, array_id_of(each.task)} & set(groups)]


def cost(charges: Iterable[Charge]) -> Decimal:
    return Decimal(f"{sum(each.pricing_nanos * each.price_nanos for each in charges)}E-18")


async def test_sums_equal_those_of_the_selected_charges(charges: ChargeStore) -> None:
    added = random_charges(0)
    for query, expected in (
        (SumQuery(), added),
        (SumQuery(array=ARRAY), of_groups(added, [ARRAY])),
        (SumQuery(tasks=[SINGLE, MEMBER]), of_groups(added, [SINGLE, MEMBER])),
        (SumQuery(payer="Beta"), [each for each in added if each.payer == "Beta"]),
        (
            SumQuery(start_ms=2 * HOUR_MS, end_ms=3 * HOUR_MS),
            [each for each in added if each.hour_ms == 2 * HOUR_MS],
        ),
        (SumQuery(kinds=[ChargeKind.USAGE]), []),
    ):
        assert by_line([each async for each in charges.sums(query)]) == by_line(expected), query


@pytest.mark.parametrize("start_ms", [0, 2 * HOUR_MS])
async def test_a_statement_counts_a_member_once_beside_its_array(
    charges: ChargeStore, start_ms: int
) -> None:
    groups = [ARRAY, MEMBER, SINGLE, "no\0task"]
    of = statements.ChargeSelection("acme", "demo", start_ms, 0, frozenset(groups))
    statement = json.loads(await statements.build(charges, ArrayTotals(charges), {}, of))
    selected = [
        each
        for each in of_groups(random_charges(0), groups)
        if (each.payer, each.project) == ("acme", "demo") and each.hour_ms >= start_ms
    ]
    assert Decimal(statement["totals"][0]["exact"]) == cost(selected)
    assert {group: Decimal(sums["EUR"]) for group, sums in statement["by_group"].items()} == {
        SINGLE: cost(of_groups(selected, [SINGLE])),
        MEMBER: cost(of_groups(selected, [MEMBER])),
        ARRAY: cost(each for each in of_groups(selected, [ARRAY]) if each.task != MEMBER),
    }


@pytest.mark.parametrize("tasks", [[ARRAY], [MEMBER, SINGLE], [MEMBER, ARRAY]])
async def test_a_report_filters_by_task_and_by_array(
    charges: ChargeStore, tasks: list[str]
) -> None:
    query = UsageQuery.parse("region", [f"task={task}" for task in tasks])
    report = UsageReport(charges, ReportScope("2026-01", "acme"), query)
    (row,) = [row async for row in report.month_rows()]
    added = of_groups(random_charges(0), tasks)
    expected = cost(each for each in added if (each.period, each.payer) == ("2026-01", "acme"))
    assert Decimal(str(row[4])) == expected
    assert not list(report.unused.notices())


async def test_kept_totals_follow_the_rater_without_summing_again(
    charges: ChargeStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    totals = ArrayTotals(charges)
    await totals.of(ARRAY)
    await charges.add(1, random_charges(1))
    monkeypatch.setattr(charges, "sums", None)
    expected = of_groups(random_charges(0) + random_charges(1), [ARRAY])
    assert by_line(await totals.of(ARRAY)) == by_line(expected)


async def test_kept_totals_notice_the_commit_of_another_writer(charges: ChargeStore) -> None:
    totals = ArrayTotals(charges)
    await totals.of(ARRAY)
    await ChargeStore(charges.database).add(1, random_charges(1))
    await charges.add(2, random_charges(2))
    expected = of_groups([each for seed in range(3) for each in random_charges(seed)], [ARRAY])
    assert by_line(await totals.of(ARRAY)) == by_line(expected)


async def test_totals_are_not_kept_if_a_commit_came_between_their_pages(
    charges: ChargeStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    totals = ArrayTotals(charges)
    sums = charges.sums

    async def interrupted(query: SumQuery) -> AsyncIterator[Charge]:
        async for each in sums(query):
            yield each
            if await charges.version() == 1:
                await charges.add(1, random_charges(1))

    monkeypatch.setattr(charges, "sums", interrupted)
    await totals.of(ARRAY)
    expected = of_groups(random_charges(0) + random_charges(1), [ARRAY])
    assert by_line(await totals.of(ARRAY)) == by_line(expected)
