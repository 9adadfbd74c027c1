"""Estimate what a pool would earn by joining, or say what is missing for an estimate."""

import json
from collections.abc import Iterator, Sequence

from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.formats.rehearsal import format_amount
from intertie.model.units import DAY_MS
from intertie.rules.scheduling.rehearsal import Change, RehearsalReport
from intertie.rules.scheduling.snapshot import TwinSnapshot
from twin.rehearsal.record import is_far_from_record
from twin.rehearsal.sampling import guest_capacity, guest_samples

_ESTIMATE_MS = 30 * DAY_MS
_MIN_TASKS, _MIN_SAMPLES = 30, 10
_UNITS = {"device": "GPU", "cpu": "core"}
_METERS = {"device": {"accelerator.held_device_ms", "cu.held_ms"}, "cpu": {"cpu.held_core_ms"}}


def guest_kinds(
    snapshot: TwinSnapshot, like: TwinSnapshot, change: Change
) -> tuple[list[str], list[str]]:
    """Return the resources for which guests can be simulated, and what each other one lacks."""
    tariffs = (PriceList.from_fields(json.loads(text)) for text in change.tariffs.values())
    priced = {meter for tariff in tariffs for meter in tariff.meters}
    kinds, missing = [], []
    for kind in guest_capacity(snapshot):
        unit = _UNITS[kind]
        samples = len(guest_samples(like, kind))
        if not priced & _METERS[kind]:
            missing.append(
                f"Idle {unit}s are left out, because they have no price. Add --price "
                f"AMOUNT/{unit.lower()}, or a {kind} rate to the tariff."
            )
        elif samples < _MIN_SAMPLES:
            missing.append(
                f"Idle {unit}s are left out: {like.source} has {samples} single-node jobs of that "
                f"kind to model guests on. Pass --guests with a snapshot that has {_MIN_SAMPLES}."
            )
        else:
            kinds.append(kind)
    return kinds, missing


def input_gaps(snapshot: TwinSnapshot) -> Iterator[str]:
    """Yield the reasons why a snapshot supports no estimate, each with its remedy."""
    yield from snapshot.missing
    tasks = sum(task.submit_ms >= 0 for task in snapshot.arrivals)
    if tasks < _MIN_TASKS or snapshot.duration_ms < DAY_MS:
        period = format_amount(snapshot.duration_ms / 1000, "s")
        yield (
            f"{tasks} jobs in {period} are too few to estimate a month. Use a period of at least "
            f"a day with {_MIN_TASKS} jobs, and preferably several weeks."
        )


def as_estimate(
    report: RehearsalReport, snapshot: TwinSnapshot, kinds: Sequence[str], left_out: Sequence[str]
) -> RehearsalReport:
    """Replace the verdict: a pool that lends is meant to interrupt guests for its owner.

    `kinds` and `left_out` are the results of `guest_kinds`.
    """
    gaps = list(input_gaps(snapshot))
    far = [m for m in report.metrics if is_far_from_record(m, report.duration_ms)]
    if any(m.unit == "%" for m in far):
        gaps.append("The baseline does not reproduce the recorded utilisation. See the warning.")
    report = changed(report, harms=(), missing=(*gaps, *left_out))
    if gaps or not kinds:
        metrics = tuple(m for m in report.metrics if m.name not in ("earnings", "cost"))
        summary = "No estimate: the input does not support one. See what is missing."
        return changed(report, metrics=metrics, summary=summary)
    scale = _ESTIMATE_MS / report.duration_ms
    parts = [f"Estimate for the {_UNITS[kinds[0]]}s only:" if left_out else "Estimate:"]
    earnings = [m for m in report.metrics if m.name == "earnings"]
    if not earnings:
        parts.append("No guest runs, so the pool earns nothing.")
    for m in earnings:
        gain, margin = scale * (m.after - m.before), scale * m.margin
        parts.append(f"{m.region} earns {gain:,.0f} ± {margin:,.0f} {m.unit} per 30 days.")
    if far:
        parts.append(
            "That assumes that guests can use all idle capacity. The owner's wait is not "
            "estimated, because the baseline is far from the record."
        )
    elif wait := report.metric("owner_wait_mean"):
        before, after = format_amount(wait.before, "s"), format_amount(wait.after, "s")
        parts.append(f"The owner's mean wait goes from {before} to {after}.")
        if before != after and not wait.is_significant:
            parts.append("That difference may be chance.")
    return changed(report, summary=" ".join(parts))
