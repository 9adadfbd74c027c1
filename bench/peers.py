"""Remote functions beside Ray, Dask and HyperQueue: `python -m bench.peers [-o json]`.

Each system has two warm workers on this machine, and default settings. Ray and Intertie alternate,
and one is idle while the other is measured. Each figure says what its row guarantees and batches.
The first run installs the peers into `.tools/peers`; to use another environment, set
INTERTIE_PEERS_PYTHON.
"""

import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import structlog
import uv

import intertie
from bench import roundtrip
from bench.harness import CLUSTER, Figure, Report, report, require
from bench.peer_systems import (
    BATCH_SIZE,
    BATCHED_CALLS,
    CALLS,
    COMMANDS,
    TRUE,
    WINDOW,
    WORKERS,
    median_ms,
    per_second,
)
from bench.processes import federation
from devcluster.cluster import Cluster
from intertie.model.states import TaskState

ROOT = Path(__file__).parents[1]
ROUNDS = 5
WARM = "mutual TLS, sandbox, metered per worker; at least once while the client lives"
MEASUREMENTS = {
    "ray_calls_per_s": "a task per call, all submitted at once",
    "unbatched_calls_per_s": f"map, a request per call, {WINDOW} unfinished calls",
    "ray_windowed_calls_per_s": f"a task per call, {WINDOW} unfinished calls",
    "ray_actor_calls_per_s": "an actor call per call, all submitted at once",
    "calls_per_s": "map's own batches of up to 1,000, with a result and timeout for each call",
    "ray_batched_calls_per_s": f"a task loops over a list of {BATCH_SIZE:,} inputs",
    "list_calls_per_s": f"a call loops over a list of {BATCH_SIZE:,} inputs",
    "ray_call_ms": "one task at a time",
    "warm_call_ms": "one remote() at a time",
}
"""The steps of a round. Every second round runs them in reverse."""
RATIOS = {
    "calls_vs_ray": ("unbatched_calls_per_s", "ray_calls_per_s", "ray_windowed_calls_per_s"),
    "calls_vs_ray_actors": ("unbatched_calls_per_s", "ray_actor_calls_per_s"),
    "calls_vs_ray_batched": ("list_calls_per_s", "ray_batched_calls_per_s"),
    "map_vs_ray_batched": ("calls_per_s", "ray_batched_calls_per_s"),
}
"""Our measurement, and then those of Ray, of which the fastest counts."""

Peer = Callable[[str], Any]
"""Returns the result of the named measurement, or the peer's "version"."""

PEERS_PYTHON = "3.14"
"""The Python version of the peers' environment, because Ray has no build for 3.15."""


def peers_python() -> str:
    """Return an interpreter that has the peers, and install them if necessary."""
    if python := os.environ.get("INTERTIE_PEERS_PYTHON"):
        return python
    python, program = str(ROOT / ".tools/peers/bin/python"), uv.find_uv_bin()
    create = [
        program,
        "venv",
        "-q",
        "--allow-existing",
        "--no-project",
        "-p",
        PEERS_PYTHON,
        ".tools/peers",
    ]
    for command in (create, [program, "pip", "install", "-q", "-p", python, "--group", "peers"]):
        subprocess.run(command, cwd=ROOT, check=True)
    return python


@contextmanager
def peer(python: str, name: str) -> Iterator[Peer]:
    """Run a peer in its own process."""
    command = [python, "-I", str(ROOT / "bench/peer_systems.py"), name]
    env = os.environ | {"RAY_USAGE_STATS_ENABLED": "0"}
    pipe = subprocess.PIPE
    with subprocess.Popen(command, env=env, stdin=pipe, stdout=pipe, text=True) as process:

        def ask(request: str) -> Any:
            assert process.stdout is not None
            print(request, file=process.stdin, flush=True)
            answer = process.stdout.readline()
            assert answer, f"{name} has ended"
            return json.loads(answer)

        ask("version")  # Wait until it has started.
        yield ask


def warm_function(out: Report) -> intertie.Function[..., Any]:
    """Return a function whose workers are all running."""

    def no_op(x: int) -> int:
        return x

    @intertie.function(cpu=1, max_workers=WORKERS)
    def work(x: Any) -> Any:
        if type(x) is int:
            return x
        if type(x) is list:
            return [no_op(each) for each in x]
        if x == "command":
            return subprocess.run([TRUE], check=True).returncode
        return os.environ["INTERTIE_TASK"]

    started = time.perf_counter()
    work.remote(0)
    out.add(Figure("cold_call_ms", (time.perf_counter() - started) * 1_000, "ms", "starts a task"))
    while len(set(work.map(["worker"] * 100, batch_size=1, progress=False))) < WORKERS:
        assert time.perf_counter() - started < 120, "the second worker did not start"
    return work


