"""Plans and decisions as people read them: the answer first, then what it rests on."""

from collections.abc import Iterator, Sequence

from intertie.cli.options import Format
from intertie.cli.printing import facts, lines, notice, structured, table
from intertie.cli.shown import coarse, instant, percent, scheduled
from intertie.model.decision import Decision
from intertie.model.states import TaskState
from intertie.model.task import Check, Plan, Verdict, Weight
from intertie.sdk.protojson import json_of

EQUAL = 1.02
"""Expectations within 2% of each other are a tie, as for the router."""

_CHANCES = {"success": "at least ", "lost": ""}
"""Factors that are chances: told in percent; the router takes a low quantile of success."""


def show_plan(plan: Plan, output: Format) -> None:
    """Print the answer, a verdict per region with why it cannot, and what would change that.

    Every check and every factor is shown with `-o wide`.
    """
    match output:
        case Format.JSON | Format.YAML:
            structured(json_of(plan), output)
            return
        case Format.NAME:
            lines([plan.chosen] if plan.chosen else [])
            return
    if plan.decision is not None:
        _show_decision(plan, plan.decision)
        return
    _show_summary(plan)
    if plan.verdicts:
        table(*plan_table(plan))
    if output is Format.WIDE:
        _show_all(plan)
    told = _assumed(plan.verdicts)
    if told:
        lines(["", *told])
    if plan.remedy:
        lines(["", f"remedy: {plan.remedy}"])
    if plan.verdicts and output is not Format.WIDE:
        lines(["", "Every check and factor: -o wide"])


def _show_summary(plan: Plan) -> None:
    for warning in plan.warnings:
        notice(f"warning: {warning}")
    if plan.refusal:
        lines([f"Submission would be refused. {plan.refusal}", "", "If it were accepted:"])
    if plan.state is not None:
        _show_state(plan)
    elif plan.verdicts:
        lines([_answer(plan), ""])


def warn_about(plan: Plan) -> None:
    """Print to stderr what is likely wrong with a task that is accepted anyway."""
    for warning in plan.warnings:
        notice(f"warning: {warning}")
    if plan.remedy and not any(verdict.feasible for verdict in plan.verdicts):
        notice(f"warning: no region can run this task now. {plan.remedy}")


def plan_table(plan: Plan) -> tuple[Sequence[str], list[Sequence[str]]]:
    """Titles and rows of the verdicts: those that can run it first, by their share of draws."""
    weights = {v.region: _weight(v) for v in plan.verdicts}
    total = sum(weights.values())
    ranked = sorted(
        plan.verdicts, key=lambda v: (not v.feasible, -weights[v.region], _failed(v), v.region)
    )
    seeks_region = plan.state in (None, TaskState.PENDING)
    titles = ("", "REGION", "VERDICT", "START", "DONE", "QUOTE", "DRAWN", "WHY")
    return titles, [
        (
            "*" if verdict.region == plan.chosen else "",
            verdict.region,
            "has it" if _has_it(plan, verdict) else "can run" if verdict.feasible else "cannot",
            _start(verdict) if seeks_region else "-",
            _done(verdict),
            f"{verdict.cost}" if verdict.feasible and verdict.cost is not None else "-",
            percent(weights[verdict.region] / total)
            if seeks_region and weights[verdict.region]
            else "-",
            f"takes no other: {_why(verdict)}"
            if _has_it(plan, verdict) and not verdict.feasible
            else _why(verdict),
        )
        for verdict in ranked
    ]


def _has_it(plan: Plan, verdict: Verdict) -> bool:
    """Whether the task is at this region already."""
    return plan.state is not None and verdict.region == plan.chosen


def _answer(plan: Plan) -> str:
    able = sum(verdict.feasible for verdict in plan.verdicts)
    of = f"{able} of {len(plan.verdicts)} regions can run it"
    if plan.chosen:
        return f"It would run at {plan.chosen} now{_because(plan)}. {of}."
    return f"It would wait: {of}, and have no room now." if able else "No region can run it."


def _because(plan: Plan) -> str:
    """What speaks for the chosen region against the others that can: nothing, if it was a draw."""
    able = {verdict.region: verdict for verdict in plan.verdicts if verdict.feasible}
    chosen = able.pop(plan.chosen, None)
    if chosen is None or not able:
        return ""
    told = []
    if all(_ends_ms(chosen) <= _ends_ms(other) * EQUAL for other in able.values()):
        told.append("none is expected to be done sooner")
    if all(_is_no_dearer(chosen, other) for other in able.values()):
        told.append("none is cheaper")
    return f": {' and '.join(told)}" if told else ""


def _ends_ms(verdict: Verdict) -> int:
    return (verdict.success_ms or 0) + (verdict.expected_wait_ms or 0)


def _is_no_dearer(one: Verdict, other: Verdict) -> bool:
    if one.cost is None or other.cost is None or one.cost.currency != other.cost.currency:
        return False
    return one.cost.total_nanos <= other.cost.total_nanos


def _weight(verdict: Verdict) -> float:
    """Its part in the draw, in proportion to the others'."""
    return verdict.factor("weight") if verdict.feasible else 0.0


