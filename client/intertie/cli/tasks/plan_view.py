"""Print plans and routing decisions: the result first, then the supporting details."""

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
from intertie.formats.text import (
    format_coarse_duration,
    format_money,
    format_percent,
    format_time,
    with_due_time,
)
from intertie.model.decision import Decision
from intertie.model.queueing import UNKNOWN_WAIT_MS
from intertie.model.spec import Priority, TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Check, Plan, Task, Verdict, Weight
from intertie.model.units import HOUR_MS, format_millis
from intertie.model.variants import variant_specs
from intertie.sdk.protojson import json_of

TIE_RATIO = 1.02
"""Estimates within 2% of each other count as a tie, as in the router."""

_PROBABILITY_PREFIXES = {"success": "at least ", "lost": "", "saturation": "", "reclaim_risk": ""}
"""Prefixes of the factors that are shown as percentages. Success is a lower bound."""

_FACTOR_MEANINGS = {
    "free_units": "how many tasks of this size fit into the region now",
    "in_flight": "tasks sent to the region since its last report",
    "capacity": "how many tasks of this size fit if the region is empty",
    "success": "share of similar runs that succeed there, estimated cautiously",
    "health": "health of the region's nodes, from 0 to 1 (all healthy)",
    "nearness": "share of the latency limit that the round trip leaves; 1 without a limit",
    "gravity": "share of the time spent working, not copying inputs; 1 if nothing is copied",
    "cache_saves": "seconds of staging that the region's caches are expected to save",
    "saturation": "chance that the region is full within five minutes",
    "reclaim_risk": "chance that the owner takes the capacity back during the run",
    "reclaim_loss": "seconds that the task is expected to lose, going by past reclaims there",
    "lost": "chance that all remaining attempts fail there",
    "weight": "free capacity, scaled by the factors; higher is asked for an offer more often",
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
    notes = [*_weight_note(plan), *_cache_note(plan.verdicts), *_assumed(plan.verdicts)]
    notes += [*_staging_estimates(plan.verdicts), *_staging_note(plan.verdicts)]
    if plan.move_pause:
        notes.append(plan.move_pause)
    if notes:
        print_text(["", *notes])
    if plan.remedy:
        print_text(["", f"remedy: {plan.remedy}"])
    if plan.verdicts and output is not Format.WIDE:
        print_text(["", "To see all checks and factors, use -o wide."])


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
    """Return the titles and rows of the verdict table, feasible regions first, by weight."""
    weights = {v.region: _weight(v) for v in plan.verdicts}
    total = sum(weights.values())
    ranked = sorted(
        plan.verdicts, key=lambda v: (not v.feasible, -weights[v.region], _failed(v), v.region)
    )
    is_unassigned = plan.state in (None, TaskState.PENDING)
    titles = ("", "REGION", "VERDICT", "START", "DONE", "QUOTE", "WEIGHT", "REASON")
    return titles, [
        (
            "*" if verdict.region == plan.chosen else "",
            verdict.region,
            _outcome(plan, verdict),
            _start(verdict) if is_unassigned else "-",
            _done(verdict),
            _quote(verdict),
            format_percent(weights[verdict.region] / total)
            if is_unassigned and weights[verdict.region]
            else "-",
            f"cannot take more: {_failed_checks_text(verdict)}"
            if _is_assigned(plan, verdict) and not verdict.feasible
            else _failed_checks_text(verdict)
            or "; ".join(filter(None, (verdict.saturated, verdict.forecast, verdict.grid_problem))),
        )
        for verdict in ranked
    ]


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
    if not verdict.feasible or verdict.cost is None:
        return "-"
    cost = format_money(verdict.cost.to_decimal(), verdict.cost.currency)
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
    if preempts := sum(v.preempts for v in plan.verdicts if v.region == plan.chosen):
        return f"It would run in {plan.chosen} after preempting {_runs(preempts)}. {summary}."
    if plan.chosen:
        return f"It would run in {plan.chosen} now{_advantage(plan)}. {summary}."
    return (
        f"It would wait: {summary}, but none has free capacity now."
        if feasible_count
        else "No region can run it."
    )


def _advantage(plan: Plan) -> str:
    """Describe the chosen region's advantage over the other feasible regions, if it has one."""
    feasible = {verdict.region: verdict for verdict in plan.verdicts if verdict.feasible}
    chosen = feasible.pop(plan.chosen, None)
    if chosen is None or not feasible:
        return ""
    advantages = []
    if all(_ends_ms(chosen) <= _ends_ms(other) * TIE_RATIO for other in feasible.values()):
        advantages.append("no region is expected to finish sooner")
    if all(_costs_no_more(chosen, other) for other in feasible.values()):
        advantages.append("no region is cheaper")
    others = [v.grid_g_per_kwh for v in feasible.values() if v.grid_g_per_kwh is not None]
    if chosen.grid_g_per_kwh is not None and all(chosen.grid_g_per_kwh <= f for f in others):
        advantages.append("no region has a greener grid")
    return f": {' and '.join(advantages)}" if advantages else ""


def _ends_ms(verdict: Verdict) -> int:
    if verdict.position and verdict.expected_wait_ms is None and not verdict.units_now:
        return UNKNOWN_WAIT_MS
    return (verdict.success_ms or 0) + (verdict.expected_wait_ms or 0)


def _costs_no_more(one: Verdict, other: Verdict) -> bool:
    if one.cost is None or other.cost is None or one.cost.currency != other.cost.currency:
        return False
    return one.cost.total_nanos <= other.cost.total_nanos


def _weight(verdict: Verdict) -> float:
    """Return the region's relative weight in random sampling."""
    return verdict.factor("weight") if verdict.feasible else 0.0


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


def _weight_note(plan: Plan) -> list[str]:
    """Explain the column WEIGHT if the router has a choice."""
    candidates = sum(_weight(verdict) > 0 for verdict in plan.verdicts)
    if candidates < 2 or plan.state not in (None, TaskState.PENDING):
        return []
    return ["weight: the chance that a region is the first to be asked; the best offer wins"]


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
        if verdict.feasible and verdict.cost is not None and allowance_ms is not None:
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


def _start(verdict: Verdict) -> str:
    if not verdict.feasible:
        return "-"
    if verdict.units_now > 0:
        return "now"
    wait_ms = verdict.expected_wait_ms
    start = "later" if wait_ms is None else f"in about {format_coarse_duration(wait_ms)}"
    if verdict.preempts:
        return f"{start} (preempts {_runs(verdict.preempts)})"
    return f"{start} (position {verdict.position})" if verdict.position else start


def _runs(count: int) -> str:
    return f"{count} run{'s' * (count != 1)}"


def _done(verdict: Verdict) -> str:
    """Format the expected time to success. `~` marks an assumed duration."""
    if not verdict.feasible or not verdict.success_ms:
        return "-"
    is_assumed = verdict.is_duration_assumed
    wait_ms = 0 if verdict.units_now > 0 else verdict.expected_wait_ms
    ahead = (
        f"{'~' if is_assumed else ''}{format_coarse_duration(verdict.success_ms + (wait_ms or 0))}"
    )
    return f"in {ahead}" if wait_ms is not None else f"{ahead} after start"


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
    if weight.name in _PROBABILITY_PREFIXES:
        return f"{_PROBABILITY_PREFIXES[weight.name]}{format_percent(weight.value)}"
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
        ["REGION", "UNITS", "START", "DONE", "SUCCESS", "LOST", "ASSIGNED"],
        [
            [
                part.region,
                str(part.units),
                f"in about {format_coarse_duration(part.wait_ms)}" if part.wait_ms else "now",
                f"in {format_coarse_duration(part.expected_ms)}",
                format_percent(part.success),
                format_percent(part.failure_probability),
                str(part.assigned_units),
            ]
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
