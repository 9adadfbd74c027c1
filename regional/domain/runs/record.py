"""Build the record of a run from the reports of its nodes. Nothing in it is billed."""

from collections.abc import Sequence

from intertie.base.values import changed
from intertie.model.run_record import RecordedRun, UsagePoint, usage_series
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import UsageSample


def record_with_sample(run: RegionRank, sample: UsageSample) -> RecordedRun:
    """Return the record of a rank with its next sample."""
    record = run.record
    if not sample.boot_ms and not sample.memory_peak:
        return record
    # `memory_peak` counts from the start of the process. It belongs to this interval if it is new.
    is_new_peak = all(sample.memory_peak > point.memory for point in record.usage)
    is_peak = is_new_peak or sample.interval == 1
    utilization = sample.device_utilization
    point = UsagePoint(
        start_ms=sample.start_ms,
        end_ms=sample.end_ms,
        run_ms=sample.boot_ms,
        cpu_ms=sample.cpu_used_ms,
        memory=sample.memory_peak if is_peak else min(sample.memory, sample.memory_peak),
        device_ms=0 if utilization is None else sample.boot_ms,
        busy_ms=round(sample.boot_ms * (utilization or 0)),
        device_memory=sample.device_memory,
    )
    usage = usage_series([*record.usage, point])
    return changed(record, usage=usage, device_model=run.placement.model)


def record_of(ranks: Sequence[RegionRank]) -> RecordedRun:
    """Combine the records of all ranks of a run."""
    usage = usage_series(point for rank in ranks for point in rank.record.usage)
    return changed(ranks[0].record, usage=usage)
