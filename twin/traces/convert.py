"""Turn a trace into the snapshot of one region. Its notes say what was skipped or assumed."""

import math
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Literal

from intertie.base.values import Value, changed
from intertie.errors import IntertieError, invalid
from intertie.formats.times import iso_time_ms
from intertie.model import spec as model
from intertie.model.pool import WHOLE
from intertie.model.units import (
    DAY_MS,
    GIB,
    parse_delay,
)
from intertie.rules.capability.matching import model_matches
from intertie.rules.residency.payload import without_payload
from intertie.rules.scheduling.order import OrderMode
from intertie.rules.scheduling.settings import SchedulerSettings
from intertie.rules.scheduling.snapshot import Arrival, NodeGroup, RegionSnapshot, TwinSnapshot
from serverlib.scheduling.figures import HeldResources, mean_usage, wait_figures
from twin.traces import coverage, gres, public, sacct
from twin.traces.nodes import (
    NODES_REMEDY,
    TraceNode,
    infer_nodes,
    node_groups,
    parse_nodes,
)
from twin.traces.projects import project_ids
from twin.traces.rows import STILL_RUNNING, TraceJob, TraceRow, read_trace
from twin.traces.table import TraceTable

TraceFormat = Literal["auto", "sacct", "philly", "openb"]
_Request = tuple[model.Resources, int, int]
"""Resources per node, the number of nodes, and the timeout in milliseconds."""
_ASSUMED_UNITS = {"shard": 8, "mps": 100}
_MAX_LOST_PART = 0.05
"""With more of its jobs left out, a trace supports no estimate."""


class ImportOptions(Value, frozen=True):
    """The flags of `intertie admin twin import`, which its help describes."""

    format: TraceFormat = "auto"
    nodes: str = ""
    since: str = ""
    until: str = ""
    as_guests: bool = False
    skip_invalid: bool = False
    region: str = "pool"
    order: OrderMode | None = None


def import_trace(path: Path, options: ImportOptions) -> TwinSnapshot:
    """Read a trace. An invalid value raises INVALID_FIELD, naming its line and column."""
    counts = Counter[str]()
    missing: list[str] = []
    jobs, last_ms, is_slurm = _read_jobs(path, options, counts, missing)
    first_ms = jobs[0].submit_ms
    start_ms = _parse_bound(options.since, "--since", first_ms) if options.since else first_ms
    end_ms = last_ms
    if options.until:
        end_ms = min(last_ms, _parse_bound(options.until, "--until", first_ms))
    inside = [j for j in jobs if j.submit_ms < end_ms and j.start_ms + j.work_ms >= start_ms]
    if not inside or end_ms <= start_ms:
        raise invalid("--since, --until", "no job of the trace lies in this period")
    counts["Jobs skipped (outside the period)"] = len(jobs) - len(inside)
    kinds = parse_nodes(options.nodes) if options.nodes else Counter[TraceNode]()
    inside = _with_shared_gpus(inside, list(kinds), missing)
    counts["Jobs without GPUs"] = sum(not job.gpus for job in inside)
    notes = []
    if not kinds:
        kinds = parse_nodes(described := infer_nodes(inside))
        notes.append(f"Nodes inferred from peak use (see --nodes): {described}.")
        missing.append(f"The cluster's size, and so its utilisation, is a guess. {NODES_REMEDY}")
    missing += coverage.node_gaps(inside, list(kinds))
    nodes = node_groups(kinds, inside)
    if not all(node.cpu and node.memory for node in kinds):
        notes.append("Cores and memory that are not given are assumed to be enough.")
    days = (min(job.start_ms + job.work_ms for job in inside) - start_ms) // DAY_MS
    if days > 0:
        notes.append(f"No job ends in the first {days}d. If some are missing, pass --since.")
    devices = sorted((group.capability.devices for group in nodes), key=len)
    sizes = {of_node[0].model: len(of_node) for of_node in devices if of_node}  # The largest wins.
    projects = project_ids(job.project for job in inside)
    specs: dict[_Request, int] = {}
    names = Counter[str]()
    arrivals = []
    for job in inside:
        ran_ms = max(0, start_ms - job.start_ms)
        names[job.name] += 1
        arrival = Arrival(
            name=job.name if names[job.name] == 1 else f"{job.name}#{names[job.name]}",
            project=projects[job.project],
            spec=specs.setdefault(_request(job, sizes, counts), len(specs)),
            submit_ms=job.submit_ms - start_ms,
            work_ms=job.work_ms - ran_ms,
            ran_ms=ran_ms,
            region=options.region if ran_ms or not options.as_guests else "",
            is_running=ran_ms > 0,
            is_native=not options.as_guests,
            display_name=job.display_name,
        )
        arrivals.append(arrival)
    too_large = {index for request, index in specs.items() if not _fits(request, nodes)}
    counts["Jobs too large for --nodes, which never run"] = sum(
        arrival.spec in too_large for arrival in arrivals
    )
    if sum(arrival.spec in too_large for arrival in arrivals) > _MAX_LOST_PART * len(arrivals):
        missing.append(f"Many jobs that really ran fit none of the nodes. {NODES_REMEDY}")
    # Slurm does not prefer short jobs.
    order = options.order or (OrderMode.ARRIVAL if is_slurm else OrderMode.SHORT_FIRST)
    snapshot = TwinSnapshot(
        source=path.name,
        start_ms=start_ms,
        duration_ms=end_ms - start_ms,
        regions=(_region(options.region, nodes, order),),
        specs=tuple(task_spec(*request, is_guest=options.as_guests) for request in specs),
        arrivals=tuple(arrivals),
        notes=(*notes, *(f"{text}: {count}." for text, count in counts.items() if count)),
        missing=(*missing, *coverage.period_gaps(inside, start_ms, end_ms)),
    )
    return _with_record(snapshot, inside, is_native=not options.as_guests)