def _failed(verdict: Verdict) -> int:
    return sum(not check.passed for check in verdict.checks)


def _why(verdict: Verdict) -> str:
    failed = [check for check in verdict.checks if not check.passed]
    return "; ".join(f"{check.name}: needs {check.need}, has {check.have}" for check in failed)


def _show_all(plan: Plan) -> None:
    lines([""])
    table(["REGION", "CHECK", "NEED", "HAVE", "HOLDS"], list(_checks(plan)))
    if any(verdict.weights for verdict in plan.verdicts):
        lines([""])
        table(["REGION", "FACTOR", "VALUE", "KNOWN BY"], list(_weights(plan)))


def _assumed(verdicts: Sequence[Verdict]) -> list[str]:
    """What is assumed, once for all regions of which the same is."""
    by_text: dict[tuple[str, ...], list[str]] = {}
    able = [verdict for verdict in verdicts if verdict.feasible]
    for verdict in able:
        if verdict.assumed:
            texts = tuple(_with_percent(text, verdict.weights) for text in verdict.assumed)
            by_text.setdefault(texts, []).append(verdict.region)
    return [
        f"assumed{'' if len(regions) == len(able) else ' for ' + ', '.join(regions)}: "
        + "; ".join(texts)
        for texts, regions in by_text.items()
    ]


def _with_percent(text: str, weights: Sequence[Weight]) -> str:
    """What is assumed, with its chances as people read them; programs get parts of 1."""
    for weight in weights:
        if weight.name in _CHANCES:
            bare = f"{weight.name} {weight.value:.3g}"
            text = text.replace(bare, f"{weight.name} {_value(weight)}")
    return text


def _show_state(plan: Plan) -> None:
    assert plan.state is not None, "asked for where there is one"
    told = [("state", plan.state.value)]
    if plan.wait is not None:
        why = f"{plan.wait.reason}: {plan.wait.detail}".removesuffix(": ")
        told += [("why", why), ("next", scheduled(plan.wait.next, plan.wait.next_ms))]
    facts([*told, ("progress", plan.progress), ("region", plan.chosen)])
    lines([""])


def _start(verdict: Verdict) -> str:
    if not verdict.feasible:
        return "-"
    if verdict.units_now > 0:
        return "now"
    wait_ms = verdict.expected_wait_ms
    return "later" if wait_ms is None else f"in about {coarse(wait_ms)}"


def _done(verdict: Verdict) -> str:
    """When it is expected to have succeeded; with ~ if how long it takes is only assumed."""
    if not verdict.feasible or not verdict.success_ms:
        return "-"
    is_assumed = any("duration" in text for text in verdict.assumed)
    wait_ms = 0 if verdict.units_now > 0 else verdict.expected_wait_ms
    ahead = f"{'~' if is_assumed else ''}{coarse(verdict.success_ms + (wait_ms or 0))}"
    return f"in {ahead}" if wait_ms is not None else f"{ahead} after that"


def _checks(plan: Plan) -> Iterator[list[str]]:
    for verdict in plan.verdicts:
        for check in verdict.checks:
            yield [verdict.region, check.name, check.need, check.have, _holds(check)]


def _holds(check: Check) -> str:
    return "yes" if check.passed else "no"


def _weights(plan: Plan) -> Iterator[list[str]]:
    for verdict in plan.verdicts:
        for weight in verdict.weights:
            yield [verdict.region, weight.name, _value(weight), _known_by(weight)]


def _value(weight: Weight) -> str:
    if weight.name in _CHANCES:
        return f"{_CHANCES[weight.name]}{percent(weight.value)}"
    return f"{weight.value:.4g}"


def _known_by(weight: Weight) -> str:
    return "assumed" if weight.assumed else "report"


# --- decisions -----------------------------------------------------------------------------------


def _show_decision(plan: Plan, decision: Decision) -> None:
    facts(
        [
            ("decision", decision.id),
            ("time", instant(decision.at_ms)),
            ("made again", "different" if plan.differences else "same"),
            ("seed", str(decision.seed)),
            ("tasks", str(decision.units)),
            ("objective", decision.objective),
            ("rested on", decision.inputs),
        ]
    )
    lines(["", *(f"differs: {text}" for text in plan.differences)])
    drawn = frozenset(decision.sampled)
    table(
        ["REGION", "WEIGHT", "SUMMARY", "DRAWN"],
        [
            [c.region or "(others)", f"{c.weight:.4g}", str(c.revision), _mark(c.region in drawn)]
            for c in decision.candidates
        ],
    )
    lines([""])
    table(
        ["REGION", "UNITS", "START", "DONE", "SUCCEEDS", "LOST", "TAKEN"],
        [
            [
                lot.region,
                str(lot.units),
                f"in about {coarse(lot.wait_ms)}" if lot.wait_ms else "now",
                f"in {coarse(lot.expected_ms)}",
                percent(lot.success),
                percent(lot.failure_probability),
                str(lot.assigned_units),
            ]
            for lot in decision.offer_parts
        ],
    )
    if plan.changed_inputs:
        lines(["", *(f"since then: {text}" for text in plan.changed_inputs)])


def _mark(is_drawn: bool) -> str:
    return "yes" if is_drawn else ""