def compare_with_ray(out: Report, work: intertie.Function[..., Any], ray: Peer) -> None:
    """Measure both systems in alternating rounds, and report the medians."""

    def calls(count: int, **options: Any) -> None:
        assert list(work.map(range(count), progress=False, **options)) == list(range(count))

    def lists(count: int) -> None:
        inputs = list(range(count))
        batches = (inputs[at : at + BATCH_SIZE] for at in range(0, count, BATCH_SIZE))
        results = work.map(batches, batch_size=1, progress=False)
        assert [x for batch in results for x in batch] == inputs

    own = {
        "unbatched_calls_per_s": partial(per_second, partial(calls, batch_size=1), CALLS),
        "calls_per_s": partial(per_second, calls, BATCHED_CALLS // 4),
        "list_calls_per_s": partial(per_second, lists, 2 * BATCHED_CALLS),
        "warm_call_ms": partial(median_ms, work.remote),
    }
    rounds = []
    for number in range(1 + ROUNDS):
        names = list(MEASUREMENTS)[::-1] if number % 2 else list(MEASUREMENTS)
        rounds.append({n: own[n]() if n in own else ray(n.removeprefix("ray_")) for n in names})
    del rounds[0]  # It only warms up.

    def add(name: str, values: list[float], unit: str, note: str) -> None:
        each = ", ".join(f"{value:.3g}" if value < 100 else f"{value:.0f}" for value in values)
        out.add(Figure(name, statistics.median(values), unit, f"{note}; median of {each}"))

    for name, note in MEASUREMENTS.items():
        system = WARM if name in own else f"version {ray('version')}, no TLS or sandbox"
        unit = "ms" if name.endswith("_ms") else "calls/s"
        add(name, [each[name] for each in rounds], unit, f"{note}; {system}")
    for name, (ours, *theirs) in RATIOS.items():
        best = max(theirs, key=lambda n: statistics.median(each[n] for each in rounds))
        add(name, [each[ours] / each[best] for each in rounds], "x", f"{ours} / {best}")


def commands_per_s(work: intertie.Function[..., Any]) -> float:
    """Return the rate of commands that warm workers run in batches."""

    def run(count: int) -> None:
        assert list(work.map(["command"] * count, progress=False)) == [0] * count

    return per_second(run, COMMANDS)


def durable_per_s(cluster: Cluster, count: int) -> float:
    """Return the rate of process tasks, from the first submission to the last final state."""
    with intertie.SyncClient.from_context("dev", config=cluster.layout.context_file) as client:

        def run(count: int) -> None:
            created = client.create_tasks([roundtrip.spec(n) for n in range(count)])
            ended = client.wait_all([each.task for each in created], timeout_s=300)
            assert all(task.state is TaskState.SUCCEEDED for task in ended.values())

        run(4)
        started = time.perf_counter()
        run(count)
        return count / (time.perf_counter() - started)


def main() -> None:
    """Measure Dask and HyperQueue, then durable tasks, then functions beside Ray."""
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))  # not in JSON
    out = report("peers", __doc__ or "")
    require(*CLUSTER)
    python = peers_python()
    with peer(python, "distributed") as dask:
        note = f"version {dask('version')}; a task per call, in memory, no TLS; at least once"
        out.add(Figure("dask_calls_per_s", dask("calls_per_s"), "calls/s", note))
        out.add(Figure("dask_call_ms", dask("call_ms"), "ms", "median, one call at a time"))
    with peer(python, "hyperqueue") as hq:
        hq_per_s = hq("commands_per_s")
        note = f"version {hq('version')}; a process per task, in memory, no sandbox or logs"
        out.add(Figure("hyperqueue_commands_per_s", hq_per_s, "commands/s", note))

    with federation(WORKERS, roundtrip.WithoutSandbox) as cluster:
        durable = {"durable_no_sandbox": durable_per_s(cluster, 600)}
    with federation(WORKERS) as cluster:  # Last, because the client of functions stays open.
        durable["durable"] = durable_per_s(cluster, 150)
        os.environ["INTERTIE_CONFIG"] = str(cluster.layout.context_file)
        with closing(warm_function(out)) as work:
            commands = commands_per_s(work)
            with peer(python, "ray") as ray:
                compare_with_ray(out, work, ray)
    out.add(Figure("commands_per_s", commands, "commands/s", f"map of {TRUE}, batched; {WARM}"))
    note = "submitted in batches; each task is stored, fenced and metered, and outlives the client"
    for name, rate in durable.items():
        out.add(Figure(f"{name}_per_s", rate, "tasks/s", note))
        out.add(Figure(f"{name}_vs_hyperqueue", rate / hq_per_s, "x"))


if __name__ == "__main__":
    main()