def _region(name: str, nodes: tuple[NodeGroup, ...], order: OrderMode) -> RegionSnapshot:
    """As in the traced cluster, projects can share a device."""
    settings = SchedulerSettings()
    queue = changed(settings.queue, order=changed(settings.queue.order, mode=order))
    settings = changed(
        settings, queue=queue, placement=changed(settings.placement, share_across_projects=True)
    )
    return RegionSnapshot(name=name, jurisdiction="", nodes=nodes, scheduler=settings)


def _with_record(
    snapshot: TwinSnapshot, jobs: Sequence[TraceJob], *, is_native: bool
) -> TwinSnapshot:
    if not all(job.has_start for job in jobs):
        return snapshot
    start_ms = snapshot.start_ms
    # As in the simulation, a job that is running at the start has not waited.
    waits = [(is_native, j.start_ms - j.submit_ms if j.start_ms >= start_ms else 0) for j in jobs]
    held = (
        HeldResources(
            j.start_ms, j.start_ms + j.work_ms, j.gpus, j.cpu_milli / 1000, j.memory / GIB
        )
        for j in jobs
    )
    usage = mean_usage(held, start_ms, start_ms + snapshot.duration_ms)
    usage = {name: amount for name, amount in usage.items() if amount}  # Others are not logged.
    return changed(snapshot, recorded_waits=wait_figures(waits), recorded_usage=usage)


def _with_shared_gpus(
    jobs: Sequence[TraceJob], nodes: Sequence[TraceNode], missing: list[str]
) -> list[TraceJob]:
    """Convert shards and MPS units to GPUs. Only the nodes say how many of them a GPU has."""
    converted = list(jobs)
    for name in gres.SHARED:
        units = {at: n for at, job in enumerate(jobs) if (n := dict(job.shared).get(name))}
        per_gpu = {
            node.model: n / node.gpus
            for node in nodes
            if node.gpus and (n := dict(node.shared).get(name))
        }
        assumed = max(
            [_ASSUMED_UNITS[name], *(n / max(1, jobs[at].nodes) for at, n in units.items())]
        )
        is_percentage = name == "mps" and assumed == _ASSUMED_UNITS[name]
        if units and not per_gpu and not is_percentage:
            missing.append(
                f"A GPU is assumed to have {assumed:g} of gres/{name}. Give the number on each "
                f"node, as in --nodes 4xA100:8:{name}={8 * assumed:g}."
            )
        for at, count in units.items():
            job = converted[at]
            matching = [n for kind, n in per_gpu.items() if model_matches(job.models, kind)]
            size = max(matching or per_gpu.values(), default=assumed)
            converted[at] = changed(job, gpus=job.gpus + count / size)
    return converted


def task_spec(each: model.Resources, nodes: int, timeout: int, *, is_guest: bool) -> model.TaskSpec:
    """Return the spec of a job with `each` per node and a timeout in ms. Guests can resume."""
    gang = model.Gang(nodes=nodes, shared=()) if nodes > 1 else None
    each = each.filled()  # A replayed job must not grow to the default sizes.
    spec = model.TaskSpec(run=model.RunSpec(timeout=timeout), resources=each, gang=gang)
    if is_guest:
        tolerance = model.Tolerance(interruptible=True)
        spec = changed(spec, tolerance=tolerance, checkpoint=model.CheckpointSpec())
    return without_payload(spec)


def _reader(
    text: str, source: str, kind: str
) -> tuple[Iterator[TraceRow], Callable[[TraceRow], TraceJob | str], str]:
    """Return the rows, their parser, and the column by which they must be sorted, if any."""
    if kind in ("auto", "philly") and text.lstrip().startswith("["):
        return public.job_log_rows(text, source), public.job_log_job, ""
    table = TraceTable(text, source, (*public.COLUMNS, *sacct.COLUMNS))
    header = table.header if kind == "auto" else ()
    if kind == "philly" or "submit_s" in header:
        return table.rows(), public.philly_job, "submit_s"
    if kind == "openb" or "cpu_milli" in header:
        return table.rows(), public.openb_job, "creation_time"
    return sacct.sacct_rows(table), sacct.sacct_job, ""


