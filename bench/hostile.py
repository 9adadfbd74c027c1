"""Hostile tenants attack real processes: `python -m bench.hostile [--seconds 600]`.

Each attack has its own process (`tests/support/hostile`). They send raw requests and specs to the
federation and a gateway, tasks with hostile file trees, requests to the console, and anonymous
calls to the join port. Meanwhile another project submits and lists tasks, and the operator reclaims
the pool every few seconds. Afterwards, atheris fuzzes the parsers. The slowest inputs are printed
to stderr. The last part measures the network of tasks (`bench.hostile_network`).
"""

import argparse
import asyncio
import contextlib
import json
import logging
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from heapq import nlargest
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import httpx
import uv

from bench.harness import CLUSTER, Figure, Report, quantile, require
from bench.hostile_network import NETWORK_NEEDS, network_figures
from devcluster.layout import Layout
from intertie.errors import IntertieError
from intertie.model.lending import Quantity, ReclaimState
from intertie.model.names import TaskName
from intertie.model.spec import Resources, RunSpec, TaskSpec
from intertie.sdk.client import Client
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.pool import PoolClient
from intertie.transport.channel import open_channel
from intertie.transport.credentials import anonymous_credentials
from tests.support.cluster import LARGE, SMALL, RealCluster, connect, make_cluster
from tests.support.hostile import calls, tenants, trees, web
from tools.environment import ROOT

