"""The first line of a plan: where, and what speaks for it."""

import json

import pytest

from intertie.cli.options import Format
from intertie.cli.tasks.plan_view import plan_table, show_plan
from intertie.model.decision import Decision, OfferPart
from intertie.model.money import Money
from intertie.model.states import TaskState
from intertie.model.task import Check, Plan, Verdict, Weight


def able(region: str, cents: int, success_ms: int) -> Verdict:
    cost = Money("EUR", 0, cents * 10_000_000)
    return Verdict(region=region, feasible=True, units_now=1, cost=cost, success_ms=success_ms)


@pytest.mark.parametrize(
    ("other", "why"),
    [
        (able("us", 9, 5_000), ": none is expected to be done sooner and none is cheaper"),
        (able("us", 9, 900), ": none is cheaper"),
        (able("us", 1, 5_000), ": none is expected to be done sooner"),
        (able("us", 1, 900), ""),
        (Verdict(region="us", feasible=False), ""),
    ],
)
def test_a_plan_says_what_speaks_for_the_region_that_it_names(
    capsys: pytest.CaptureFixture[str], other: Verdict, why: str
) -> None:
    show_plan(Plan(chosen="eu", verdicts=(able("eu", 5, 1_000), other)), Format.TABLE)
    can = 1 + other.feasible
    first = capsys.readouterr().out.splitlines()[0]
    assert first == f"It would run at eu now{why}. {can} of 2 regions can run it."


def test_a_region_that_has_the_task_is_not_said_to_be_unable_to_run_it() -> None:
    state = Check("state", "an active region", "one that is draining", passed=False)
    verdicts = tuple(Verdict(region=r, feasible=False, checks=(state,)) for r in ("eu", "us"))
    _, (here, there) = plan_table(Plan(verdicts=verdicts, chosen="eu", state=TaskState.RUNNING))
    why = "state: needs an active region, has one that is draining"
    assert (here[2], here[-1]) == ("has it", f"takes no other: {why}")
    assert (there[2], there[-1]) == ("cannot", why)


def test_work_that_starts_later_is_not_said_to_be_done_in_so_long() -> None:
    waits = Verdict(region="eu", feasible=True, success_ms=600_000)
    _, (row,) = plan_table(Plan(verdicts=(waits,)))
    assert tuple(row[3:5]) == ("later", "10m after that")


def test_chances_are_told_in_percent_and_given_to_programs_as_numbers(
    capsys: pytest.CaptureFixture[str],
) -> None:
    told = "success 0.1, for no such run has ended there"
    factors = (Weight("success", 0.1, True), Weight("lost", 0.001001, True), Weight("weight", 1.6))
    plan = Plan(verdicts=(Verdict(region="eu", feasible=True, weights=factors, assumed=(told,)),))
    show_plan(plan, Format.WIDE)
    shown = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert ["eu", "success", "at", "least", "10%", "assumed"] in shown
    assert ["eu", "lost", "0.1%", "assumed"] in shown
    assert shown[-1][:5] == ["assumed:", "success", "at", "least", "10%,"]
    show_plan(plan, Format.JSON)
    (verdict,) = json.loads(capsys.readouterr().out)["verdicts"]
    assert (verdict["weights"][0]["value"], verdict["assumed"]) == (0.1, [told])


def test_a_decision_made_again_tells_chances_in_percent(capsys: pytest.CaptureFixture[str]) -> None:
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
    assert "90%       13.4%" in capsys.readouterr().out
