"""What a large sweep costs: `python -m bench.width [PART]... [--members N] [-o json]`.

part         figures
sweep        sweep_sort_vs_floor, sweep_download_vs_rsync, and those of `bench.width_totals`
features     each feature by the command, the SDK and the console, against a floor, the worst first
rates        those of `bench.width_rates`. It needs root
life-cycles  life_cycles_vs_0_7

A row of `features` is named FEATURE.INTERFACE.MEMBERS, and ends in `.30ms` if the user is behind a
link with that round trip. Its floor then includes one round trip. The console has no such rows.

Each feature takes turns with its floor, and each time is a median. The sweep's members have no
sandbox, and their gateway is always behind the link's proxy.
"""

import argparse
import asyncio
import json
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import httpx

from bench import width_rates
from bench.control_plane_commands import FLOOR, INTERTIE, run_command
from bench.harness import CLUSTER, Figure, Report, require
from bench.previous_release import require_release
from bench.processes import federation, peak_mib, pids
from bench.width_features import FEATURES, Feature, Sweep
from bench.width_link import BehindLink, UserLink, user_link
from bench.width_totals import (
    TimeAndFloor,
    console_browser,
    life_cycles_figure,
    take_turns,
    totals_figures,
)
from intertie.formats.specfile import spec_from_dict
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client

PARTS = ("sweep", "features", "rates", "life-cycles")
SMALL_MEMBERS = 10
ROUND_TRIP_MS = 30
_ROUNDS = 3
_RESOURCES = {"cpu": 0.062, "memory": "32MiB", "disk": "16MiB"}
_SCRIPT = """cd "$INTERTIE_OUTPUT_DIR"
printf '{"m0": %s%s}' "$INTERTIE_ARRAY_INDEX" "$1" > metrics.json"""
_TARGETS = {"sort": ("sweep_sort_vs_floor", 12), "download": ("sweep_download_vs_rsync", 10)}


@dataclass(frozen=True, slots=True)
class _Bench:
    """The ways to one cluster. `client` and the commands use `context_file`."""

    cluster: BehindLink
    context_file: Path
    client: Client
    round_trip_ms: int = 0

    async def run(self, command: Sequence[str]) -> None:
        run = partial(run_command, self.cluster, *command, context_file=self.context_file)
        await asyncio.to_thread(run)

    async def time(
        self,
        sweep: Sweep,
        work: Callable[[], Awaitable[object]],
        floor: Callable[[], Awaitable[object]],
    ) -> TimeAndFloor:
        return await take_turns(work, floor, rounds=_ROUNDS, prepare=sweep.clear_target)

    async def time_command(self, feature: Feature, sweep: Sweep) -> TimeAndFloor:
        async def floor() -> None:
            await self.run(feature.command_floor(sweep) if feature.command_floor else FLOOR)
            await asyncio.sleep(self.round_trip_ms / 1000)

        command = (*INTERTIE, *feature.command(sweep))
        return await self.time(sweep, partial(self.run, command), floor)

    async def time_sdk(self, feature: Feature, sweep: Sweep) -> TimeAndFloor:
        async def floor() -> None:
            await self.client.get_task(str(sweep.schedule.name))
            if feature.sdk_floor is not None:
                feature.sdk_floor(sweep)

        return await self.time(sweep, partial(feature.sdk, self.client, sweep), floor)

    async def time_page(self, browser: httpx.AsyncClient, path: str, sweep: Sweep) -> TimeAndFloor:
        async def view() -> None:
            (await browser.get(path)).raise_for_status()

        return await self.time(sweep, view, lambda: self.client.list_task_page("", ""))


async def _run_sweep(client: Client, members: int, metrics: int, directory: Path) -> Sweep:
    """Run an array whose members write their metrics, and check a download of them."""
    others = "".join(f', "m{number}": 0.{number}' for number in range(1, metrics))
    fields = {"run": {"command": ["sh", "-c", _SCRIPT, "sh", others]}, "resources": _RESOURCES}
    array = await _create(client, fields | {"array": members, "labels": {"team": "vision"}})
    array = await client.wait(str(array.name))
    assert array.state is TaskState.SUCCEEDED, array.message
    schedule = await _create(client, fields | {"schedule": {"cron": "0 0 29 2 *"}})
    local = directory / f"{members}"
    paths = await client.download_outputs(str(array.name), local)
    assert [json.loads(path.read_bytes())["m0"] for path in paths] == list(range(members))
    return Sweep(array, schedule, local, directory / "target")