ATTACKS = ("calls", "trees", "console", "join")
AGENTS = 2
TIMEOUT_S = 20.0
RECLAIM_DEADLINE_S, RECLAIM_EVERY_S = 10, 15
VICTIM_PAUSE_S = 0.05
ALL_CPUS = sorted(os.sched_getaffinity(0))
CENTRAL_CPUS = ALL_CPUS[: max(1, len(ALL_CPUS) // 2)]
OTHER_CPUS = ALL_CPUS[len(ALL_CPUS) // 2 :]
STEP_METRIC = "intertie_event_loop_step_cpu_seconds_max"


def _now() -> float:
    return asyncio.get_running_loop().time()


# --- the attackers -------------------------------------------------------------------------------


async def _send_all[T](
    inputs: Iterator[T], send: Callable[[T], Awaitable[str]], workers: int, seconds: float
) -> None:
    """Send inputs for some time. Print each with its result and duration, as a line of JSON."""

    async def work() -> None:
        for each in inputs:
            started, result = _now(), "UNANSWERED"
            try:
                result = await send(each)
            except IntertieError as exc:
                result = exc.reason.value
            finally:
                print(json.dumps([_now() - started, result, repr(each)]), flush=True)

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds), asyncio.TaskGroup() as group:
            for _ in range(workers):
                group.create_task(work())


async def _finished_task(client: Client) -> TaskName:
    task = await client.create_task(TaskSpec(run=RunSpec(command=("true",)), resources=SMALL))
    await client.wait(str(task.name), timeout_s=60)
    return task.name


async def _attack_with_calls(client: Client, layout: Layout, seconds: float, seed: int) -> None:
    caller = calls.Caller(client, str(await _finished_task(client)))

    async def free_quotas() -> None:
        while True:
            await asyncio.sleep(5)
            with contextlib.suppress(IntertieError):
                await tenants.cancel_all(layout, client.project)

    cleaner = asyncio.create_task(free_quotas())
    await _send_all(calls.calls(seed), lambda c: caller.send(c, TIMEOUT_S), 2, seconds)
    cleaner.cancel()
    await caller.close()


async def _attack_with_trees(client: Client, seconds: float, seed: int) -> None:
    async def send(tree: trees.Tree) -> str:
        task = await trees.submit(client, tree)
        task = await client.wait(str(task.name), timeout_s=120)
        return str(task.failure_class or task.state)

    await _send_all(trees.trees(seed), send, 4, seconds)


async def _attack_console(client: Client, seconds: float, seed: int) -> None:
    task = await _finished_task(client)
    link = await AdminClient(client.connection).create_console_link()
    origin, token = link.split("/login#")
    async with httpx.AsyncClient(
        base_url=origin,
        headers={"origin": origin},
        trust_env=False,
        timeout=None,
    ) as browser:
        response = await browser.post("/login", data={"token": token})
        assert response.is_redirect, "the login failed"

        async def send(request: web.PageRequest) -> str:
            try:
                return await web.send(browser, request, task)
            except httpx.TransportError:
                # The console closes a connection that is idle for 5 s, and this process has so low
                # a priority that it can pause for longer in the middle of a request.
                return "DISCONNECTED"

        await _send_all(web.requests(seed), send, 2, seconds)


async def _attack_join_port(client: Client, layout: Layout, seconds: float, seed: int) -> None:
    connection = client.connection
    target = f"127.0.0.1:{layout.load().join}"
    credentials = anonymous_credentials(connection.identity.current.trust_pem)
    channel = open_channel(target, connection.endpoint.server_name, credentials, connection.clock)

    async def send(call: calls.Call) -> str:
        await calls.send_bytes(channel, call.method, calls.encode(call, "", ""), TIMEOUT_S)
        return "OK"

    async with channel:
        await _send_all(calls.join_calls(seed), send, 2, seconds)


async def attack(name: str, root: str, seconds: str, seed: str) -> None:
    """Run one attack, as a project of that name."""
    os.nice(19)  # A real attacker builds its inputs on its own machine.
    logging.disable(logging.WARNING)  # The client warns about each odd file.
    layout = Layout.at(Path(root))
    async with tenants.client_of(layout, name) as client:
        if name == "calls":
            await _attack_with_calls(client, layout, float(seconds), int(seed))
        elif name == "console":
            await _attack_console(client, float(seconds), int(seed))
        elif name == "join":
            await _attack_join_port(client, layout, float(seconds), int(seed))
        else:
            await _attack_with_trees(client, float(seconds), int(seed))


async def _run_attack(name: str, cluster: RealCluster, seconds: float, seed: int) -> list[Any]:
    """Attack from another process, so that building the inputs does not delay the victim."""
    arguments = ("attack", name, str(cluster.layout.root), str(seconds), str(seed))
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "bench.hostile", *arguments, stdout=asyncio.subprocess.PIPE
    )
    os.sched_setaffinity(process.pid, OTHER_CPUS)
    try:
        async with asyncio.timeout(seconds + 120):
            output, _ = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
    assert process.returncode == 0, f"the attack with {name} failed"
    return [json.loads(line) for line in output.splitlines()]


# --- the others ----------------------------------------------------------------------------------


async def _victim(client: Client, is_done: Callable[[], bool]) -> dict[str, list[float]]:
    """Return the durations of submissions and lists. A failed call counts as a timeout."""
    spec = TaskSpec(run=RunSpec(command=("true",)), resources=Resources(cpu=1_000_000))
    took: dict[str, list[float]] = {"submit": [], "list": []}
    slowest, begin = [], _now()
    while not is_done():
        submit_s = list_s = TIMEOUT_S
        with contextlib.suppress(IntertieError):
            started = _now()
            task = await client.create_task(spec)
            submit_s, started = _now() - started, _now()
            assert [each async for each in client.list_tasks(limit=20)]
            list_s = _now() - started
            await client.cancel_task(str(task.name))
        took["submit"].append(submit_s)
        took["list"].append(list_s)
        slowest.append((max(submit_s, list_s), _now() - begin))
        await asyncio.sleep(VICTIM_PAUSE_S)
    calls_text = (f"{s * 1000:.0f} ms at {at_s:.1f} s" for s, at_s in nlargest(5, slowest))
    print(f"the victim's slowest calls: {', '.join(calls_text)}", file=sys.stderr)
    return took


async def _reclaim(pool: PoolClient) -> bool:
    """Reclaim the whole pool, lend it again, and return whether the deadline was met."""
    deadline = _now() + RECLAIM_DEADLINE_S
    reclaim = await pool.create_reclaim(
        Quantity(cpu=AGENTS * LARGE.cpu), "bench", deadline_ms=RECLAIM_DEADLINE_S * 1000
    )
    while reclaim.state is ReclaimState.RECLAIMING and _now() < deadline:
        await asyncio.sleep(0.1)
        reclaim = await pool.get_reclaim(reclaim.name)
    is_met = reclaim.state is ReclaimState.RECLAIMED and _now() <= deadline
    await pool.cancel_reclaim(reclaim.name)
    return is_met


async def _reclaims(pool: PoolClient, attacks: asyncio.Future[Any]) -> list[bool]:
    met = []
    while not (await asyncio.wait([attacks], timeout=RECLAIM_EVERY_S))[0]:
        try:
            met.append(await _reclaim(pool))
        except IntertieError:
            met.append(False)
    return met


def _pids(cluster: RealCluster) -> set[tuple[str, int]]:
    pids = {(name, process.pid) for name, process in cluster.processes.alive().items()}
    agents = cluster.description.agents
    return pids | {(f"supervisor of {a}", pid) for a in agents for pid in cluster.supervisors(a)}


def _separate_cpus(cluster: RealCluster) -> None:
    """Keep the region and its nodes off the CPU of the federation and the victim.

    They would be other machines. Otherwise the victim would wait for the kernel's scheduler while
    hostile tasks use the CPU time that they have paid for.
    """
    for name, pid in (*_pids(cluster), ("victim", os.getpid())):
        is_central = name in ("federation", "etcd", "victim")
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), CENTRAL_CPUS if is_central else OTHER_CPUS)


