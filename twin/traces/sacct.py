"""Read the output of Slurm's `sacct`, parsable or in fixed-width columns (see sacct(1))."""

import re
from collections.abc import Iterator, Mapping, Sequence

from intertie.base.values import changed
from intertie.errors import invalid
from twin.traces import gres
from twin.traces.rows import NEVER_STARTED, STILL_RUNNING, TraceJob, TraceRow
from twin.traces.table import TraceTable

_REMEDY = (
    "Run: TZ=UTC sacct --allusers --allocations --parsable2 --starttime now-30days "
    "--format JobID,JobName,Account,Submit,Eligible,Start,End,Elapsed,Timelimit,AllocTRES "
    "> jobs.sacct"
)
_CUT_OFF = "was cut off; run sacct with --parsable2"
_MEMORY = re.compile(r"(?P<amount>\d+\.?\d*)(?P<unit>[KMGTP]?)(?P<per>[nc?]?)")
"""A size such as `4G`. Old versions add `n` for per node, or `c` for per core."""
_CPUS = ("AllocCPUS", "NCPUS", "ReqCPUS")
_RESOURCES = ("AllocTRES", "ReqTRES", "AllocGRES", "ReqGRES", *_CPUS)
_REQUIRED = (("JobID", "JobIDRaw"), ("Submit",), ("Start",), ("End", "Elapsed"), _RESOURCES)
COLUMNS = tuple(name for names in _REQUIRED for name in names)
_FREE_TEXT = re.compile(r"jobname|constraints|.*comment|submitline|workdir|nodelist|extra")
"""The columns that can contain the delimiter, which sacct does not escape."""
_TIME = r"\d{4}-.*|\d{9,}|Unknown|None|"
_SHAPES = dict.fromkeys(("submit", "eligible", "start", "end"), _TIME) | {
    "jobid": r"\d.*",
    "elapsed": r".*\d:\d\d",
    "alloctres": r".+=.+|",
}
"""What the cells look like if a row is split correctly."""
_DAYS = re.compile(r"[0-9]{1,6}([.,][0-9]+)?")
_TRES_ENTRY = re.compile(r"([a-z][\w/:.+-]*=)[\d.]+[KMGTP]?")


def sacct_rows(table: TraceTable) -> Iterator[TraceRow]:
    """Return the rows. Raise INVALID_FIELD, with the command to run, if columns are missing."""
    missing = [names[0] for names in _REQUIRED if not any(n.lower() in table.header for n in names)]
    if missing:
        raise invalid(table.place, f"the header lacks {', '.join(missing)}", remedy=_REMEDY)
    return table.rows(_name_cells)


def _name_cells(header: Sequence[str], cells: Sequence[str], delimiter: str) -> dict[str, str]:
    """`--delimiter=,` also splits TRES lists. A repeated name begins the next list."""
    joined = [""]
    for cell in cells:
        entry = _TRES_ENTRY.fullmatch(cell) if delimiter == "," else None
        if entry and _TRES_ENTRY.match(joined[-1]) and f",{entry[1]}" not in f",{joined[-1]}":
            joined[-1] += f",{cell}"
        else:
            joined.append(cell)
    return _by_column(header, joined[1:])


def _by_column(header: Sequence[str], cells: Sequence[str]) -> dict[str, str]:
    """Name the cells. Return nothing if some are missing, or if no text explains extra ones."""
    extra = len(cells) - len(header)
    if extra <= 0:
        return {} if extra else dict(zip(header, cells, strict=True))
    texts = (at for at, name in enumerate(header) if _FREE_TEXT.fullmatch(name))
    splits = [dict(zip(header, [*cells[:at], *cells[at + extra :]], strict=True)) for at in texts]
    best = min(splits, key=_count_misplaced, default={})
    return best if _count_misplaced(best) < 2 else {}  # The parser names a single bad value.


def _count_misplaced(named: Mapping[str, str]) -> int:
    return sum(not re.fullmatch(_SHAPES[name], named[name]) for name in named if name in _SHAPES)


