"""The features that `bench.width` times, each with its command, its SDK call and its page."""

import json
import shutil
import subprocess
import sys
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from intertie.formats.sweep import SweepTable
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.task import Task
from intertie.sdk.array_copy import copy_from_array
from intertie.sdk.client import Client
from intertie.sdk.metering.reports import ReportClient

_SORT_FILES = """
import json, pathlib, sys
import grpc, google.protobuf.message
rows = [json.loads(path.read_bytes()) for path in pathlib.Path(sys.argv[1]).glob("*/metrics.json")]
print(sorted(row["m0"] for row in rows)[:5])
"""


@dataclass(frozen=True, slots=True)
class Sweep:
    """A finished array, a schedule, a local copy of the outputs, and a place for another."""

    array: Task
    schedule: Task
    local: Path
    target: Path

    def clear_target(self) -> None:
        """Delete the last download."""
        shutil.rmtree(self.target, ignore_errors=True)


@dataclass(frozen=True, slots=True)
class Feature:
    """One thing that a user does, in each interface that has it.

    Attributes:
        command: The arguments of `intertie`.
        page: The path in the console.
        command_floor: A program that does the same with local files. By default it imports gRPC.
        sdk_floor: The same without a new process. By default it is one `get_task`.
    """

    name: str
    command: Callable[[Sweep], Sequence[str]]
    sdk: Callable[[Client, Sweep], Awaitable[object]]
    page: Callable[[Sweep], str] | None = None
    command_floor: Callable[[Sweep], Sequence[str]] | None = None
    sdk_floor: Callable[[Sweep], object] | None = None


def _sort_files(sweep: Sweep) -> list[float]:
    files = sweep.local.glob("*/metrics.json")
    return sorted(json.loads(path.read_bytes())["m0"] for path in files)[:5]


def _rsync(sweep: Sweep) -> Sequence[str]:
    return ("rsync", "-a", f"{sweep.local}/", str(sweep.target))


async def _sorted_members(client: Client, sweep: Sweep) -> object:
    return SweepTable(await client.sweep_members(sweep.array)).sorted_by("m0")[:5]


async def _outputs(client: Client, sweep: Sweep) -> object:
    return [output async for output in client.list_outputs(str(sweep.array.name))]


async def _regions(client: Client, _: Sweep) -> object:
    return [region async for region in client.list_regions()]


async def _usage(client: Client, _: Sweep) -> object:
    pages = ReportClient(client.connection).read("usage", group_by="label:team,model")
    return [page async for page in pages]


FEATURES = (
    Feature(
        "list",
        lambda _: ("task", "list"),
        lambda client, _: client.list_task_page("", ""),
        lambda _: "/tasks",
    ),
    Feature(
        "show",
        lambda sweep: ("task", "show", sweep.array.id),
        lambda client, sweep: client.get_task(str(sweep.array.name)),
        lambda sweep: f"/{sweep.array.name}",
    ),
    Feature(
        "sort",
        lambda sweep: ("task", "list", sweep.array.id, "--sort", "m0", "--limit", "5"),
        _sorted_members,
        lambda sweep: f"/{sweep.array.name}/members?sort=m0",
        lambda sweep: (sys.executable, "-c", _SORT_FILES, str(sweep.local)),
        _sort_files,
    ),
    Feature(
        "outputs",
        lambda sweep: ("task", "outputs", sweep.array.id),
        _outputs,
        command_floor=lambda sweep: (sys.executable, "-c", _SORT_FILES, str(sweep.local)),
        sdk_floor=_sort_files,
    ),
    Feature(
        "download",
        lambda sweep: ("task", "outputs", sweep.array.id, "--download", str(sweep.target)),
        lambda client, sweep: client.download_outputs(str(sweep.array.name), sweep.target),
        command_floor=_rsync,
        sdk_floor=lambda sweep: subprocess.run(_rsync(sweep), check=True),
    ),
    Feature(
        "cp",
        lambda sweep: ("task", "cp", f"{sweep.array.id}:metrics.json", str(sweep.target)),
        lambda client, sweep: copy_from_array(client, sweep.array, "metrics.json", sweep.target),
        command_floor=_rsync,
        sdk_floor=lambda sweep: subprocess.run(_rsync(sweep), check=True),
    ),
    Feature(
        "schedule",
        lambda sweep: ("task", "show", sweep.schedule.id),
        lambda client, sweep: client.get_task(str(sweep.schedule.name)),
        lambda sweep: f"/{sweep.schedule.name}",
    ),
    Feature(
        "plan",
        lambda _: ("plan", "--cpu", "1", "--", "true"),
        lambda client, _: client.plan_task(TaskSpec(run=RunSpec(command=("true",)))),
    ),
    Feature("free_devices", lambda _: ("region", "list", "--by-model"), _regions),
    Feature(
        "usage",
        lambda _: ("bill", "usage", "--by", "label:team,model"),
        _usage,
        lambda _: "/billing",
    ),
)
