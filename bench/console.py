"""The cost of the web console: `python -m bench.console [-o json] [--tasks N] [--seconds S]`.

`page_cost_ratio` compares the first page of the task list, over HTTP, on two replicas: one stores
a million tasks and the other a thousand. In both, the newest 100 are pending and the others have
ended. Requests alternate between the replicas, and the figure is that of the worst filter that
uses the index. The others have a figure each.

`console_throughput_loss` compares phases of submission with and without fifty open consoles. A
console follows the `hx-get` triggers of its page and the server's pacing, as `console.js` does.
Each phase includes opening the pages. Any response other than 200 fails the benchmark.
"""

import argparse
import asyncio
import html
import re
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count, cycle
from pathlib import Path
from statistics import fmean, median
from typing import Any

import httpx
import uvloop

from bench.harness import Figure, Replica, Report, replica
from bench.submit import IDS, PARENT, batches, make_item, send_batches, upload
from federation.domain.effects import GLOBAL_SHARD
from federation.domain.regions.registry import RegionRecord
from federation.domain.rows import DONE, INDEX, REGION
from federation.domain.tasks.index import index_entries
from intertie.api.federation.v1.console_service_pb2 import CreateConsoleLinkRequest
from intertie.api.federation.v1.console_service_pb2_grpc import ConsoleServiceStub
from intertie.api.federation.v1.task_service_pb2 import CreateTaskRequest
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.clock import SystemClock
from intertie.base.codec import encode
from intertie.base.interfaces import Put, ShardCommit
from intertie.model.names import SHARDS, order_of_id, task_id
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Task
from serverlib.console.pacing import POLL_HEADER
from serverlib.store.open import open_store

USER = "project/bench/ann"
SETTINGS = ("console.listen=127.0.0.1:0", "quotas.queued_tasks=10000000", "quotas.spec_bytes=64GiB")
BASELINE_TASKS, PENDING, RARE, REPEATS = 1_000, 100, 20, 15
FILTERS = (
    *(f"state={state}" for state in ("SUCCEEDED", "FAILED", "CANCELLED", "PENDING", "RUNNING")),
    *(f"region={region}" for region in ("eu", "rare", "unused")),
    *(f"exact_name={name}" for name in ("nightly", "rare", "run-1", "absent")),
    *(f"label={label}" for label in ("team=t1", "team=rare", "team=absent", "absent=x")),
    "state=FAILED&region=eu",
    "state=SUCCEEDED&label=team=t1",
    "region=rare&label=team=rare",
    "state=SUCCEEDED&exact_name=absent",
)
SCANS = {
    "disjoint_cost_ratio": "state=FAILED&label=team=t1",
    "prefix_cost_ratio": "name=rare",
    "user_cost_ratio": "user=absent",
}
"""The slow filters, by metric name. The server scans tasks for them, and may return a short page.

They are two common values that never occur together, a name prefix, and a user.
"""
CONSOLES, SUBMITTERS = 50, 100
_PART = re.compile(r'hx-get="([^"]+)" hx-trigger="(load)?(?:, )?(?:every (\d+)s)?"')


