"""Rating, closing and offline verification of generated months, on a real SQLite file."""

import json
from collections.abc import AsyncIterator, Iterable, Iterator
from dataclasses import replace
from decimal import Decimal
from itertools import islice
from pathlib import Path

import pytest

from federation.server.billing.closing import Issuer, close_period
from federation.server.billing.credits import issue_credit_note, reverse_charges
from intertie.base.codec import encode
from intertie.base.interfaces import StoreUnavailableError
from intertie.base.values import changed
from intertie.billing.charges.store import ChargeStore
from intertie.billing.metering.dsse import payload_of
from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.metering.log.trust import parse_trust
from intertie.billing.pricing import rating
from intertie.billing.pricing.charges import ChargeKind, sum_by_line
from intertie.billing.pricing.invoice import PAYLOAD_TYPE, CreditBearer, CreditOrder, Invoice
from intertie.billing.pricing.packages import HourlyCosts, cover
from intertie.billing.reports.settlement import SettlementTerms
from intertie.errors import IntertieError
from intertie.model.account import BillingAccount, Package
from intertie.model.money import Money
from intertie.sdk.metering.invoices import InvoiceVerdict, InvoiceVerifier, read_invoice
from regional.domain.metering_records import Body
from serverlib.store.charges import open_charge_store
from serverlib.store.open import open_store
from tests.support.metering import void_record
from tests.support.month import CPU, DAY_MS, Month, Tamper
from tests.support.schemas import assert_follows_schema

FEBRUARY_MS = Month().start_ms + 32 * DAY_MS
MARCH_MS = FEBRUARY_MS + 30 * DAY_MS


@pytest.fixture
async def store(tmp_path: Path) -> AsyncIterator[ChargeStore]:
    await open_store(f"sqlite:///{tmp_path}/charges.sqlite").close()
    store = await open_charge_store(f"sqlite:///{tmp_path}/charges.sqlite")
    yield store
    await store.close()


async def issued(store: ChargeStore, period: str = "") -> list[Invoice]:
    return [invoice async for invoice, _ in store.invoices(period)]


async def verify(month: Month, invoice: Invoice, directory: Path) -> InvoiceVerdict:
    if not (directory / "trust.policy").exists():
        month.write_pulled(directory)
    trust = parse_trust((directory / "trust.policy").read_text())
    return await InvoiceVerifier(invoice, directory, trust, [month.signer.key]).verify()


async def assert_all_verify(month: Month, store: ChargeStore, directory: Path) -> None:
    for invoice in await issued(store):
        assert (await verify(month, invoice, directory)).errors == [], invoice.number


def in_eu(change: "Tamper") -> Tamper:
    return lambda region, bodies: change(region, bodies) if region == "eu" else bodies


def quantity(invoices: Iterable[Invoice]) -> int:
    return sum(line.quantity for each in invoices for line in each.lines if line.meter == CPU)


async def test_invoice_has_the_amounts_that_a_hand_calculation_gives(store: ChargeStore) -> None:
    month = Month(tasks=1, minutes=90)
    await month.rate(store, batch=7)
    assert await close_period(store, "2026-01", month.issuer, FEBRUARY_MS)
    (invoice,) = await issued(store)
    # 1.5 core-hours at 1.37 are 2.055, and 1.5 GiB-hours at 0.0053 are 0.00795.
    assert [(n.pricing_quantity, n.amount) for n in invoice.lines] == [
        ("1.500000000", "2.05"),
        ("1.500000000", "0.01"),
    ]
    assert (invoice.number, invoice.due) == ("INV-000001", "2.06")
    assert Decimal(invoice.exact) == Decimal("2.06295")


