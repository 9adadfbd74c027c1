"""How plans and routing decisions are printed."""

import json

import pytest

from intertie.base.values import changed
from intertie.cli.options import Format
from intertie.cli.tasks.plan_view import plan_table, show_plan
from intertie.model.decision import Decision, OfferPart, Score
from intertie.model.money import Money
from intertie.model.queueing import UNKNOWN_WAIT_MS
from intertie.model.states import TaskState
from intertie.model.task import Check, Plan, Verdict, Weight
from intertie.model.units import HOUR_MS


def feasible_verdict(region: str, cents: int, success_ms: int) -> Verdict:
    cost = Money("EUR", 0, cents * 10_000_000)
    verdict = Verdict(region=region, feasible=True, units_now=1, success_ms=success_ms)
    return changed(verdict, cost=cost, per_hour=cost)


def test_a_quote_has_the_hourly_price_and_the_basis_of_its_total(
    capsys: pytest.CaptureFixture[str],
) -> None:
    verdict = changed(feasible_verdict("eu", 1, 1), per_hour=Money("EUR", 36))
    verdict = changed(verdict, score=Score(run_ms=1_000))
    show_plan(Plan(verdicts=(verdict,), length="1 s, from earlier runs"), Format.TABLE)
    out = capsys.readouterr().out
    assert "36.00 EUR/h" in out
    assert "length: 1 s, from earlier runs\ntotal for that length: 0.01 EUR in eu" in out


def test_plan_shows_the_terms_and_ends_with_its_reason(capsys: pytest.CaptureFixture[str]) -> None:
    home = Score(wait_ms=2 * HOUR_MS, run_ms=4 * HOUR_MS, lost_ms=9_000, bonus_ms=600_000)
    away = Score(transfer_ms=44 * HOUR_MS, run_ms=4 * HOUR_MS)
    verdicts = (
        Verdict(region="eu", feasible=True, units_now=1, score=away),
        Verdict(region="us", feasible=True, position=1, score=home),
    )
    show_plan(Plan(chosen="us", verdicts=verdicts, conclusion="It waits."), Format.TABLE)
    lines = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]
    assert lines[:5] == [
        "It would wait for us. 2 of 2 regions can run it.",
        "",
        "REGION VERDICT WAIT TRANSFER RUN LOST DESTROYED SCORE QUOTE REASON",
        "* us can run 2 h 0 4 h 9 s 0 5.8 h - home bonus 10 min; position 1",
        "eu can run 0 44 h 4 h 0 0 48 h -",
    ]
    assert lines[-1] == "It waits."


def test_assigned_region_is_shown_as_assigned() -> None:
    state = Check("state", "an active region", "one that is draining", passed=False)
    verdicts = tuple(Verdict(region=r, feasible=False, checks=(state,)) for r in ("eu", "us"))
    _, (here, there) = plan_table(Plan(verdicts=verdicts, chosen="eu", state=TaskState.RUNNING))
    reason = "state: needs an active region, has one that is draining"
    assert (here[2], here[-1]) == ("assigned", f"cannot take more: {reason}")
    assert (there[2], there[-1]) == ("cannot run", reason)


def test_a_region_without_a_start_time_has_no_score() -> None:
    score = Score(wait_ms=UNKNOWN_WAIT_MS, run_ms=8 * HOUR_MS, is_run_assumed=True)
    _, (row,) = plan_table(Plan(verdicts=(Verdict(region="eu", feasible=True, score=score),)))
    assert tuple(row[3:9]) == ("unknown", "0", "~8 h", "0", "0", "-")


def test_probabilities_are_percent_in_tables_and_fractions_in_json(
    capsys: pytest.CaptureFixture[str],
) -> None:
    factors = (Weight("success", 0.5, True), Weight("weight", 1.6))
    plan = Plan(verdicts=(Verdict(region="eu", feasible=True, weights=factors),))
    show_plan(plan, Format.WIDE)
    printed = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert ["eu", "success", "50%", "assumed"] in printed
    show_plan(plan, Format.JSON)
    (verdict,) = json.loads(capsys.readouterr().out)["verdicts"]
    assert verdict["weights"][0]["value"] == 0.5


def test_replayed_decision_shows_the_terms(capsys: pytest.CaptureFixture[str]) -> None:
    lot = OfferPart(region="eu", units=1, wait_ms=0, score=Score(run_ms=HOUR_MS, lost_ms=300_000))
    decision = Decision(
        id="d",
        at_ms=1,
        seed=1,
        count=1,
        objective="success",
        work_ms=60_000,
        inputs="",
        candidates=(),
        sampled=(),
        offer_parts=(lot,),
    )
    show_plan(Plan(verdicts=(), decision=decision), Format.TABLE)
    assert "65 min" in capsys.readouterr().out


@pytest.mark.parametrize(("other_ms", "text"), [(60_000, "1m"), (0, "0s in us; 1m in eu")])
def test_plan_says_when_staging_is_billed(
    capsys: pytest.CaptureFixture[str], other_ms: int, text: str
) -> None:
    verdicts = tuple(
        changed(feasible_verdict(region, 5, 1_000), staging_allowance_ms=ms)
        for region, ms in (("eu", 60_000), ("us", other_ms))
    )
    show_plan(Plan(chosen="eu", verdicts=verdicts), Format.TABLE)
    assert f"is billed after {text}\n" in capsys.readouterr().out


def test_plan_prices_the_staging_above_the_allowance(capsys: pytest.CaptureFixture[str]) -> None:
    priced = changed(
        feasible_verdict("eu", 5, 1_000), per_hour=Money("EUR", 60), staging_allowance_ms=60_000
    )
    verdicts = (changed(priced, staging_ms=180_000), changed(priced, region="us", staging_ms=9_000))
    show_plan(Plan(chosen="eu", verdicts=verdicts), Format.TABLE)
    assert "staging takes about 3m in eu (2.00 EUR), 9s in us (free)" in capsys.readouterr().out