def _worst_steps(cluster: RealCluster) -> dict[str, float]:
    """Return the CPU time in ms of the longest step of each event loop that reports it."""
    worst = {}
    for name, ports in cluster.description.servers.items():
        url = f"http://127.0.0.1:{ports.telemetry}/metrics"
        with contextlib.suppress(OSError), urlopen(url, timeout=TIMEOUT_S) as response:
            for line in response.read().decode().splitlines():
                if line.startswith(STEP_METRIC):
                    worst[name] = float(line.split()[-1]) * 1000
    return worst


def _print_slow_steps(cluster: RealCluster) -> None:
    """Print the log lines about requests that blocked a server, before the logs are deleted."""
    for name in cluster.description.servers:
        for line in cluster.layout.log(name).read_text(errors="replace").splitlines():
            if "blocked the event loop" in line:
                print(line, file=sys.stderr)


# --- the figures ---------------------------------------------------------------------------------


async def under_attack(out: Report, cluster: RealCluster, options: argparse.Namespace) -> None:
    """Measure the victim alone and then during the attacks, and add the figures to a report."""
    context = cluster.layout.context_file
    async with connect(cluster) as user, PoolClient.from_context("dev", config=context) as pool:
        _separate_cpus(cluster)
        pids, until = _pids(cluster), _now() + max(5, options.seconds / 10)
        quiet = await _victim(user.client, lambda: _now() > until)
        steps_before = _worst_steps(cluster)
        attacks = asyncio.gather(
            *(_run_attack(name, cluster, options.seconds, options.seed) for name in options.attack)
        )
        during, met = await asyncio.gather(
            _victim(user.client, attacks.done), _reclaims(pool, attacks)
        )
    for name, results in zip(options.attack, await attacks, strict=True):
        _add_results(out, name, results)
    exited = sorted(name for name, _ in pids - _pids(cluster))
    out.add(Figure("process_exits", len(exited), "processes", ", ".join(exited)))
    out.add(Figure("reclaims_late", met.count(False), "reclaims", f"of {len(met)}"))
    p99 = {k: (quantile(during[k], 0.99) * 1000, quantile(quiet[k], 0.99) * 1000) for k in quiet}
    note = "; ".join(f"{k}: p99 {a:.1f} ms, quiet {b:.1f} ms" for k, (a, b) in p99.items())
    out.add(Figure("victim_p99_ratio", max(a / b for a, b in p99.values()), "x", note))
    _print_slow_steps(cluster)
    if steps := _worst_steps(cluster):
        note = ", ".join(f"{n} {ms:.0f} (quiet {steps_before[n]:.0f})" for n, ms in steps.items())
        out.add(Figure("worst_loop_cpu_ms", max(steps.values()), "ms", note))
    else:
        print(f"worst_loop_cpu_ms: skipped: no process exports {STEP_METRIC}", file=sys.stderr)


