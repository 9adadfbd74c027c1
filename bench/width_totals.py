"""What the totals of a large sweep cost: `python -m bench.width_totals [PART]... [-o json]`.

part        figures
sweep       sweep_show_vs_floor, console_list_vs_sdk and metering_pull_vs_floor, after a real sweep
life-cycles life_cycles_vs_0_7: `bench.control_plane life-cycles` on 500 regions, in both trees

Each feature takes turns with its floor, and each time is a median. The first round is reported
apart, because it fills the caches of the leader, of Python and of the operating system.
"""

import argparse
import asyncio
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import httpx

from bench.control_plane_commands import FLOOR, INTERTIE, run_command
from bench.control_plane_queue import create_all
from bench.datasets import ROOT
from bench.harness import CLUSTER, Figure, Report, require
from bench.previous_release import figures_of, release_tree, require_release
from bench.processes import federation
from bench.roundtrip import WithoutSandbox, spec
from devcluster.cluster import Cluster
from intertie.base.values import changed
from intertie.model.states import TaskState
from intertie.sdk.client import Client
from intertie.sdk.membership.admin import AdminClient

ROUNDS = 5
_PARTS = ("sweep", "life-cycles")
_PARSE_AND_HASH = """
import hashlib, json, pathlib, sys
for path in pathlib.Path(sys.argv[1]).glob("**/entries/**/[0-9]*"):
    bundle = path.read_bytes()
    start = 0
    while start < len(bundle):
        end = start + 2 + int.from_bytes(bundle[start : start + 2], "big")
        leaf = bundle[start + 2 : end]
        json.loads(leaf or b"{}")
        hashlib.sha256(b"\\0" + leaf).digest()
        start = end
"""
_LIFE_CYCLES = """
import sys
from bench import control_plane
control_plane.PARTS["life-cycles"] = [control_plane.life_cycles(500)]
sys.argv[1:] = ["life-cycles", "--scale", "{scale}", "-o", "json"]
control_plane.main()
"""


@dataclass(frozen=True, slots=True)
class TimeAndFloor:
    """The median times of a feature and of its floor, and the feature's time in the first round."""

    time_s: float
    floor_s: float
    first_s: float

    def figure(self, metric: str, target: float | None = None) -> Figure:
        """Return the ratio as a figure."""
        note = f"{self.time_s:.4f} s against {self.floor_s:.4f} s; {self.first_s:.3f} s at first"
        note = note if target is None else f"<= {target}; {note}"
        return Figure(metric, self.time_s / self.floor_s, "x", note)


async def take_turns(
    feature: Callable[[], Awaitable[object]],
    floor: Callable[[], Awaitable[object]],
    *,
    rounds: int = ROUNDS,
    prepare: Callable[[], None] = lambda: None,
) -> TimeAndFloor:
    """Time a feature and its floor in turns. `prepare` runs before each, and is not timed."""
    times_s: list[float] = []
    floors_s: list[float] = []
    for _ in range(1 + rounds):
        for work, samples in ((feature, times_s), (floor, floors_s)):
            prepare()
            started = time.perf_counter()
            await work()
            samples.append(time.perf_counter() - started)
    return TimeAndFloor(statistics.median(times_s[1:]), statistics.median(floors_s[1:]), times_s[0])


async def sweep_show(cluster: Cluster, array_id: str) -> TimeAndFloor:
    """Time `task show` of an array, against a Python process that imports gRPC."""
    return await take_turns(
        lambda: asyncio.to_thread(run_command, cluster, *INTERTIE, "task", "show", array_id),
        lambda: asyncio.to_thread(run_command, cluster, *FLOOR),
    )


@asynccontextmanager
async def console_browser(client: Client) -> AsyncIterator[httpx.AsyncClient]:
    """Log in to the console as the client's user."""
    link = await AdminClient(client.connection).create_console_link()
    origin, token = link.split("/login#")
    async with httpx.AsyncClient(
        base_url=origin, headers={"origin": origin}, trust_env=False, timeout=600
    ) as browser:
        response = await browser.post("/login", data={"token": token})
        assert response.is_redirect, "the login failed"
        yield browser


