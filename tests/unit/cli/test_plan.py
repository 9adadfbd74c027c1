"""How plans and routing decisions are printed."""

import json

import pytest

from federation.domain.routing.verdicts import describe_assumptions
from intertie.base.values import changed
from intertie.cli.options import Format
from intertie.cli.tasks.plan_view import plan_table, show_plan
from intertie.model.decision import Decision, OfferPart
from intertie.model.money import Money
from intertie.model.states import TaskState
from intertie.model.task import Check, Plan, Verdict, Weight


def feasible_verdict(region: str, cents: int, success_ms: int) -> Verdict:
    cost = Money("EUR", 0, cents * 10_000_000)
    return Verdict(region=region, feasible=True, units_now=1, cost=cost, success_ms=success_ms)


@pytest.mark.parametrize(
    ("other", "reason"),
    [
        (
            feasible_verdict("us", 9, 5_000),
            ": no region is expected to finish sooner and no region is cheaper",
        ),
        (feasible_verdict("us", 9, 900), ": no region is cheaper"),
        (feasible_verdict("us", 1, 5_000), ": no region is expected to finish sooner"),
        (feasible_verdict("us", 1, 900), ""),
        (Verdict(region="us", feasible=False), ""),
    ],
)
def test_plan_headline_states_advantage_of_chosen_region(
    capsys: pytest.CaptureFixture[str], other: Verdict, reason: str
) -> None:
    show_plan(Plan(chosen="eu", verdicts=(feasible_verdict("eu", 5, 1_000), other)), Format.TABLE)
    can = 1 + other.feasible
    first = capsys.readouterr().out.splitlines()[0]
    assert first == f"It would run in eu now{reason}. {can} of 2 regions can run it."


def test_assigned_region_is_shown_as_assigned() -> None:
    state = Check("state", "an active region", "one that is draining", passed=False)
    verdicts = tuple(Verdict(region=r, feasible=False, checks=(state,)) for r in ("eu", "us"))
    _, (here, there) = plan_table(Plan(verdicts=verdicts, chosen="eu", state=TaskState.RUNNING))
    reason = "state: needs an active region, has one that is draining"
    assert (here[2], here[-1]) == ("assigned", f"cannot take more: {reason}")
    assert (there[2], there[-1]) == ("cannot run", reason)


def test_unknown_start_shows_duration_after_start() -> None:
    waits = Verdict(region="eu", feasible=True, success_ms=600_000)
    _, (row,) = plan_table(Plan(verdicts=(waits,)))
    assert tuple(row[3:5]) == ("later", "10m after start")


def test_probabilities_are_percent_in_tables_and_fractions_in_json(
    capsys: pytest.CaptureFixture[str],
) -> None:
    factors = (Weight("success", 0.1, True), Weight("lost", 0.001001, True), Weight("weight", 1.6))
    (assumption,) = describe_assumptions(factors)
    plan = Plan(
        verdicts=(Verdict(region="eu", feasible=True, weights=factors, assumed=(assumption,)),)
    )
    show_plan(plan, Format.WIDE)
    printed = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert ["eu", "success", "at", "least", "10%", "assumed"] in printed
    assert ["eu", "lost", "0.1%", "assumed"] in printed
    assert printed[-1][:5] == ["assumed:", "at", "least", "10%", "of"]
    show_plan(plan, Format.JSON)
    (verdict,) = json.loads(capsys.readouterr().out)["verdicts"]
    assert (verdict["weights"][0]["value"], verdict["assumed"]) == (0.1, [assumption])


def test_plan_explains_its_terms(capsys: pytest.CaptureFixture[str]) -> None:
    factors = (Weight("nearness", 0.05, True), Weight("gravity", 0.75, True), Weight("weight", 1))
    assumed = (*describe_assumptions(factors), "duration 10 min")
    verdicts = tuple(
        Verdict(region=region, feasible=True, weights=factors, assumed=assumed)
        for region in ("eu", "us")
    )
    show_plan(Plan(verdicts=verdicts), Format.TABLE)
    text = " ".join(capsys.readouterr().out.split())
    assert "weight: the chance that a region is the first to be asked" in text
    assert "(not measured); fetching the inputs takes 25% of the time; duration 10 min" in text
    assert "gravity" not in text
    assert "nearness" not in text


def test_replayed_decision_shows_percentages(capsys: pytest.CaptureFixture[str]) -> None:
    lot = OfferPart(
        region="eu", units=1, wait_ms=0, expected_ms=60_000, success=0.9, failure_probability=0.134
    )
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
    assert "90%      13.4%" in capsys.readouterr().out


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
