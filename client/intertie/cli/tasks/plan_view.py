"""Print plans and routing decisions: the result first, then the supporting details."""

import math
from collections.abc import Iterable, Iterator, Sequence
from decimal import Decimal

from intertie.cli.options import Format
from intertie.cli.printing import (
    print_fields,
    print_lines,
    print_notice,
    print_structured,
    print_table,
    print_text,
)
from intertie.formats.score import SCORE_TERMS, format_score
from intertie.formats.text import (
    format_coarse_duration,
    format_money,
    format_percent,
    format_time,
    with_due_time,
)
from intertie.model.decision import Decision, Score
from intertie.model.spec import Priority, TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Check, Plan, Task, Verdict, Weight
from intertie.model.units import HOUR_MS, format_estimate, format_millis
from intertie.model.variants import variant_specs
from intertie.sdk.protojson import json_of

_PROBABILITIES = frozenset({"success", "saturation", "reclaim_risk"})
"""The factors that are shown as percentages."""

_FACTOR_MEANINGS = {
    "free_units": "how many tasks of this size fit into the region now",
    "in_flight": "tasks sent to the region since its last report",
    "capacity": "how many tasks of this size fit if the region is empty",
    "success": "share of similar runs that succeed there",
    "health": "health of the region's nodes, from 0 to 1 (all healthy)",
    "gravity": "share of the time spent working, not copying inputs; 1 if nothing is copied",
    "cache_saves": "seconds of staging that the region's caches are expected to save",
    "saturation": "chance that the region is full within five minutes",
    "reclaim_risk": "chance that the owner takes the capacity back during the run",
    "weight": "free capacity times the factors; with over 8 regions, higher is asked more often",
}
"""What each factor of a region's weight means. docs/reference/routing.md has the formulas."""


def show_plan(plan: Plan, output: Format) -> None:
    """Print the result, a verdict and reason for each region, and a remedy.

    `-o wide` adds every check and factor.
    """
    match output:
        case Format.JSON | Format.YAML:
            print_structured(json_of(plan), output)
            return
        case Format.NAME:
            print_lines([plan.chosen] if plan.chosen else [])
            return
    if plan.decision is not None:
        _show_decision(plan, plan.decision)
        return
    _show_summary(plan)
    if plan.verdicts:
        print_table(*plan_table(plan))
    if rows := list(_variant_rows(plan)):
        titles = ("", "REGION", "VARIANT", "NODES", "ACCELERATORS", "SPEED", "START", "TAKES")
        print_text([""])
        print_table((*titles, "QUOTE", "REASON"), rows)
    if output is Format.WIDE:
        _show_all(plan)
    notes = [*_length_note(plan), *_cache_note(plan.verdicts), *_assumed(plan.verdicts)]
    notes += [*_staging_estimates(plan.verdicts), *_staging_note(plan.verdicts)]
    if plan.move_pause:
        notes.append(plan.move_pause)
    if notes:
        print_text(["", *notes])
    if plan.verdicts and output is not Format.WIDE:
        print_text(["", "To see all checks and factors, use -o wide."])
    if plan.remedy:
        print_text(["", f"remedy: {plan.remedy}"])
    if plan.conclusion:
        print_text(["", plan.conclusion])


def _show_summary(plan: Plan) -> None:
    for warning in plan.warnings:
        print_notice(f"warning: {warning}")
    if plan.refusal:
        print_text([f"Submission would be refused. {plan.refusal}", "", "If it were accepted:"])
    if plan.state is not None:
        _show_state(plan)
    elif plan.verdicts:
        notes = filter(None, [*plan.sizes, plan.copies, plan.callers, plan.on_disconnect])
        print_text([_headline(plan), *notes, ""])


def warn_about(plan: Plan, name: str = "") -> None:
    """Print warnings about a task that is valid but probably will not run as intended.

    `name` identifies the task if its file has several.
    """
    prefix = f"warning: {name}:" if name else "warning:"
    for warning in plan.warnings:
        print_notice(f"{prefix} {warning}")
    if plan.remedy and not any(verdict.feasible for verdict in plan.verdicts):
        print_notice(f"{prefix} no region can run this task now. {plan.remedy}")


