"""Print the machines of a pool, who holds their devices, and who waits."""

from collections.abc import Iterator, Sequence
from itertools import groupby

from intertie.cli.printing import print_lines, print_table
from intertie.formats.text import format_age, format_coarse_duration, format_decimal
from intertie.model.days import day_of
from intertie.model.pool_overview import (
    Availability,
    DeviceHistory,
    OverviewDevice,
    OverviewNode,
    OverviewRun,
    PoolOverview,
)
from intertie.model.units import HOUR_MS

_BAR_WIDTH = 30


def print_overview(pool: PoolOverview, *, wide: bool) -> None:
    """Print a summary line, and the tables that have rows."""
    summary = [f"{pool.node_count - pool.problem_count} of {pool.node_count} nodes healthy"]
    if pool.device_count:
        summary.append(f"{pool.free_count} of {pool.device_count} devices free")
        summary.append(f"{pool.idle_count} held but idle")
    print_lines([f"{pool.region}: {', '.join(summary)}, {pool.waiting_count} waiting", ""])
    _print_part(
        ["NODE", "DEVICES", "STATE", "USER", "TASK", "FOR", "MODEL"],
        [row for node in pool.nodes for row in _node_rows(node)],
        pool.node_count - len(pool.nodes),
        wide=wide,
    )
    if reserved := dict.fromkeys(node.reservation for node in pool.nodes if node.reservation):
        print_lines([*reserved, ""])
    _print_part(
        ["WAITING", "TASK", "FOR", "DEVICES", "WHY"],
        [[*_run_cells(run), str(run.devices), run.wait_detail] for run in pool.waiting],
        pool.waiting_count - len(pool.waiting),
        wide=wide,
    )
    _print_part(
        ["DAY (UTC)", "# BUSY  - IDLE  . FREE", "DEVICE HOURS"],
        list(_day_rows(pool.week)),
        wide=wide,
    )


def _print_part(
    titles: Sequence[str], rows: Sequence[Sequence[str]], omitted: int = 0, *, wide: bool
) -> None:
    if rows:
        used = [at for at in range(len(titles)) if any(row[at] for row in rows)]
        cells = [[row[at] for at in used] for row in rows]
        print_table([titles[at] for at in used], cells, wide=wide)
        print_lines([f"and {omitted} more", ""] if omitted else [""])


def _node_rows(node: OverviewNode) -> Iterator[list[str]]:
    """Yield one row for each group of devices that look the same."""
    if not node.devices or node.availability is Availability.MISSING_DEVICES:
        runs = f"{node.runs} placed" if node.runs else ""
        yield [node.id, "", _availability(node, node.availability), "", runs, "", ""]
    groups: dict[tuple[str, ...], list[int]] = {}
    for device in node.devices:
        for run in device.holders or (None,):
            holder = _run_cells(run) if run else ("", "", "")
            cells = (_device_state(node, device, run), *holder, device.model)
            groups.setdefault(cells, []).append(device.index)
    for shared, indexes in groups.items():
        yield [node.id, ",".join(map(str, indexes)), *shared]


def _device_state(node: OverviewNode, device: OverviewDevice, run: OverviewRun | None) -> str:
    if device.availability is not Availability.READY:
        return _availability(node, device.availability)
    if run is None:
        return "reserved" if device.is_reserved else "free"
    return f"idle for {format_coarse_duration(run.idle_ms)}" if run.idle_ms else "held"


def _availability(node: OverviewNode, state: Availability) -> str:
    if state is Availability.UNREACHABLE and node.seen_ms:
        return f"unreachable for {format_age(node.seen_ms)}"
    return state.lower().replace("_", " ")


def _run_cells(run: OverviewRun) -> tuple[str, str, str]:
    return run.user or f"({run.project})", run.name or run.task_id, format_age(run.since_ms)


def _day_rows(week: DeviceHistory) -> Iterator[list[str]]:
    for day, group in groupby(week.hours, key=lambda hour: day_of(hour.started_ms)):
        hours = list(group)
        capacity_ms = sum(hour.capacity_ms for hour in hours)
        held_ms = sum(hour.time.held_ms for hour in hours)
        idle_ms = sum(hour.time.idle_ms for hour in hours)
        if capacity_ms > 0:
            bar = "#" * _bar_length(held_ms - idle_ms, capacity_ms)
            bar = bar.ljust(_bar_length(held_ms, capacity_ms), "-").ljust(_BAR_WIDTH, ".")
            yield [day, bar, format_decimal(held_ms / HOUR_MS, 1)]


def _bar_length(part: int, whole: int) -> int:
    return min(_BAR_WIDTH, round(_BAR_WIDTH * part / whole))