async def test_mixed_currencies_get_separate_invoices_that_add_up_and_verify(
    store: ChargeStore, tmp_path: Path
) -> None:
    month = Month(currencies={"asia": "JPY"})
    await month.rate(store, batch=5)
    await close_period(store, "2026-01", month.issuer, FEBRUARY_MS)
    invoices = await issued(store)
    assert [each.number for each in invoices] == [f"INV-{n:06}" for n in range(1, 7)]
    for invoice in invoices:
        assert ("." in invoice.total) == (invoice.currency == "EUR")
        assert sum(Decimal(line.amount) for line in invoice.lines) == Decimal(invoice.total)
        hourly = [c async for c in store.charges("2026-01", invoice.payer)]
        costs = [c.cost for c in hourly if c.currency == invoice.currency]
        assert rating.total(costs) == Decimal(invoice.exact)
    assert any(line.kind is ChargeKind.CREDIT for each in invoices for line in each.lines)
    labelled = sum_by_line([c async for c in store.charges(payer="acme") if c.labels])
    by_label = sum_by_line([c async for c in store.totals(payer="acme", label="team")])
    assert [c.cost for c in labelled] == [c.cost for c in by_label]
    await assert_all_verify(month, store, tmp_path)


async def test_repeated_interrupted_and_concurrent_work_counts_once(
    store: ChargeStore, tmp_path: Path
) -> None:
    month = Month()
    other_replica = month.rater(store)
    await month.rate(store)
    with pytest.raises(StoreUnavailableError):
        await other_replica.rate("eu", CompactRange(), list(month.leaves("eu")))
    with pytest.raises(StoreUnavailableError):
        await store.add(await store.version() - 1, [c async for c in store.charges()])

    def killed(payer: str) -> BillingAccount:
        if payer == "demo":
            raise InterruptedError
        return BillingAccount(id=payer)

    with pytest.raises(InterruptedError):
        await close_period(store, "2026-01", replace(month.issuer, account_of=killed), FEBRUARY_MS)
    assert (await issued(store), await store.closes()) == ([], [])
    assert await close_period(store, "2026-01", month.issuer, FEBRUARY_MS)
    first = await issued(store)
    assert not await close_period(store, "2026-01", month.issuer, MARCH_MS)
    assert await issued(store) == first
    assert await store.closed_sizes() == dict.fromkeys(month.regions, 42)
    await assert_all_verify(month, store, tmp_path)


async def test_periods_close_in_order_and_early_only_on_request(store: ChargeStore) -> None:
    month = Month()
    await month.rate(store)
    for period, now_ms, message in (
        ("2026-01", month.start_ms, "has not ended"),
        ("2026-03", FEBRUARY_MS, "is not a month up to 2026-02"),
        ("january", FEBRUARY_MS, "is not a month"),
        ("2026-02", MARCH_MS, "2026-01 has usage and is still open"),
    ):
        with pytest.raises(IntertieError, match=message):
            await close_period(store, period, month.issuer, now_ms)


async def test_late_usage_goes_to_the_next_part_or_period(
    store: ChargeStore, tmp_path: Path
) -> None:
    month, middle_ms = Month(), Month().start_ms + 29 * DAY_MS
    for size, now_ms in ((10, middle_ms), (20, middle_ms + 1), (30, FEBRUARY_MS)):
        await replace(month, tamper=lambda _, bodies, n=size: islice(bodies, n)).rate(store)  # type: ignore[misc]  # binds the loop variable
        assert await close_period(store, "2026-01", month.issuer, now_ms, early=True)
        assert not await close_period(store, "2026-01", month.issuer, now_ms, early=True)
    await month.rate(store)
    assert await store.closed_sizes() == dict.fromkeys(month.regions, 30)
    await close_period(store, "2026-02", month.issuer, MARCH_MS)
    assert {line.month for each in await issued(store, "2026-02") for line in each.lines} == {
        "2026-01"
    }
    at_once = await open_charge_store("memory:")
    await month.rate(at_once)
    expected = rating.total([charge.cost async for charge in at_once.totals()])
    await at_once.close()
    assert rating.total([Decimal(each.exact) for each in await issued(store)]) == expected
    await assert_all_verify(month, store, tmp_path)


async def test_run_over_the_end_of_the_month_is_split(store: ChargeStore, tmp_path: Path) -> None:
    month = Month(tasks=1, minutes=2)
    month.start_ms += 31 * DAY_MS - 60_000
    await month.rate(store)
    await close_period(store, "2026-01", month.issuer, FEBRUARY_MS)
    assert await store.closed_sizes() == {"eu": 2}
    await close_period(store, "2026-02", month.issuer, MARCH_MS)
    assert [quantity([each]) for each in await issued(store)] == [60_000, 60_000]
    await assert_all_verify(month, store, tmp_path)