def _read_jobs(
    path: Path, flags: ImportOptions, counts: Counter[str], missing: list[str]
) -> tuple[list[TraceJob], int, bool]:
    """Return the jobs in the order of submission, the trace's end, and whether it is Slurm's."""
    text = read_trace(path)
    rows, parse, sorted_by = _reader(text, str(path), flags.format)
    jobs: list[TraceJob] = []
    first_error = ""
    for row in rows:
        try:
            row.check_whole()
            job = parse(row)
            if isinstance(job, str):
                counts[f"Rows skipped ({job})"] += 1
                continue
            if jobs and job.submit_ms < jobs[-1].submit_ms:
                if sorted_by and not flags.skip_invalid:
                    raise row.error(sorted_by, "is earlier than in the row before")
                counts["Rows out of order, sorted by submit time"] += 1
            jobs.append(job)
        except IntertieError as exc:
            if not flags.skip_invalid:
                exc.remedy = "Correct it, or pass --skip-invalid."
                raise
            first_error = first_error or exc.message
            counts[f"Rows skipped (invalid, first at {first_error})"] += 1
    if not jobs:
        raise invalid(str(path), ". ".join(["has no job that ran", *counts]))
    if counts[f"Rows skipped (invalid, first at {first_error})"] > _MAX_LOST_PART * len(jobs):
        missing.append("Many rows are invalid, and their load would count as idle. Correct them.")
    if parse is sacct.sacct_job:
        jobs = _checked_export(text, jobs, counts, missing)
    last_ms = max(job.start_ms + max(1, job.work_ms) for job in jobs)
    counts["Running jobs that end with the trace"] = sum(j.work_ms == STILL_RUNNING for j in jobs)
    jobs = [
        changed(job, work_ms=last_ms - job.start_ms) if job.work_ms == STILL_RUNNING else job
        for job in jobs
    ]
    return sorted(jobs, key=lambda job: job.submit_ms), last_ms, parse is sacct.sacct_job


def _checked_export(
    text: str, jobs: Sequence[TraceJob], counts: Counter[str], missing: list[str]
) -> list[TraceJob]:
    """Return each run in the output of sacct once, and note if the output is cut off."""
    if text[-1] != "\n":
        missing.append("The trace seems truncated. Export it again, or end it with a line break.")
    counts["Rows that may be truncated, as no line break follows"] += text[-1] != "\n"
    # Exports of adjacent periods both list the jobs that span their boundary.
    runs = {(job.name, job.start_ms): job for job in sorted(jobs, key=lambda job: job.work_ms)}
    counts["Rows skipped (the same run of a job again)"] = len(jobs) - len(runs)
    return [job for job in jobs if runs[job.name, job.start_ms] is job]


def _parse_bound(text: str, flag: str, first_ms: int) -> int:
    """Parse a date, or a duration after `first_ms`, as UTC milliseconds."""
    ms = iso_time_ms(text) if "-" in text else first_ms + parse_delay(text, flag)
    if ms is None:
        raise invalid(flag, f"{text!r} is not like 2026-03-02T08:00 or 7d")
    return ms


def _fits(request: _Request, groups: Sequence[NodeGroup]) -> bool:
    """Return whether enough nodes have the cores, the memory and the GPUs of a request."""
    each, needed, _ = request
    gpus = max(each.accelerators.count, each.accelerators.fraction > 0)
    for group in groups:
        node = group.capability
        usable = sum(model_matches(each.accelerators.model, gpu.model) for gpu in node.devices)
        if node.cpu >= each.cpu and node.memory >= each.memory and usable >= gpus:
            needed -= group.count
    return needed <= 0


def _request(job: TraceJob, sizes: Mapping[str, int], counts: Counter[str]) -> _Request:
    """Divide a job among nodes. `sizes` has the most GPUs on one node, by model."""
    matching = [size for name, size in sizes.items() if model_matches(job.models, name)]
    has_no_match = job.gpus > 0 and not matching
    counts["Jobs that may use any GPU, as no node has their model"] += has_no_match
    nodes = max(1, job.nodes, math.ceil(job.gpus / max(matching or sizes.values(), default=8)))
    per_node = round(job.gpus / nodes, 6)
    # A task takes whole devices or a part of one. Rounding down lets seven sevenths fit.
    fraction = max(1, int(round(per_node * WHOLE, 3))) if 0 < per_node < 1 else 0
    count = 0 if fraction else math.ceil(per_node)
    counts["Jobs with a fraction of a GPU"] += fraction > 0
    is_resized = count * nodes > job.gpus or 0 < job.nodes < nodes
    counts["Jobs given more nodes or GPUs, to fit equally on each node"] += is_resized
    gpus = model.Accelerators(count=count, fraction=fraction, model=job.models if matching else ())
    if fraction:
        gpus = changed(gpus, isolation=model.Isolation.SOFT)
    cpu, memory = job.cpu_milli // nodes or 1000, max(1 << 20, job.memory // nodes)
    # Slurm ends a job shortly after its limit. That must not count as a timeout here.
    timeout_ms = job.limit_ms and max(job.limit_ms, (job.work_ms // 60_000 + 1) * 60_000)
    return model.Resources(cpu=cpu, memory=memory, accelerators=gpus), nodes, timeout_ms