async def console_list(cluster: Cluster, array_id: str) -> TimeAndFloor:
    """Time the console's list of tasks, with an array on it, against one page by the SDK."""
    async with (
        Client.from_context("dev", config=cluster.layout.context_file) as client,
        console_browser(client) as browser,
    ):

        async def view() -> None:
            page = await browser.get("/tasks")
            assert array_id in page.text, "the array is not on the first page"

        return await take_turns(view, lambda: client.list_task_page("", ""))


async def metering_pull(cluster: Cluster) -> TimeAndFloor:
    """Time a first `bill metering pull`, against a process that parses and hashes the entries."""
    with tempfile.TemporaryDirectory() as parent:
        directories: list[str] = []

        async def pull() -> None:
            directories.append(str(Path(parent, str(len(directories)))))
            command = (*INTERTIE, "bill", "metering", "pull", directories[-1])
            await asyncio.to_thread(run_command, cluster, *command)

        async def parse_and_hash() -> None:
            command = (sys.executable, "-c", _PARSE_AND_HASH, directories[-1])
            await asyncio.to_thread(run_command, cluster, *command)

        return await take_turns(pull, parse_and_hash)


async def totals_figures(cluster: Cluster, array_id: str) -> list[Figure]:
    """Return the three figures of a finished array of the context `dev`."""
    return [
        (await sweep_show(cluster, array_id)).figure("sweep_show_vs_floor", 5),
        (await console_list(cluster, array_id)).figure("console_list_vs_sdk", 6),
        (await metering_pull(cluster)).figure("metering_pull_vs_floor", 9),
    ]


def life_cycles_figure(scale: float = 1) -> Figure:
    """Compare the life cycles per CPU second of the leader with those of release 0.7.0.

    The light regions share one process, which can limit the rate by the clock before the leader
    does. Each tree starts a federation of its own.
    """
    command = ["-c", _LIFE_CYCLES.format(scale=scale)]
    regions = max(1, round(500 * scale))
    with release_tree() as release:
        old = figures_of(release, command)
    new = figures_of(ROOT, command)
    by_cpu = f"life_cycles_per_leader_cpu_s.{regions}"
    by_clock = f"life_cycles_per_s.{regions}"
    note = (
        f">= 1.5; {new[by_cpu]:.0f} against {old[by_cpu]:.0f} for each CPU second of the leader; "
        f"{new[by_clock]:.0f} against {old[by_clock]:.0f} a second by the clock"
    )
    return Figure("life_cycles_vs_0_7", new[by_cpu] / old[by_cpu], "x", note)


async def run_sweep(cluster: Cluster, members: int) -> str:
    """Run an array of empty members, and return its ID."""
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        (name,) = await create_all(client, [changed(spec(0), array=members, max_parallel=200)])
        array = await client.wait(name)
    assert array.state is TaskState.SUCCEEDED, array.message
    return array.id


async def _sweep_figures(cluster: Cluster, members: int) -> list[Figure]:
    return await totals_figures(cluster, await run_sweep(cluster, members))


def main() -> None:
    """Run the parts that the options select."""
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help="default: all")
    parser.add_argument("--scale", type=float, default=1, help="multiplies all sizes")
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    options = parser.parse_args()
    parts = options.parts or _PARTS
    if unknown := set(parts) - set(_PARTS):
        parser.error(f"no part {', '.join(unknown)}; choose from {', '.join(_PARTS)}")
    require(*CLUSTER)
    out = Report("width_totals", options.output == "json")
    if "life-cycles" in parts:
        require_release("the part `sweep`")
        out.add(life_cycles_figure(options.scale))
    if "sweep" in parts:
        with federation(2, WithoutSandbox) as cluster:
            for figure in asyncio.run(
                _sweep_figures(cluster, max(2, round(5_000 * options.scale)))
            ):
                out.add(figure)


if __name__ == "__main__":
    main()