async def test_correction_after_the_close_gives_a_credit_note_and_refills_the_package(
    store: ChargeStore, tmp_path: Path
) -> None:
    month = Month(tasks=1, minutes=60)
    account = BillingAccount(id="acme", packages=(Package(id="p", unit="EUR", amount=10**9),))
    issuer = replace(month.issuer, account_of=lambda _: account)
    await month.rate(store)
    await close_period(store, "2026-01", issuer, FEBRUARY_MS)
    void = void_record(next(month.leaves("eu")), n=1, reason="stalled")
    month = replace(month, tamper=in_eu(lambda _, bodies: [*bodies, void, void]))
    await month.rate(store)
    await close_period(store, "2026-02", issuer, MARCH_MS)
    invoice, note = await issued(store)
    assert (invoice.total, invoice.prepaid, invoice.due) == ("1.38", "1.00", "0.38")
    assert (note.number, note.total, note.lines[0].kind) == (
        "CN-000002",
        "-0.02",
        ChargeKind.CORRECTION,
    )
    assert Decimal(note.prepaid) + Decimal(note.due) == Decimal(note.total)
    await assert_all_verify(month, store, tmp_path)


def replays(_: str, bodies: Iterator[Body]) -> list[Body]:
    return [*bodies] * 2


def renumbers(_: str, bodies: Iterator[Body]) -> list[Body]:
    first, *rest = bodies
    return [first, first | {"rid": first["rid"].replace("/0/1/", "/0/99/")}, *rest]


def inflates(_: str, bodies: Iterator[Body]) -> list[Body]:
    return [body | {"quantity": 2**53 - 1} if "quantity" in body else body for body in bodies]


def drops(_: str, bodies: Iterator[Body]) -> list[Body]:
    return list(bodies)[2:]


def invents(_: str, bodies: Iterator[Body]) -> list[Body]:
    first, *rest = bodies
    return [first | {"grant_sha256": "0" * 64}, first, *rest]


@pytest.mark.parametrize(
    ("change", "reason", "billed_ms"),
    [
        (replays, "duplicate_rid", 180_000),
        (renumbers, "overlap", 180_000),
        (inflates, "over_grant", 181_360),
        (drops, "seq_gap", 120_000),
        (invents, "no_grant", 180_000),
    ],
)
async def test_dishonest_region_is_named_and_gains_nothing(
    store: ChargeStore, tmp_path: Path, change: Tamper, reason: str, billed_ms: int
) -> None:
    month = Month(tasks=1, tamper=in_eu(change))
    await month.rate(store, batch=2)
    await close_period(store, "2026-01", month.issuer, FEBRUARY_MS)
    (invoice,) = await issued(store)
    assert quantity([invoice]) == billed_ms
    verdict = await verify(month, invoice, tmp_path)
    assert verdict.errors == []
    assert [message.split(": ")[:2] for message in verdict.refused] == [["region eu", reason]]


async def test_limit_of_a_running_task_is_applied_again_when_it_changes(
    store: ChargeStore, tmp_path: Path
) -> None:
    month = Month(tasks=1)
    ((digest, final),) = month.observations.items()
    for period, now_ms, billable_ms in (
        ("2026-01", FEBRUARY_MS, 70_000),
        ("2026-02", MARCH_MS, 150_000),
    ):
        ended = period == "2026-02"
        observed = replace(
            final, ended=ended, until_ms=now_ms - ended * DAY_MS, billable_ms=billable_ms
        )
        month.observations[digest] = observed
        await month.rate(store)
        await month.rater(store).recheck()
        await close_period(store, period, month.issuer, now_ms)
    assert [quantity([each]) for each in await issued(store)] == [70_000, 80_000]
    await assert_all_verify(month, store, tmp_path)


