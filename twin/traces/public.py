"""Read two public traces: Microsoft's Philly (ATC 2019) and Alibaba's openb (ATC 2023)."""

import json
from collections.abc import Iterator

from intertie.base.values import changed
from intertie.errors import invalid
from twin.traces.rows import NEVER_STARTED, STILL_RUNNING, TraceJob, TraceRow

COLUMNS = ("submit_s", "duration_s", "num_gpus", "cpu_milli", "creation_time", "num_gpu")


def philly_job(row: TraceRow) -> TraceJob:
    """Return the job of a CSV row. There are no start times, so it starts when it is submitted."""
    name = f"job-{row.where.rpartition(' ')[2]}"  # the line number
    at_ms = row.time("submit_s")
    work_ms = row.number("duration_s", 1000)
    gpus = row.number("num_gpus", 1000) / 1000
    return TraceJob(name, row.text("vc"), at_ms, at_ms, work_ms, gpus, has_start=False)


def job_log_rows(text: str, source: str) -> Iterator[TraceRow]:
    """Yield the entries of Philly's `cluster_job_log`, with columns such as `start_time.0`."""
    try:
        for number, job in enumerate(json.loads(text), 1):
            cells = job | {"attempts": len(job["attempts"])}
            for index, attempt in enumerate(job["attempts"]):
                cells |= {f"{key}.{index}": attempt.get(key) for key in ("start_time", "end_time")}
                if hosts := [len(host["gpus"]) for host in attempt["detail"]]:
                    cells |= {"gpus": sum(hosts), "nodes": len(hosts)}
            yield TraceRow(
                f"{source}, entry {number}", {k: str(value) for k, value in cells.items()}
            )
    except (ValueError, KeyError, TypeError, AttributeError) as exc:
        raise invalid(source, f"is not a Philly job log: {exc!r}") from exc


def job_log_job(row: TraceRow) -> TraceJob | str:
    """Return a job whose run time is the sum of its attempts, or the reason to skip it."""
    attempts = range(row.number("attempts"))
    starts, ends = [f"start_time.{i}" for i in attempts], [f"end_time.{i}" for i in attempts]
    if not row.text("gpus") or not all(map(row.text, starts + ends[:-1])):
        return "never started, or an attempt's time was not logged"
    submit_ms = row.time("submitted_time")
    starts_ms = [row.time(column, submit_ms) for column in starts]
    runs_ms = (row.time(end, start) - start for start, end in zip(starts_ms, ends, strict=True))
    work_ms = sum(runs_ms) if row.text(ends[-1]) else STILL_RUNNING
    job = TraceJob(row.text("jobid"), row.text("vc"), submit_ms, starts_ms[0], work_ms)
    return changed(job, gpus=row.number("gpus"), nodes=row.number("nodes"))


def openb_job(row: TraceRow) -> TraceJob | str:
    """Return the job of a pod, or the reason to skip it."""
    submit_ms = row.time("creation_time")
    gpus = row.number("num_gpu", 1000) / 1000
    cpu, memory = row.number("cpu_milli"), row.number("memory_mib", 1 << 20)
    if gpus == 1:
        gpus = row.number("gpu_milli") / 1000
        if not 0 < gpus <= 1:
            raise row.error("gpu_milli", "is not between 1 and 1000")
    if not row.text("scheduled_time") and row.text("pod_phase") not in ("Running", "Succeeded"):
        return NEVER_STARTED
    start_ms = row.time("scheduled_time", submit_ms)
    work_ms = row.time("deletion_time", start_ms) - start_ms
    job = TraceJob(row.text("name", "pod"), row.text("qos"), submit_ms, start_ms, work_ms, gpus)
    models = tuple(dict.fromkeys(filter(None, row.text("gpu_spec").split("|"))))
    return changed(job, nodes=1, cpu_milli=cpu, memory=memory, models=models)