def print_price(plan: Plan, name: str = "") -> None:
    """Print the highest hourly price of one run, or its range over the regions that may run it."""
    # A region that is only unreachable or has no matching node now may still get the task.
    possible = [v for v in plan.verdicts if v.feasible or v.region == plan.chosen] or [
        v
        for v in plan.verdicts
        if all(check.passed or check.name in ("reachable", "capability") for check in v.checks)
    ]
    currency = next((v.per_hour.currency for v in possible if v.per_hour is not None), "")
    if not currency:
        return
    amounts = sorted(v.per_hour.to_decimal() if v.per_hour else Decimal(0) for v in possible)
    low, high = (format_money(amount, currency) for amount in (amounts[0], amounts[-1]))
    rate = f"up to {high} per hour" if low == high else f"{low} to {high} per hour, by region"
    print_notice(f"price of {name}: {rate}" if name else f"price: {rate}")


def warn_if_unprotected(specs: Iterable[TaskSpec]) -> None:
    """Print one line if a task has a device and no `checkpoint` section."""
    for spec in specs:
        requests = (each.resources.accelerators for each in variant_specs(spec))
        if spec.checkpoint is None and any(r.count or r.fraction or r.memory for r in requests):
            print_notice(
                f"notice: an interruption may start {spec.name or 'this task'} again from the "
                "beginning. If it can resume from its files, submit it with --checkpoint."
            )
            return


def suggest_interruptible(specs: Iterable[TaskSpec]) -> None:
    """Print one hint if a task could resume after a preemption, but does not allow any."""
    for spec in specs:
        is_preemptible = spec.tolerance.interruptible or spec.priority is Priority.OPPORTUNISTIC
        if spec.checkpoint is not None and spec.workspace is None and not is_preemptible:
            print_notice(
                f"hint: {spec.name or 'this task'} has checkpoints. With `tolerance: "
                "{interruptible: true}` it starts sooner in a busy region, but can be preempted."
            )
            return


def plan_table(plan: Plan) -> tuple[Sequence[str], list[Sequence[str]]]:
    """Return the titles and rows of the verdict table, the chosen region first, then by score."""

    def sort_key(v: Verdict) -> tuple[bool, bool, float, int, str]:
        total_ms = v.score.total_ms if v.score else math.inf
        return v.region != plan.chosen, not v.feasible, total_ms, _failed(v), v.region

    terms = SCORE_TERMS if any(verdict.score for verdict in plan.verdicts) else ()
    return ("", "REGION", "VERDICT", *terms, "QUOTE", "REASON"), [
        (
            "*" if verdict.region == plan.chosen else "",
            verdict.region,
            _outcome(plan, verdict),
            *(format_score(verdict.score) if terms else ()),
            _quote(verdict),
            _reason(plan, verdict),
        )
        for verdict in sorted(plan.verdicts, key=sort_key)
    ]


def _reason(plan: Plan, verdict: Verdict) -> str:
    """Return the failed checks of a region, or else what its row does not show."""
    if failed := _failed_checks_text(verdict):
        return f"cannot take more: {failed}" if _is_assigned(plan, verdict) else failed
    score = verdict.score or Score()
    notes = []
    if score.bonus_ms:
        notes.append(f"home bonus {format_estimate(score.bonus_ms)}")
    if score.penalty_ms >= 500:
        notes.append(f"may miss its deadline or budget: {format_estimate(score.penalty_ms)} more")
    if verdict.rtt_p95_ms is not None:
        notes.append(f"{verdict.rtt_p95_ms:.0f} ms away")
    if verdict.preempts and not verdict.units_now:
        notes.append(f"preempts {_runs(verdict.preempts)}")
    elif verdict.position and not verdict.units_now:
        notes.append(f"position {verdict.position}")
    notes += [verdict.reservation, verdict.saturated, verdict.forecast, verdict.grid_problem]
    return "; ".join(filter(None, notes))


def _variant_rows(plan: Plan) -> Iterator[list[str]]:
    """Compare the variants in the regions that can run the task, or in all if none can."""
    if plan.state not in (None, TaskState.PENDING):
        return
    for verdict in [v for v in plan.verdicts if v.feasible] or plan.verdicts:
        for each in verdict.variants:
            is_chosen = verdict.region == plan.chosen and each.variant == verdict.variant
            figures = ["-"] * 4
            if each.feasible and verdict.feasible:
                figures = [
                    f"{each.speed:.3g}",
                    "now" if each.units_now else "later",
                    format_coarse_duration(each.success_ms),
                    format_money(each.cost.to_decimal(), each.cost.currency) if each.cost else "-",
                ]
            size = [str(each.nodes), each.devices or "-"]
            yield ["*" * is_chosen, verdict.region, each.name, *size, *figures, each.reason]