async def test_unknown_grant_can_be_waited_for(store: ChargeStore) -> None:
    month = Month(tasks=5)
    digest, lost = month.observations.popitem()
    leaves = list(month.leaves("eu"))
    assert (await month.rater(store).rate("eu", CompactRange(), leaves, wait=True)).size == 7
    month.observations[digest] = lost
    await month.rate(store)
    assert [c async for c in store.totals(kinds=[ChargeKind.REFUSED])] == []


async def test_verification_names_a_changed_log_and_a_wrong_invoice(
    store: ChargeStore, tmp_path: Path
) -> None:
    month = Month(tasks=4)
    await month.rate(store)
    await close_period(store, "2026-01", month.issuer, FEBRUARY_MS)
    path = (await month.write_invoices(store, tmp_path))[0]
    invoice = read_invoice(path, [month.signer.key])

    forked = await verify(replace(month, tamper=in_eu(inflates)), invoice, tmp_path / "forked")
    assert forked.errors == ["region eu: fork: the invoice cites another history of this log"]

    line = changed(invoice.lines[0], quantity=invoice.lines[0].quantity + 1)
    wrong = changed(invoice, lines=(line, *invoice.lines[1:]), due="9.99")
    errors = (await verify(month, wrong, tmp_path)).errors
    assert [error.split(" is ")[0] for error in errors] == ["line 1 (region eu): quantity", "due"]

    (bundle,) = tmp_path.glob("intertie.example/region/us/metering/entries/*")
    bundle.write_bytes(bundle.read_bytes().replace(b'"node":"n1"', b'"node":"n2"', 1))
    assert (await verify(month, invoice, tmp_path)).errors[0].startswith("region us: root_mismatch")
    bundle.unlink()
    assert (await verify(month, invoice, tmp_path)).errors[0].startswith("region us: seq_gap")

    document = json.loads(path.read_text())
    path.write_text(json.dumps(document | {"invoice": json.loads(encode(wrong))}))
    with pytest.raises(IntertieError, match="differs from the signed one"):
        read_invoice(path, [month.signer.key])
    forged = Month(signer=type(month.signer).from_seed(b"x" * 32)).signer.sign(
        PAYLOAD_TYPE, encode(wrong)
    )
    path.write_text(
        json.dumps({"invoice": json.loads(encode(wrong)), "envelope": json.loads(forged)})
    )
    with pytest.raises(IntertieError, match="no valid signature"):
        read_invoice(path, [month.signer.key])


async def test_entries_that_break_the_parser_are_refused(store: ChargeStore) -> None:
    month = Month(tasks=1)
    honest = list(month.leaves("eu"))
    hostile = [
        honest[0].replace(b'"kind":"usage"', b'"kind":[]'),
        honest[0].replace(b"/0/1/", b"/0/" + b"1" * 5_000 + b"/"),
    ]
    await month.rater(store).rate("eu", CompactRange(), [*honest, *hostile])
    (refused,) = [charge async for charge in store.totals(kinds=[ChargeKind.REFUSED])]
    assert (refused.sku, refused.records) == ("non_canonical", 2)


async def test_verify_finds_a_package_that_is_drained_by_more_than_it_pays(
    store: ChargeStore, tmp_path: Path
) -> None:
    month, packages = Month(tasks=1), (Package(id="p", unit="EUR", amount=10**12),)
    issuer = replace(month.issuer, account_of=lambda id_: BillingAccount(id=id_, packages=packages))
    await month.rate(store)
    await close_period(store, "2026-01", issuer, FEBRUARY_MS)
    (invoice,) = await issued(store)
    forged = changed(invoice, draws=(changed(invoice.draws[0], amount=Decimal(10**12)),))
    (problem,) = (await verify(month, forged, tmp_path)).errors
    assert problem.startswith("draws are")


@pytest.mark.parametrize("days", [-40, 40])
@pytest.mark.parametrize("is_live_at_first", [False, True])
async def test_usage_with_a_date_outside_its_run_is_billed_in_the_month_of_the_run(
    store: ChargeStore, tmp_path: Path, days: int, is_live_at_first: bool
) -> None:
    def redates(_: str, bodies: Iterator[Body]) -> Iterator[Body]:
        for body in bodies:
            yield body | {name: body[name] + days * DAY_MS for name in ("start_ms", "end_ms")}

    month = Month(tasks=1, tamper=redates)
    ((digest, final),) = month.observations.items()
    month.observations[digest] = replace(final, ended=not is_live_at_first)
    await month.rate(store, batch=2)
    month.observations[digest] = final
    await month.rater(store).recheck(only_exceeded=True)
    await close_period(store, "2026-01", month.issuer, FEBRUARY_MS)
    assert quantity(await issued(store, "2026-01")) == 180_000
    await assert_all_verify(month, store, tmp_path)


