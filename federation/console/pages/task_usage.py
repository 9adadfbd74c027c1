"""What a task uses and costs."""

import json
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache
from statistics import fmean
from typing import Any

from starlette.responses import Response

from federation.console.pages.task_files import client_and_name
from intertie.billing.pricing.charges import ChargeKind
from intertie.errors import IntertieError
from intertie.model.debug import HISTORY_INTERVAL_MS, RankStats
from intertie.model.meters import DEVICE_METER
from intertie.model.states import RunState
from intertie.model.task import Task
from intertie.sdk.client import Client
from intertie.sdk.projects import ProjectClient
from serverlib.console.visit import Visit

MAX_SAMPLES = 1_500
MAX_RUNS = 100
MIN_INTERVAL_MS = 4_000
GAP_MS = 90_000

_Sample = dict[str, float | None]


@lru_cache(maxsize=MAX_RUNS)
def _history(task: str, run: int) -> deque[tuple[int, _Sample]]:  # noqa: ARG001 - the cache key
    """Return the samples of a run with their UTC times. All its open pages share them."""
    return deque(maxlen=MAX_SAMPLES)


async def show_usage(visit: Visit) -> Response:
    """Plot the samples of the current run. Once the task has stopped, show its totals instead.

    While the task runs, each request takes a sample as `intertie task top` does. The nodes
    supply the samples for the time in which no page was open.
    """
    client, name = client_and_name(visit)
    task, now_ms = await client.get_task(name), visit.connection.clock.now().utc_ms
    history, problems = _history(name, task.run.n if task.run else 0), set[str]()
    problem = None
    age_ms = now_ms - history[-1][0] if history else MIN_INTERVAL_MS
    is_running, totals = task.run is not None and task.run.state is RunState.RUNNING, None
    if not is_running:
        try:
            totals = _totals_of(await read_statement(visit, task))
        except IntertieError as exc:
            problem = exc
    elif age_ms >= MIN_INTERVAL_MS:
        try:
            if not history or age_ms > 2 * HISTORY_INTERVAL_MS:
                with suppress(IntertieError):  # The new sample reports the problem.
                    for earlier in await client.task_stats_history(name):
                        _append(history, min(earlier[0].measured_ms, now_ms - 1), earlier)
            ranks = await client.task_stats(name)
        except IntertieError as exc:
            problem = exc
        else:
            problems.update(rank.error for rank in ranks if rank.error)
            problems.update(each.error for rank in ranks for each in rank.devices if each.error)
            _append(history, now_ms, ranks)
    names = {key for _, sample in history for key, value in sample.items() if value is not None}
    points = {key: [(at_ms, sample.get(key)) for at_ms, sample in history] for key in names}
    return visit.render(
        "tasks/usage.html",
        is_running=is_running,
        totals=totals,
        points=points if is_running else {},
        problem=problem,
        problems=sorted(problems),
    )


def _append(history: deque[tuple[int, _Sample]], at_ms: int, ranks: Sequence[RankStats]) -> None:
    if history and at_ms - history[-1][0] > GAP_MS:
        history.append((at_ms - 1, {}))
    if not history or history[-1][0] < at_ms:  # Another page may have been faster.
        history.append((at_ms, sample_of(ranks)))


def _totals_of(statement: dict[str, Any]) -> dict[str, float] | None:
    """Return the metered usage of all runs and ranks, or None if none has been reported.

    `cpu` and `memory` are the fractions of the request that were used, on average.
    """
    used, held = Counter(statement["used"]), Counter[str]()
    for line in statement["lines"]:
        if line["kind"] != ChargeKind.CREDIT:
            held[line["meter"]] += line["quantity"]
    if held["cpu.held_core_ms"] <= 0:
        return None
    return {
        "cpu": used["cpu.used_core_ms"] / held["cpu.held_core_ms"],
        "memory": used["mem.used_mib_ms"] / max(1, held["mem.held_mib_ms"]),
        "cpu_ms": used["cpu.used_core_ms"],
        "device_ms": held[DEVICE_METER],
    }


def sample_of(ranks: Sequence[RankStats]) -> _Sample:
    """Combine the ranks of a run. A value is None unless all ranks or devices report it."""

    def combine(how: Callable[[list[float]], float], values: list[float | None]) -> float | None:
        known = [value for value in values if value is not None]
        return how(known) if known and len(known) == len(values) else None

    def cores(millis: list[float]) -> float:
        return sum(millis) / 1000

    devices = [device for rank in ranks for device in rank.devices]
    return {
        "cpu": combine(cores, [rank.cpu_millis for rank in ranks]),
        "cpu_limit": combine(cores, [rank.cpu_limit_millis or None for rank in ranks]),
        "memory": combine(sum, [rank.memory_bytes for rank in ranks]),
        "memory_limit": combine(sum, [rank.memory_limit_bytes or None for rank in ranks]),
        "devices": combine(fmean, [device.utilization_percent for device in devices]),
        "device_memory": combine(sum, [device.memory_bytes for device in devices]),
        "device_memory_limit": combine(sum, [each.memory_total_bytes or None for each in devices]),
    }


async def show_cost(visit: Visit) -> Response:
    """Show the charges of a task or an array so far, by region."""
    client, name = client_and_name(visit)
    task = await client.get_task(name)
    try:
        statement = await read_statement(visit, task)
    except IntertieError as exc:
        return visit.render("tasks/cost.html", problem=exc)
    regions: dict[tuple[str, str], Decimal] = {}
    for line in statement["lines"]:
        key = (line["region"], line["amount"]["currency"])
        regions[key] = regions.get(key, 0) + Decimal(line["cost"])
    totals = {each["amount"]["currency"]: Decimal(each["exact"]) for each in statement["totals"]}
    return visit.render("tasks/cost.html", problem=None, task=task, totals=totals, regions=regions)


async def read_statement(visit: Visit, *tasks: Task) -> dict[str, Any]:
    """Return the statement of some tasks of one project. An administrator must name the payer."""
    project = tasks[0].project
    client = Client(visit.connection, project=project)
    payer = ""
    if visit.identity.project is None:
        payer = (await ProjectClient(visit.connection).get(project)).payer or project
    signed = await client.metering.statement(payer, groups=[task.id for task in tasks])
    statement: dict[str, Any] = json.loads(signed.statement)
    return statement
