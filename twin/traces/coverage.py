"""Find signs that a trace does not show the whole load of its cluster."""

from collections.abc import Iterator, Sequence
from itertools import pairwise

from intertie.formats.rehearsal import format_amount
from intertie.model.units import DAY_MS
from twin.traces.nodes import NODES_REMEDY, TraceNode
from twin.traces.rows import TraceJob

_MAX_EMPTY_PART = 0.25
_MAX_UNLIMITED_PART = 0.1


def period_gaps(jobs: Sequence[TraceJob], start_ms: int, end_ms: int) -> Iterator[str]:
    """Yield what is missing in the times of a trace, and how to supply it."""
    if not all(job.has_start for job in jobs):
        yield (
            "The trace has no start times, so the simulation cannot be checked against it. "
            "Import one that has them, such as sacct's output."
        )
    events = (ms for job in jobs for ms in (job.submit_ms, job.start_ms) if start_ms < ms < end_ms)
    spans = list(pairwise(sorted([start_ms, *events, end_ms])))
    # `sacct --starttime` returns older jobs only if they were still active at that time.
    spans.append((start_ms, min(end_ms, *(job.start_ms + job.work_ms for job in jobs))))
    since_ms, until_ms = max(spans, key=lambda span: span[1] - span[0])
    if until_ms - since_ms > max(DAY_MS, _MAX_EMPTY_PART * (end_ms - start_ms)):
        since, until = (format_amount((ms - start_ms) / 1000, "s") for ms in (since_ms, until_ms))
        yield (
            f"The trace seems incomplete from {since} to {until} of its period, which would count "
            "as idle. Export it again, or import only the complete part with --since and --until."
        )


def node_gaps(jobs: Sequence[TraceJob], nodes: Sequence[TraceNode]) -> Iterator[str]:
    """Yield what the jobs and the nodes do not say about each other, and how to supply it."""
    if any(node.gpus for node in nodes) and not any(job.gpus for job in jobs):
        yield (
            "The nodes have GPUs, but no job records one. Add gres/gpu to Slurm's "
            "AccountingStorageTRES, or leave the GPUs out of --nodes."
        )
    core_ms = sum(job.cpu_milli * job.work_ms for job in jobs)
    without_gpu_ms = sum(job.cpu_milli * job.work_ms for job in jobs if not job.gpus)
    if without_gpu_ms > _MAX_UNLIMITED_PART * core_ms and not any(node.cpu for node in nodes):
        yield f"Many jobs use only cores, and the number of cores is unknown. {NODES_REMEDY}"