async def test_invoice_without_the_future_usage_of_a_live_run_verifies_later(
    store: ChargeStore, tmp_path: Path
) -> None:
    def redates(_: str, bodies: Iterator[Body]) -> Iterator[Body]:
        for n, body in enumerate(bodies):
            shift_ms = 40 * DAY_MS if n > 1 else 0
            yield body | {name: body[name] + shift_ms for name in ("start_ms", "end_ms")}

    month = Month(tasks=1, tamper=redates)
    ((digest, final),) = month.observations.items()
    for period, now_ms, ended in (("2026-01", FEBRUARY_MS, False), ("2026-02", MARCH_MS, True)):
        month.observations[digest] = replace(
            final, ended=ended, until_ms=now_ms - ended * 5 * DAY_MS
        )
        await month.rate(store)
        await month.rater(store).recheck()
        await close_period(store, period, month.issuer, now_ms)
    assert [quantity([each]) for each in await issued(store)] == [60_000, 120_000]
    await assert_all_verify(month, store, tmp_path)


async def test_usage_after_the_cutoff_is_not_billed_although_the_grant_has_time_left(
    store: ChargeStore, tmp_path: Path
) -> None:
    month = Month(tasks=1, minutes=30)
    ((digest, observed),) = month.observations.items()
    month.observations[digest] = replace(observed, cutoff_ms=month.start_ms + 612_000)
    await month.rate(store, batch=7)
    await close_period(store, "2026-01", month.issuer, FEBRUARY_MS)
    assert quantity(await issued(store)) == 612_000
    refused = {(c.meter, c.sku): c.quantity async for c in store.totals(kinds=[ChargeKind.REFUSED])}
    assert refused[CPU, "after_cancel"] == 1_188_000
    await assert_all_verify(month, store, tmp_path)
    assert_follows_schema("observation", payload_of(month.observations[digest].sign(month.signer)))


@pytest.mark.parametrize("is_cancelled", [True, False])
async def test_usage_of_a_run_that_was_given_up_is_not_inflated(
    store: ChargeStore, is_cancelled: bool
) -> None:
    month = Month(tasks=1, minutes=30)
    ((digest, observed),) = month.observations.items()
    end_ms = month.start_ms + 60_000
    cutoff_ms = end_ms + 600_000 if is_cancelled else 0
    month.observations[digest] = replace(
        observed, until_ms=end_ms, billable_ms=60_000, cutoff_ms=cutoff_ms
    )
    await month.rate(store)
    reasons = {reason for _, reason in await store.open_findings()}
    assert reasons == ({"over_grant"} if is_cancelled else {"over_grant", "inflated"})


async def test_an_old_invoice_with_a_late_cancel_credit_verifies(
    store: ChargeStore, tmp_path: Path
) -> None:
    month = Month(tasks=1, minutes=30)
    await month.rate(store)
    await close_period(store, "2026-01", month.issuer, FEBRUARY_MS)
    (invoice,) = await issued(store)
    cpu, memory = invoice.sums()
    credit = changed(cpu, kind=ChargeKind.CREDIT, sku=f"{CPU}/late_cancel")
    for nanos, is_valid in ((-(10**8), True), (10**8, False)):
        old = invoice.with_sums([changed(credit, pricing_nanos=nanos), cpu, memory], ())
        assert ((await verify(month, old, tmp_path)).errors == []) == is_valid