def _add_results(out: Report, name: str, results: list[Any]) -> None:
    counts = Counter(result for _, result, _ in results)
    note = ", ".join(f"{count} {result}" for result, count in counts.most_common())
    out.add(Figure(f"{name}_sent", len(results), "inputs", note))
    internal = [each for each in results if each[1] == "INTERNAL"]
    out.add(Figure(f"{name}_internal_errors", len(internal), "inputs"))
    disconnected = [each for each in results if each[1] == "DISCONNECTED"]
    slowest = sorted(results, reverse=True)[:5]
    for took_s, result, recipe in (*internal[:10], *disconnected[:10], *slowest):
        print(f"{took_s:6.2f} s {result} {recipe}", file=sys.stderr)


def fuzzing_python() -> str:
    """Install atheris, which has no build for Python 3.15, beside our dependencies."""
    python, program = str(ROOT / ".tools/fuzzing/bin/python"), uv.find_uv_bin()
    create = [program, "venv", "-q", "--allow-existing", "--no-project", "-p", "3.14"]
    install = [program, "pip", "install", "-q", "-p", python, "--group", "fuzzing"]
    for command in ([*create, ".tools/fuzzing"], [*install, "-r", "tools/constraints.txt"]):
        subprocess.run(command, cwd=ROOT, check=True)
    return python


async def fuzz_parsers(out: Report, seconds: float, seed: int) -> None:
    """Run `bench.hostile_parsers`, which stops at the first crash or slow input."""
    flags = (f"-max_total_time={max(1, round(seconds))}", f"-seed={seed}")
    process = await asyncio.create_subprocess_exec(
        *(fuzzing_python(), "-m", "bench.hostile_parsers", *flags),
        env={**os.environ, "PYTHONPATH": f"{ROOT}:{ROOT / 'client'}"},
        stderr=asyncio.subprocess.PIPE,
    )
    _, log = await process.communicate()
    lines = log.decode(errors="replace").splitlines()
    if process.returncode:
        print(*lines[-30:], sep="\n", file=sys.stderr)
    out.add(Figure("parser_crashes", int(bool(process.returncode)), "crashes", lines[-1]))


async def main() -> None:
    """Print all figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    parser.add_argument("--seconds", type=float, default=600, help="duration of the attack")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--attack", nargs="+", choices=ATTACKS, default=ATTACKS)
    needs = {"attacks": CLUSTER, "parsers": (), "network": NETWORK_NEEDS}
    parser.add_argument("--only", nargs="+", choices=needs, default=list(needs))
    options = parser.parse_args()
    require(*(need for name in options.only for need in needs[name]))
    out = Report("hostile", options.output == "json")
    if "attacks" in options.only:
        cluster = make_cluster(AGENTS)
        del cluster.changes["federation"]["console"]
        try:
            cluster.up(AGENTS)
            await under_attack(out, cluster, options)
        finally:
            cluster.end()
            os.sched_setaffinity(0, ALL_CPUS)
    if "parsers" in options.only:
        await fuzz_parsers(out, options.seconds / 10, options.seed)
    if "network" in options.only:
        for figure in await asyncio.to_thread(network_figures):
            out.add(figure)


if __name__ == "__main__":
    asyncio.run(attack(*sys.argv[2:]) if sys.argv[1:2] == ["attack"] else main())