def _quote(verdict: Verdict) -> str:
    if not verdict.feasible or verdict.per_hour is None:
        return "-"
    cost = format_money(verdict.per_hour.to_decimal(), verdict.per_hour.currency) + "/h"
    grid = verdict.grid_g_per_kwh
    return cost if grid is None else f"{cost}, {grid:.0f} g CO2e/kWh"


def _outcome(plan: Plan, verdict: Verdict) -> str:
    if _is_assigned(plan, verdict):
        return "assigned"
    return "can run" if verdict.feasible else "cannot run"


def _is_assigned(plan: Plan, verdict: Verdict) -> bool:
    """Return whether the task is already assigned to this region."""
    return plan.state is not None and verdict.region == plan.chosen


def _headline(plan: Plan) -> str:
    feasible_count = sum(verdict.feasible for verdict in plan.verdicts)
    summary = f"{feasible_count} of {len(plan.verdicts)} regions can run it"
    if plan.wait is not None:
        return f"If submitted now, it {plan.wait.detail}. {summary}."
    chosen = next((v for v in plan.verdicts if v.region == plan.chosen), None)
    if chosen is None:
        return f"It would wait. {summary}." if feasible_count else "No region can run it."
    if chosen.units_now:
        return f"It would run in {plan.chosen} now. {summary}."
    if chosen.preempts:
        return (
            f"It would run in {plan.chosen} after preempting {_runs(chosen.preempts)}. {summary}."
        )
    return f"It would wait for {plan.chosen}. {summary}."


def _failed(verdict: Verdict) -> int:
    return sum(not check.passed for check in verdict.checks)


def _failed_checks_text(verdict: Verdict) -> str:
    failed = [check for check in verdict.checks if not check.passed]
    return "; ".join(f"{check.name}: needs {check.need}, has {check.have}" for check in failed)


def _show_all(plan: Plan) -> None:
    print_text([""])
    print_table(["REGION", "CHECK", "REQUIRED", "ACTUAL", "PASSED"], list(_checks(plan)))
    if any(verdict.weights for verdict in plan.verdicts):
        print_text([""])
        print_table(["REGION", "FACTOR", "VALUE", "SOURCE"], list(_weights(plan)))
        shown = {weight.name for verdict in plan.verdicts for weight in verdict.weights}
        meanings = [[name, text] for name, text in _FACTOR_MEANINGS.items() if name in shown]
        print_text([""])
        print_table(["FACTOR", "MEANING"], meanings)


def _assumed(verdicts: Sequence[Verdict]) -> list[str]:
    """Describe the assumptions, grouping regions that have the same ones."""
    by_text: dict[tuple[str, ...], list[str]] = {}
    feasible = [verdict for verdict in verdicts if verdict.feasible]
    for verdict in feasible:
        if verdict.assumed:
            by_text.setdefault(verdict.assumed, []).append(verdict.region)
    return [
        f"assumed{'' if len(regions) == len(feasible) else ' for ' + ', '.join(regions)}: "
        + "; ".join(texts)
        for texts, regions in by_text.items()
    ]


def _length_note(plan: Plan) -> list[str]:
    """Give the length of the work, and the totals that rest on it."""
    if not (plan.length and plan.verdicts):
        return []
    totals = ", ".join(
        f"{format_money(v.cost.to_decimal(), v.cost.currency)} in {v.region}"
        for v in plan.verdicts
        if v.feasible and v.cost is not None
    )
    return [f"length: {plan.length}", *([f"total for that length: {totals}"] if totals else [])]


def _cache_note(verdicts: Sequence[Verdict]) -> list[str]:
    savings = [
        f"{format_coarse_duration(round(verdict.factor('cache_saves') * 1000))} in {verdict.region}"
        for verdict in verdicts
        if verdict.feasible and verdict.factor("cache_saves") >= 1
    ]
    return [f"caches save about {', '.join(savings)}"] if savings else []