@pytest.mark.parametrize("is_closed", [True, False])
async def test_credit_note_returns_to_the_package_that_paid(
    store: ChargeStore, tmp_path: Path, is_closed: bool
) -> None:
    month = Month(tasks=1, minutes=150)
    packages = (Package(id="p", unit="EUR", amount=10 * 10**9),)
    issuer = replace(month.issuer, account_of=lambda id_: BillingAccount(id=id_, packages=packages))
    await month.rate(store)
    if is_closed:
        await close_period(store, "2026-01", issuer, FEBRUARY_MS)
    order = CreditOrder(
        task=month.observation(0).grant.task,
        region="",
        start_ms=0,
        end_ms=0,
        amount=Money("EUR", 3),
        borne_by=CreditBearer.OPERATOR,
        reason="slow",
        request_id="",
    )
    charges = reverse_charges(order, [charge async for charge in store.charges()])
    note = await issue_credit_note(
        store, await store.version(), issuer, order, charges, FEBRUARY_MS
    )
    raised = SettlementTerms(Decimal(10))
    await store.set_terms(raised)
    assert await store.terms(note.close.period) == raised, "a credit does not fix the month's fee"
    for period in ("2026-01", "2026-02"):
        await close_period(store, period, issuer, MARCH_MS)
    at_close = await store.terms(note.close.period)
    await store.set_terms(SettlementTerms(Decimal(20)))
    assert await store.terms(note.close.period) == at_close
    amounts = sorted((each.total, each.due) for each in await issued(store))
    assert amounts == [("-3.00", "0.00"), ("3.44", "0.00")]
    assert round((await store.invoiced_draws("acme"))["p"] / 10**9, 2) == Decimal("0.44")
    await assert_all_verify(month, store, tmp_path)
    doubled = note.with_sums(sum_by_line(charges * 2), note.draws)
    assert "exceeds the charge" in (await verify(month, doubled, tmp_path)).errors[0]


def with_package_of_january(month: Month) -> Issuer:
    packages = (Package(id="p", unit="EUR", amount=10 * 10**9, expires_ms=FEBRUARY_MS - DAY_MS),)
    return replace(month.issuer, account_of=lambda id_: BillingAccount(id=id_, packages=packages))


@pytest.mark.parametrize("is_closed", [True, False])
async def test_credit_note_for_an_expired_package_lowers_the_amount_due(
    store: ChargeStore, tmp_path: Path, is_closed: bool
) -> None:
    month = Month(tasks=1, minutes=150)
    issuer = with_package_of_january(month)
    await month.rate(store)
    if is_closed:
        await close_period(store, "2026-01", issuer, FEBRUARY_MS)
    order = CreditOrder(
        task=month.observation(0).grant.task,
        region="",
        start_ms=0,
        end_ms=0,
        amount=Money("EUR", 3),
        borne_by=CreditBearer.OPERATOR,
        reason="slow",
        request_id="",
    )
    charges = reverse_charges(order, [charge async for charge in store.charges()])
    await issue_credit_note(store, await store.version(), issuer, order, charges, FEBRUARY_MS)
    await close_period(store, "2026-01", issuer, MARCH_MS)
    amounts = sorted((each.total, each.due) for each in await issued(store))
    assert amounts == [("-3.00", "-3.00"), ("3.44", "0.00")]
    await assert_all_verify(month, store, tmp_path)


async def test_late_correction_for_an_expired_package_lowers_the_amount_due(
    store: ChargeStore, tmp_path: Path
) -> None:
    month = Month(tasks=1, minutes=150)
    issuer = with_package_of_january(month)
    await month.rate(store)
    await close_period(store, "2026-01", issuer, FEBRUARY_MS)
    void = void_record(next(month.leaves("eu")), n=1, reason="stalled")
    month.tamper = lambda region, bodies: [*bodies, void] if region == "eu" else bodies
    await month.rate(store)
    await close_period(store, "2026-02", issuer, MARCH_MS)
    _, late = await issued(store)
    assert (late.total, late.due) == ("-0.02", "-0.02")
    await assert_all_verify(month, store, tmp_path)
    hours = HourlyCosts([charge async for charge in store.charges("2026-02")])
    of_version_0_7 = late.with_sums(late.sums(), cover(late.packages, late.drawn_before, hours))
    assert of_version_0_7.due == "0.00"
    assert (await verify(month, of_version_0_7, tmp_path)).errors == []
