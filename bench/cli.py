"""Latency of `intertie task list` against its main imports: `python -m bench.cli [-o json]`.

The two commands run in turn, so that other load affects both alike. Figures are medians.
"""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median

from bench.harness import Figure, report
from bench.processes import federation
from intertie.model.spec import RunSpec, TaskSpec
from intertie.sdk.client import Client

ROUNDS = 15
TASKS = 20
BASELINE = (sys.executable, "-c", "import grpc, typer, rich.table")
TASK_LIST = (str(Path(sys.executable).with_name("intertie")), "task", "list")


async def run_tasks(config: Path) -> None:
    """Run some tasks, so that the list has rows."""
    async with Client.from_context("dev", config=config) as client:
        spec = TaskSpec(run=RunSpec(command=("/bin/true",)))
        await client.wait_all([str((await client.create_task(spec)).name) for _ in range(TASKS)])


def elapsed_ms(command: Sequence[str], config: Path) -> float:
    """Wall-clock time from the start of a command to its exit."""
    environment = {**os.environ, "INTERTIE_CONFIG": str(config)}
    start = time.perf_counter()
    subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True)
    return 1000 * (time.perf_counter() - start)


def main() -> None:
    """Start a federation, measure, stop it."""
    out = report("cli", __doc__ or "")
    with federation() as cluster:
        config = cluster.layout.context_file
        asyncio.run(run_tasks(config))
        pairs = [
            (elapsed_ms(BASELINE, config), elapsed_ms(TASK_LIST, config)) for _ in range(ROUNDS)
        ]
    out.add(Figure("import_ms", median(baseline for baseline, _ in pairs), "ms"))
    out.add(Figure("task_list_ms", median(actual for _, actual in pairs), "ms"))
    ratio = median(actual / baseline for baseline, actual in pairs)
    out.add(Figure("task_list_vs_import", ratio, "x", "target: at most 3"))


if __name__ == "__main__":
    main()