def _staging_estimates(verdicts: Sequence[Verdict]) -> list[str]:
    """Give the expected staging in each region, and the price of what exceeds its allowance."""
    estimates = []
    for verdict in verdicts:
        if not verdict.feasible or verdict.staging_ms < 1_000:
            continue
        text = f"{format_coarse_duration(verdict.staging_ms)} in {verdict.region}"
        if verdict.per_hour is not None and verdict.staging_allowance_ms is not None:
            billed_ms = verdict.staging_ms - max(0, verdict.staging_allowance_ms)
            cost = verdict.per_hour.to_decimal() * billed_ms / HOUR_MS
            price = format_money(cost, verdict.per_hour.currency) if cost > 0 else "free"
            text += f" ({price})"
        estimates.append(text)
    return [f"staging takes about {', '.join(estimates)}"] if estimates else []


def _staging_note(verdicts: Sequence[Verdict]) -> list[str]:
    """Say when the regions that quote a price begin to bill staging."""
    regions: dict[int, list[str]] = {}
    for verdict in verdicts:
        allowance_ms = verdict.staging_allowance_ms
        if verdict.feasible and verdict.per_hour is not None and allowance_ms is not None:
            regions.setdefault(max(0, allowance_ms), []).append(verdict.region)
    if not regions:
        return []
    allowances = "; ".join(
        format_millis(ms) + (f" in {', '.join(names)}" if len(regions) > 1 else "")
        for ms, names in sorted(regions.items())
    )
    return [f"not in the quote: staging is billed after {allowances}"]


def _show_state(plan: Plan) -> None:
    assert plan.state is not None, "only the plan of an existing task has a state"
    fields = [("state", plan.state.value)]
    if plan.wait is not None:
        reason = f"{plan.wait.reason}: {plan.wait.detail}".removesuffix(": ")
        fields += [("reason", reason), ("next", with_due_time(plan.wait.next, plan.wait.next_ms))]
    fields += [("progress", plan.progress), ("region", plan.chosen)]
    for rank, reason in enumerate(plan.placement_reasons):
        fields.append((f"rank {rank}" if len(plan.placement_reasons) > 1 else "placed on", reason))
    fields.append(("moves", "\n".join(plan.moves)))
    print_fields(fields)
    print_text([""])


def _runs(count: int) -> str:
    return f"{count} run{'s' * (count != 1)}"


def _checks(plan: Plan) -> Iterator[list[str]]:
    for verdict in plan.verdicts:
        for check in verdict.checks:
            yield [verdict.region, check.name, check.need, check.have, _passed_text(check)]


def _passed_text(check: Check) -> str:
    return "yes" if check.passed else "no"


def _weights(plan: Plan) -> Iterator[list[str]]:
    for verdict in plan.verdicts:
        for weight in verdict.weights:
            yield [verdict.region, weight.name, _value(weight), _source(weight)]


def _value(weight: Weight) -> str:
    if weight.name in _PROBABILITIES:
        return format_percent(weight.value)
    return f"{weight.value:.4g}"


def _source(weight: Weight) -> str:
    return "assumed" if weight.assumed else "reported"


# --- decisions -----------------------------------------------------------------------------------


def _show_decision(plan: Plan, decision: Decision) -> None:
    print_fields(
        [
            ("decision", decision.id),
            ("time", format_time(decision.at_ms)),
            ("replay", "different" if plan.differences else "same"),
            ("seed", str(decision.seed)),
            ("tasks", str(decision.units)),
            ("objective", decision.objective),
            ("inputs", decision.inputs),
        ]
    )
    print_text(["", *(f"differs: {text}" for text in plan.differences)])
    sampled = frozenset(decision.sampled)
    print_table(
        ["REGION", "WEIGHT", "SUMMARY", "SAMPLED"],
        [
            [c.region or "(others)", f"{c.weight:.4g}", str(c.revision), _mark(c.region in sampled)]
            for c in decision.candidates
        ],
    )
    print_text([""])
    print_table(
        ["REGION", "UNITS", *SCORE_TERMS, "ASSIGNED"],
        [
            [part.region, str(part.units), *format_score(part.score), str(part.assigned_units)]
            for part in decision.offer_parts
        ],
    )
    if plan.changed_inputs:
        print_text(["", *(f"changed since: {text}" for text in plan.changed_inputs)])


def _mark(is_sampled: bool) -> str:
    return "yes" if is_sampled else ""


def print_submit_limit(task: Task) -> None:
    """Print the spending limit of a task that has `allow_submit`."""
    if (limit := task.submit_limit) is not None:
        print_notice(
            f"tasks submitted from inside {task.display_name or 'it'} may cost {limit} in total "
            f"(--set 'submit_limit=AMOUNT {limit.currency}')"
        )