def ended_task(number: int, total: int, now_ms: int) -> Task:
    """Return one of `total` ended tasks. `RARE` of them, evenly spread, have rare values."""
    is_rare = number % (total // RARE) == 7
    name = "rare" if is_rare else "nightly" if number % 10 == 0 else f"run-{number}"
    labels = {"team": "rare" if is_rare else f"t{number % 5}", "seed": str(number)}
    state = TaskState.FAILED if number % 10 == 4 else TaskState.SUCCEEDED
    return Task(
        project="bench",
        id=task_id(number % SHARDS, IDS.uuid7()),
        spec=TaskSpec(name=name, labels=labels, run=RunSpec(command=("python", "train.py"))),
        state=TaskState.CANCELLED if is_rare else state,
        region="rare" if is_rare else ("eu", "us")[number % 2],
        created_ms=now_ms,
        ended_ms=now_ms,
    )


async def fill(url: str, total: int) -> None:
    """Write ended tasks into a store with their index rows. Running them would take hours."""
    store, now_ms = open_store(url), SystemClock().now().utc_ms
    epochs = {shard: (await store.acquire(shard)).epoch for shard in {GLOBAL_SHARD, *range(SHARDS)}}
    regions = [RegionRecord(id=id_) for id_ in ("eu", "us", "rare", "unused")]
    puts = [Put(REGION, region.id, encode(region)) for region in regions]
    await store.commit([ShardCommit(GLOBAL_SHARD, epochs[GLOBAL_SHARD], 1, puts)])
    for first in range(0, total, 20_000):
        rows: dict[int, list[Put]] = {shard: [] for shard in range(SHARDS)}
        for number in range(first, min(total, first + 20_000)):
            task = ended_task(number, total, now_ms)
            order, of_shard = order_of_id(task.id), rows[number % SHARDS]
            of_shard.append(Put(DONE, task.id, encode(task), task.project, order))
            of_shard += [
                Put(INDEX, k, b"", scope, order) for k, scope in index_entries(task).items()
            ]
        await store.commit([ShardCommit(shard, epochs[shard], 1, rows[shard]) for shard in rows])
    await store.close()


@asynccontextmanager
async def console(tasks: int) -> AsyncIterator[tuple[Replica, httpx.AsyncClient]]:
    """Start a replica that stores this many tasks, and yield it with a signed-in HTTP client."""
    with tempfile.TemporaryDirectory(prefix="intertie-bench-") as directory:
        url = f"sqlite:///{Path(directory, 'store', 'tasks.db')}"
        await fill(url, tasks - PENDING)
        async with replica((*SETTINGS, f"store={url}")) as server:
            channel = server.channel(USER)
            await upload(channel)
            await send_batches([TaskServiceStub(channel)], batches(0, 1))
            link = await ConsoleServiceStub(channel).CreateConsoleLink(CreateConsoleLinkRequest())
            origin, token = link.url.split("/login#")
            async with httpx.AsyncClient(base_url=origin, trust_env=False, timeout=60) as web:
                await web.post("/login", data={"token": token}, headers={"origin": origin})
                yield server, web


async def get(web: httpx.AsyncClient, url: str, *, is_poll: bool = False) -> httpx.Response:
    """Fetch a page, which must succeed."""
    response = await web.get(url, headers={POLL_HEADER: "1"} if is_poll else {})
    assert response.status_code == 200, f"{url}: {response.status_code}"
    return response


async def measure_pages(out: Report, small: httpx.AsyncClient, large: httpx.AsyncClient) -> None:
    """Report the largest ratio of the median times of a filter."""
    clock, medians = time.perf_counter, dict[str, list[float]]()
    for query in (*FILTERS, *SCANS.values()):
        took: tuple[list[float], list[float]] = ([], [])
        for _ in range(REPEATS):
            rows = []
            for web, times in zip((small, large), took, strict=True):
                started = clock()
                page = (await get(web, f"/tasks?{query}")).text
                times.append(clock() - started)
                rows.append(page.count('<tr id="task-'))
                is_short = rows[-1] < 50 and 'rel="next"' in page
                assert not is_short or query not in FILTERS, f"{query}: a short page"
                assert "not valid" not in page, query
            assert rows[0] == rows[1] or is_short, f"{query}: the replicas show {rows} tasks"
        medians[query] = [median(times) * 1000 for times in took]
    for metric, query in SCANS.items():
        few, many = medians.pop(query)
        out.add(Figure(metric, many / few, "times", f"{many:.1f} ms against {few:.1f}"))
    worst = max(medians, key=lambda query: medians[query][1] / medians[query][0])
    few, many = medians[worst]
    note = f"<= 3; worst is {worst}: {many:.1f} ms against {few:.1f} ms"
    out.add(Figure("page_cost_ratio", many / few, "times", note))
    out.add(Figure("slowest_page_ms", max(times[1] for times in medians.values()), "ms"))


async def keep_open(web: httpx.AsyncClient, url: str, delay_s: float, polls: list[int]) -> None:
    """Open a page and keep it up to date until cancelled. `polls` collects the server's waits."""

    async def follow(part: str, on_load: str, every: str) -> None:
        await asyncio.sleep(0 if on_load else int(every))
        while True:
            response = await get(web, html.unescape(part), is_poll=bool(every))
            if not every:
                return
            polls.append(int(response.headers[POLL_HEADER]))
            await asyncio.sleep(int(every) * (1 + polls[-1] // (int(every) * 1000)))

    await asyncio.sleep(delay_s)
    parts = _PART.findall((await get(web, url)).text)
    assert parts, f"{url} is not live"
    await asyncio.gather(*(follow(*part) for part in parts))


async def submit_for(stub: Any, seconds: float, numbers: "count[int]") -> int:
    """Submit single tasks concurrently for some time, and return their number."""
    clock, first = asyncio.get_running_loop().time, next(numbers)
    end = clock() + seconds

    async def work() -> None:
        while clock() < end:
            item = make_item(next(numbers))
            request = CreateTaskRequest(
                parent=PARENT, canonical_spec=item.canonical_spec, request_id=item.request_id
            )
            await stub.CreateTask(request, timeout=60)

    await asyncio.gather(*(work() for _ in range(SUBMITTERS)))
    return next(numbers) - first - 1


async def run_phase(tabs: int, seconds: float, polls: list[int]) -> tuple[float, float]:
    """Submit to a new replica with open consoles. Return tasks/s and CPU seconds per task."""
    async with console(BASELINE_TASKS) as (server, web), asyncio.TaskGroup() as group:
        stub, numbers = TaskServiceStub(server.channel(USER)), count(1_000)
        task = re.findall(r'href="(/projects/[^"]+)"', (await get(web, "/tasks")).text)[0]
        filtered = ("/tasks?state=FAILED", "/tasks?label=team=t1", "/tasks?group_by=state")
        for url in (task, "/overview"):  # Compile their templates.
            await get(web, url)
        await submit_for(stub, 2, numbers)
        consoles = [
            group.create_task(keep_open(web, url, 3 * n / CONSOLES, polls))
            for n, url in zip(range(tabs), cycle(("/tasks", "/overview", task) * 2 + filtered))
        ]
        clock, used = asyncio.get_running_loop().time, server.cpu_seconds()
        started = clock()
        submitted = await submit_for(stub, seconds, numbers)
        result = submitted / (clock() - started), (server.cpu_seconds() - used) / submitted
        for each in consoles:
            each.cancel()
    return result


async def measure_load(out: Report, seconds: float) -> None:
    """Report how much the consoles lower throughput. The order of the phases cancels a drift."""
    phases: dict[int, list[tuple[float, float]]] = {0: [], CONSOLES: []}
    polls: list[int] = []
    for tabs in (0, CONSOLES, CONSOLES, 0):
        phases[tabs].append(await run_phase(tabs, seconds, polls))
    (rate_alone, cpu_alone), (rate, cpu) = (
        map(fmean, zip(*results, strict=True)) for results in phases.values()
    )
    rates = [" and ".join(f"{each:.0f}" for each, _ in results) for results in phases.values()]
    note = f"< 10; {rates[1]} against {rates[0]} tasks/s"
    out.add(Figure("console_throughput_loss", 100 * (1 - rate / rate_alone), "%", note))
    out.add(Figure("console_added_cpu", 100 * (cpu / cpu_alone - 1), "%", "server CPU per task"))
    out.add(Figure("console_max_wait_s", max(polls) / 1000, "s", f"{len(polls)} updates"))


async def measure(out: Report, tasks: int, seconds: float) -> None:
    """Report all figures."""
    if seconds:
        await measure_load(out, seconds)
    if tasks:
        async with console(BASELINE_TASKS) as (_, small), console(tasks) as (_, large):
            await measure_pages(out, small, large)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    parser.add_argument(
        "--tasks", type=int, default=1_000_000, help="stored tasks; 0 skips the pages"
    )
    parser.add_argument("--seconds", type=float, default=40, help="length of a phase; 0 skips them")
    options = parser.parse_args()
    uvloop.run(measure(Report("console", options.output == "json"), options.tasks, options.seconds))
    sys.exit(0)
