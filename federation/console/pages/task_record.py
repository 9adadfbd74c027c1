"""The usage of a task over all its runs, and its packages."""

from collections.abc import Callable, Sequence
from itertools import pairwise
from statistics import fmean

from starlette.responses import Response

from federation.console.pages.task_files import client_and_name
from intertie.formats.task_record import current_spec
from intertie.model.run_record import UsagePoint, combined
from intertie.sdk.calls.records import RecordedTask
from serverlib.console.visit import Visit


async def show_record(visit: Visit) -> Response:
    """Plot the series that regions keep. That of a task with a payload stays there."""
    client, name = client_and_name(visit)
    task = await client.get_task(name)
    record = await client.task_record(task) if task.payload is None else RecordedTask()
    resources = current_spec(task).resources.filled()
    lines = {
        "cpu": _steps(record.usage, lambda point: point.cores),
        "memory": _steps(record.usage, lambda point: point.memory or None),
        "devices": _steps(record.usage, _device_percent),
        "device_memory": _steps(record.usage, lambda point: point.device_memory),
    }
    return visit.render(
        "tasks/record.html",
        record=record,
        total=combined(record.usage) if record.usage else None,
        limits={"cpu": resources.cpu / 1000, "memory": resources.memory},
        lines=lines,
        means={key: _mean(line) for key, line in lines.items() if line},
    )


def _device_percent(point: UsagePoint) -> float | None:
    return None if point.device_utilization is None else 100 * point.device_utilization


def _steps(
    usage: Sequence[UsagePoint], value_of: Callable[[UsagePoint], float | None]
) -> list[tuple[int, float | None]]:
    """Return a line that is level during each point, and has a gap where nothing was measured."""
    line: list[tuple[int, float | None]] = []
    for point in usage:
        value = value_of(point)
        if value is None:
            continue
        if line and line[-1][0] < point.start_ms:
            line.append((point.start_ms, None))
        line += [(point.start_ms, value), (point.end_ms, value)]
    return line


def _mean(line: Sequence[tuple[int, float | None]]) -> float:
    """Return the mean of a line over time, without its gaps."""
    values = []
    weights = []
    for (start_ms, value), (end_ms, following) in pairwise(line):
        if value is not None and following is not None:
            values.append(value)
            weights.append(max(1, end_ms - start_ms))
    return fmean(values, weights)