async def _create(client: Client, fields: dict[str, object]) -> Task:
    return await client.create_task(spec_from_dict(fields))


async def _rows(bench: _Bench, sweep: Sweep) -> AsyncIterator[Figure]:
    assert sweep.array.members is not None, "it is an array"
    link = f".{bench.round_trip_ms}ms" if bench.round_trip_ms else ""
    for feature in FEATURES:
        times = {
            "command": await bench.time_command(feature, sweep),
            "sdk": await bench.time_sdk(feature, sweep),
        }
        if feature.page is not None and not link:
            async with console_browser(bench.client) as browser:
                times["console"] = await bench.time_page(browser, feature.page(sweep), sweep)
        for interface, time in times.items():
            yield time.figure(f"{feature.name}.{interface}.{sweep.array.members.size}{link}")


async def _feature_rows(near: _Bench, link: UserLink, sweep: Sweep) -> list[Figure]:
    rows = [row async for row in _rows(near, sweep)]
    link.set_round_trip(ROUND_TRIP_MS)
    async with Client.from_context("dev", config=link.context_file) as client:
        far = _Bench(near.cluster, link.context_file, client, ROUND_TRIP_MS)
        rows += [row async for row in _rows(far, sweep)]
    link.set_round_trip(0)
    return rows


async def _measure(
    out: Report, cluster: BehindLink, link: UserLink, options: argparse.Namespace, directory: Path
) -> None:
    context_file, rows = cluster.layout.context_file, list[Figure]()
    async with Client.from_context("dev", config=context_file) as client:
        bench = _Bench(cluster, context_file, client)
        if "features" in options.parts:
            small = await _run_sweep(client, SMALL_MEMBERS, options.metrics, directory)
            rows += await _feature_rows(bench, link, small)
        sweep = await _run_sweep(client, options.members, options.metrics, directory)
        if "sweep" in options.parts:
            for feature in FEATURES:
                if target := _TARGETS.get(feature.name):
                    out.add((await bench.time_command(feature, sweep)).figure(*target))
            for figure in await totals_figures(cluster, sweep.array.id):
                out.add(figure)
            for name in ("federation", "region"):
                out.add(Figure(f"peak_mib.{name}", peak_mib(pids(cluster)[name]), "MiB"))
        if "features" in options.parts:
            rows += await _feature_rows(bench, link, sweep)
    for row in sorted(rows, key=lambda row: row.value, reverse=True):
        out.add(row)


def main() -> None:
    """Run the parts that the options select."""
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help="default: all")
    parser.add_argument("--members", type=int, default=5_000)
    parser.add_argument("--metrics", type=int, default=10, help="the numbers in each metrics.json")
    parser.add_argument("--regions", type=int, default=500, help="for life-cycles")
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    options = parser.parse_args()
    options.parts = options.parts or PARTS
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"no part {', '.join(unknown)}; choose from {', '.join(PARTS)}")
    require(*(width_rates.NEEDS if "rates" in options.parts else CLUSTER), "rsync")
    if "life-cycles" in options.parts:
        require_release("the other parts")
    out = Report("width", options.output == "json")
    if {"sweep", "features"}.intersection(options.parts):
        with (
            federation(1, BehindLink) as cluster,
            tempfile.TemporaryDirectory() as directory,
        ):
            assert isinstance(cluster, BehindLink), "it has the kind that was asked for"
            with user_link(cluster) as link:
                asyncio.run(_measure(out, cluster, link, options, Path(directory)))
    if "rates" in options.parts:
        asyncio.run(width_rates.measure(out, options.members))
    if "life-cycles" in options.parts:
        out.add(life_cycles_figure(options.regions / 500))


if __name__ == "__main__":
    main()