def sacct_job(row: TraceRow) -> TraceJob | str:
    """Return the job of a row, or the reason to skip it."""
    name = row.text("JobID", "JobIDRaw")
    if "." in name:
        return "a job step"
    if not name or (name.endswith("+") and "[" not in name):
        raise row.error("JobID", _CUT_OFF)
    if not row.text("Start") and not row.text("State").startswith(("COMPLETED", "RUNNING")):
        return NEVER_STARTED
    _refuse_spreadsheet_numbers(row)
    submit_ms = row.time("Submit")
    start_ms = row.time("Start", submit_ms)
    work_ms = row.time("End", start_ms) - start_ms if row.text("End") else STILL_RUNNING
    if row.text("Elapsed"):  # without the time for which it was suspended
        work_ms = _duration(row, "Elapsed")
    if work_ms == 0:
        return "ran for less than a second"
    if row.text("Eligible") and submit_ms < row.time("Eligible") <= start_ms:
        submit_ms = row.time("Eligible")  # it was held, or waited for another job
    job = TraceJob(name, row.text("Account", "User"), submit_ms, start_ms, work_ms)
    has_limit = row.text("Timelimit")[:1].isdigit()  # and not UNLIMITED or Partition_Limit
    limit_ms = _duration(row, "Timelimit") if has_limit else 0
    return _with_resources(changed(job, limit_ms=limit_ms, display_name=row.text("JobName")), row)


def _refuse_spreadsheet_numbers(row: TraceRow) -> None:
    """A spreadsheet stores a time as days. Unix times, which sacct can print, have more digits."""
    for column in ("Submit", "Eligible", "Start", "End", "Elapsed", "Timelimit"):
        if _DAYS.fullmatch(row.text(column)):
            problem = "is a spreadsheet's number of days; import the original output of sacct"
            raise row.error(column, problem)


def _with_resources(job: TraceJob, row: TraceRow) -> TraceJob:
    column = next((name for name in _RESOURCES if row.text(name)), "AllocTRES")
    if not row.text(column) or row.text(column).endswith("+"):
        raise row.error(column, _CUT_OFF)
    tres = dict(item.split("=", 1) for item in row.text(column).split(",") if "=" in item)

    def count(name: str, *columns: str) -> int:
        """Return an entry of the TRES list, or else the first of `columns` with a value, or 0."""
        if name in tres:
            return row.number(column, part=tres[name])
        return next((row.number(other) for other in columns if row.text(other)), 0)

    nodes, cpus = count("node", "AllocNodes", "NNodes"), count("cpu", *_CPUS)
    size = _MEMORY.fullmatch(tres.get("mem", row.text("ReqMem") or "0"))
    if size is None:
        raise row.error(column if "mem" in tres else "ReqMem", "has no valid memory size")
    memory = round(float(size["amount"]) * 1024 ** "BKMGTP".index(size["unit"] or "M"))
    memory *= {"n": nodes, "c": cpus}.get(size["per"]) or 1
    devices = _devices(row, column, nodes)
    shared = tuple(gres.count_shared(devices).items())
    job = changed(job, gpus=gres.count_gpus(devices), models=gres.models_of(devices), shared=shared)
    return changed(job, nodes=nodes, cpu_milli=1000 * cpus, memory=memory)


def _devices(row: TraceRow, column: str, nodes: int) -> Mapping[tuple[str, str], float]:
    """Return the GPUs and their parts, by resource and type. `gpumem` and `gpuutil` are usage."""
    # Old versions have GRES columns instead. ReqGRES is per node.
    scale = 1 if row.text("AllocGRES") else max(1, nodes)
    old = {key: n * scale for key, n in gres.parse_gres(row.text("AllocGRES", "ReqGRES")).items()}
    counts = _tres_devices(row, column)
    if list(counts) == [("gpu", "")]:  # Only the request may say that these are MIG instances.
        requested = {**old, **_tres_devices(row, "ReqTRES")}
        counts |= {key: n for key, n in requested.items() if gres.split_type(key[1])[1] < 1}
    return counts or old


def _tres_devices(row: TraceRow, column: str) -> dict[tuple[str, str], float]:
    entries = re.findall(r"gres/(gpu|shard|mps)(?::([^=,]+))?=([^,K]*)(K?)", row.text(column))
    return {
        (name, kind): row.number(column, 1000, count) / 1000 * (1024 if kilo else 1)
        for name, kind, count, kilo in entries
    }


def _duration(row: TraceRow, column: str) -> int:
    if not (match := re.fullmatch(r"(?:(\d+)-)?(?:(\d+):)?(\d+):(\d+)", row.text(column))):
        raise row.error(column, "is not a duration such as 1-02:03:04")
    days, hours, minutes, seconds = (int(part or 0) for part in match.groups())
    return 1000 * (((days * 24 + hours) * 60 + minutes) * 60 + seconds)
