"""The sections and the table of a rehearsal report, for the command line and for HTML."""

import msgspec

from intertie.rules.scheduling.rehearsal import RehearsalMetric, RehearsalReport

_JSON_ONLY = ("wait_mean", "utilisation")


def report_json(report: RehearsalReport) -> dict[str, object]:
    """Return the report as `-o json` prints it."""
    return {"harmful": bool(report.harms), **msgspec.json.decode(msgspec.json.encode(report))}


def sections(report: RehearsalReport) -> dict[str, tuple[str, ...]]:
    """Return the changes, notes, stranded tasks and warnings, each under its heading."""
    size = f"{report.tasks} tasks in {format_amount(report.duration_ms / 1000, 's')}"
    scope = f"Rehearsed on {report.source} ({size}, {report.seeds} seeds):"
    stranded = []
    for group in report.stranded:
        example = f" of {group.project}, such as {group.names[0]}" if group.names else ""
        stranded.append(f"{group.count}{example}: {group.reason}")
    return {
        scope: report.changes,
        "Notes:": report.notes,
        "Stranded tasks:": tuple(stranded),
        "Warnings:": report.warnings,
        "Missing input:": report.missing,
    }


def table(report: RehearsalReport) -> list[tuple[str, ...]]:
    """Return the titles, then a row for each metric."""
    rows = (_row(metric) for metric in report.metrics if metric.name not in _JSON_ONLY)
    return [
        ("METRIC", "RECORDED", "BASELINE", "CHANGED", "DIFFERENCE (95% CI, * excludes 0)"),
        *rows,
    ]


def format_amount(value: float, unit: str) -> str:
    """Format a value whose unit is `s`, `%`, a currency code or empty."""
    if unit == "s":
        units = (("d", 86_400), ("h", 3600), ("m", 60))
        unit, seconds = next(((name, s) for name, s in units if value >= 1.5 * s), ("s", 1))
        value /= seconds
    return f"{value:,.2f} {unit}" if unit.isupper() else f"{value:,.1f}".removesuffix(".0") + unit


def _row(m: RehearsalMetric) -> tuple[str, ...]:
    amounts = (m.before, m.after, abs(m.after - m.before), m.margin)
    before, after, delta, margin = (format_amount(amount, m.unit) for amount in amounts)
    # Seeds that all agree give no estimate of the uncertainty.
    interval = (
        f"± {margin}{' *' if m.is_significant else ''}" if m.margin > 1e-9 else "in every seed"
    )
    sign = "-" if m.after < m.before else "+"
    difference = f"{sign}{delta} {interval}" if m.after != m.before or m.margin else "none"
    recorded = "-" if m.recorded is None else format_amount(m.recorded, m.unit)
    title = f"{m.name.replace('_', ' ')} {m.region[:20]}".strip()
    return title, recorded, before, after, difference
