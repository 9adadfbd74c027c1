"""GPU packing and the cost of a placement: `python -m bench.placement [--nodes CSV --pods CSV]`.

The inputs have the format of Alibaba's openb trace. As in Weng et al. (USENIX ATC 2023), only the
nodes with GPUs are used, and the pods arrive in random order until the requested GPUs equal the
capacity. No pod ends, and a pod that does not fit is dropped. The scheduler sees each pod only when
it arrives.
"""

import argparse
import csv
import gc
import gzip
import itertools
import random
import resource
import statistics
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from typing import Any

import msgspec

from bench.datasets import DATA
from bench.harness import Figure, Report, quantile, require
from intertie.base.interfaces import Now
from intertie.base.values import changed
from intertie.model.pool import WHOLE, Device, NodeCapability, ResourceRequest
from intertie.model.spec import Accelerators, Resources, RunSpec, TaskSpec
from intertie.model.states import RunState
from intertie.model.token import Epoch, Token
from intertie.model.validate import resource_requests
from intertie.rules.scheduling.settings import PlacementPolicy
from regional.domain.core import RegionCore
from regional.domain.effects import ToNode
from regional.domain.events import CreateNative, EvictRun, NodeConnected, NodeMessage
from regional.domain.placement.fragmentation import TaskMix
from regional.domain.placement.placer import Placer
from regional.domain.placement.resources import Claim, Hardware, NodeResources
from regional.domain.rows import RUN
from regional.domain.runs.run import RegionRank, RunRequest
from regional.domain.settings import Site, Timing
from serverlib.model.agent_session import AgentHello, AgentRunUpdate, StartRun
from serverlib.runtime.runtime import LoadedRow

TRACES = DATA / "traces"
NODES = TRACES / "alibaba_gpu2023_openb_nodes.csv"
PODS = TRACES / "alibaba_gpu2023_openb_pods_default.csv.gz"
POLICIES = ("fgd", "best_fit", "random")
MIB = 1 << 20
NOW = Now(10**12, "boot", 1_800_000_000_000)
SITE = Site(region="bench", jurisdiction="DE", incarnation="1", max_queue=1_000_000)
LOAD = 0.5
"""The part of the GPUs that is in use while the cost is measured."""
MEASURED = 1_000
_SMALL = ResourceRequest(cpu=1, memory=1, disk=1)
QUEUED = 100_000


# --- traces --------------------------------------------------------------------------------------


def _rows(path: Path) -> list[dict[str, str]]:
    with (gzip.open if path.suffix == ".gz" else open)(path, "rt", encoding="utf-8") as file:
        return list(csv.DictReader(file))


def read_nodes(path: Path) -> list[NodeCapability]:
    """Return the nodes that have GPUs. The trace gives no device memory and no topology."""
    return [
        NodeCapability(
            cpu=int(row["cpu_milli"]),
            memory=int(row["memory_mib"]) * MIB,
            disk=1 << 40,
            architecture="x86_64",
            devices=tuple(
                Device(index=i, uuid=f"{i}", vendor="nvidia", model=row["model"], memory=16 << 30)
                for i in range(int(row["gpu"]))
            ),
        )
        for row in _rows(path)
        if int(row["gpu"])
    ]


def read_pods(path: Path) -> list[TaskSpec]:
    """Return the pods as tasks. `gpu_spec` lists the accepted models, separated by `|`."""
    pods = []
    for row in _rows(path):
        count, milli = int(row["num_gpu"]), int(row["gpu_milli"])
        models = tuple(sorted(set((row.get("gpu_spec") or "").split("|")) - {"", "nan"}))
        resources = Resources(
            cpu=max(1, int(row["cpu_milli"])),
            memory=max(1, int(row["memory_mib"])) * MIB,
            disk=MIB,
            accelerators=Accelerators(
                count=count, fraction=milli if count == 1 and milli < WHOLE else 0, model=models
            ),
        )
        pods.append(TaskSpec(run=RunSpec(command=("true",)), resources=resources))
    return pods


def with_named_models(pods: Sequence[TaskSpec], nodes: Sequence[NodeCapability]) -> list[TaskSpec]:
    """Make a third of the GPU pods name the model of one or two random nodes that they fit."""
    rng, named = random.Random(0), []
    for pod in pods:
        need, models = pod.resources, set[str]()
        if need.accelerators.count and rng.random() < 1 / 3:
            fitting = [
                node.devices[0].model
                for node in rng.choices(nodes, k=64)
                if len(node.devices) >= need.accelerators.count
                and node.cpu >= need.cpu
                and node.memory >= need.memory
            ]
            models = set(fitting[: rng.choice((1, 1, 1, 2))])
        accelerators = changed(need.accelerators, model=tuple(sorted(models)))
        named.append(changed(pod, resources=changed(need, accelerators=accelerators)))
    return named


def _arrivals(pods: Sequence[TaskSpec], rng: random.Random) -> Iterator[TaskSpec]:
    while True:
        yield from rng.sample(pods, len(pods))


# --- packing -------------------------------------------------------------------------------------


def allocation_curve(
    nodes: Sequence[NodeCapability], pods: Sequence[TaskSpec], policy: str, seed: int
) -> list[float]:
    """Return the allocated part of the GPUs after 1%, 2%, ... 100% of them were requested."""
    rng, mix = random.Random(seed), TaskMix()
    placer = Placer(PlacementPolicy(policy=policy), mix)
    for number, node in enumerate(rng.sample(nodes, len(nodes))):
        empty = NodeResources(Hardware.of(f"n{number}", node, {}))
        placer.put(empty.id, empty)
        mix.count_node(empty, 1)
    capacity = WHOLE * sum(len(node.devices) for node in nodes)
    requested = allocated = 0
    curve: list[float] = []
    for pod in _arrivals(pods, rng):
        (request,) = resource_requests(pod)
        mix.observe(request)
        requested += request.device_millis
        for rank in placer.find(request, "p"):
            claim = Claim(request, "p", rank.devices, rank.share)
            mix.count_node(placer.nodes[rank.node], -1)
            placer.put(rank.node, placer.nodes[rank.node].plus(claim))
            mix.count_node(placer.nodes[rank.node], 1)
            allocated += rank.share * len(rank.devices)
        curve += [allocated / capacity] * (min(100, 100 * requested // capacity) - len(curve))
        if requested >= capacity:
            break
    return curve


def mean_curves(
    nodes: Sequence[NodeCapability], pods: Sequence[TaskSpec], seeds: int
) -> dict[str, list[float]]:
    """Return the allocation curve of each policy, averaged over the seeds."""
    curves = {p: [allocation_curve(nodes, pods, p, s) for s in range(seeds)] for p in POLICIES}
    return {p: list(map(statistics.fmean, zip(*curves[p], strict=True))) for p in POLICIES}


# --- cost ----------------------------------------------------------------------------------------


def _task(number: int) -> str:
    return f"projects/bench/tasks/00-01890000-0000-7000-8000-{number:012x}"


def _request(number: int) -> dict[str, Any]:
    return {"correlation_id": number, "request_id": f"{number}", "request_digest": ""}


def _attach(core: RegionCore, nodes: Sequence[NodeCapability], count: int) -> tuple[float, int]:
    """Connect `count` nodes of the trace's mix. Return the CPU seconds and the number of GPUs."""
    chosen = random.Random(0).choices(nodes, k=count)
    gc.freeze()  # Collecting the trace and earlier regions is not a cost of this one.
    started = time.process_time()
    for number, capability in enumerate(chosen):
        hello = AgentHello(
            node=f"n{number}",
            incarnation="1",
            boot_id="1",
            site="",
            software="1",
            protocol_min=1,
            protocol_max=1,
            capability=capability,
            runs=(),
            supervisor_incarnation="1",
        )
        core.handle(NodeConnected(session_id=1, hello=hello), NOW)
    core.pool.available().fits(_SMALL)  # The indexes are updated when they are read.
    return time.process_time() - started, sum(len(node.devices) for node in chosen)


def placement_cost(
    nodes: Sequence[NodeCapability], pods: Sequence[TaskSpec], count: int
) -> tuple[list[float], float]:
    """Return the CPU ms of each placement in a half-full region, and the CPU seconds to attach.

    A placement is one event of the region's core: from the submission to the start command. Runs
    end at random to keep the load constant.
    """
    core, rng = RegionCore([], NOW, site=SITE, timing=Timing()), random.Random(0)
    attach_s, gpus = _attach(core, nodes, count)
    running: list[tuple[str, StartRun, int]] = []
    took: list[float] = []
    used = level = 0
    for number, pod in enumerate(_arrivals(pods, rng)):
        (request,) = resource_requests(pod)
        if len(took) == 2 * MEASURED:
            break
        event = CreateNative(**_request(number), task=_task(number), spec=pod, principal="owner")
        started = time.process_time()
        effects = core.handle(event, NOW)
        took_ms = 1_000 * (time.process_time() - started)
        sent = next((effect for effect in effects if isinstance(effect, ToNode)), None)
        if sent is None or not isinstance(sent.message, StartRun):
            assert number < 100 * gpus, "almost no pod fits any node"
            core.handle(EvictRun(**_request(-number), task=event.task, reason="full"), NOW)
            continue
        if took or used >= LOAD * gpus * WHOLE or number > 2 * gpus:
            level = level or used
            took.append(took_ms)
        running.append((sent.node, sent.message, request.device_millis))
        used += request.device_millis
        while took and used > level:
            node, start, millis = running.pop(rng.randrange(len(running)))
            end = AgentRunUpdate(
                task=start.task, token=start.token, state=RunState.ENDED, exit_code=0
            )
            core.handle(NodeMessage(session_id=1, node=node, message=end), NOW)
            used -= millis
    return took[MEASURED:], attach_s


def peak_memory_mib(nodes_path: Path, pods_path: Path) -> float:
    """Return the peak size of a process whose core has 5,000 nodes and 100,000 queued runs."""
    stored = itertools.cycle(map(msgspec.json.encode, read_pods(pods_path)))

    def row(number: int) -> LoadedRow:
        spec: TaskSpec = msgspec.json.decode(next(stored), type=TaskSpec)  # No shared objects.
        request = RunRequest(spec=spec, resources=resource_requests(spec)[0], queued_ms=NOW.utc_ms)
        token = Token(Epoch(1, 1), 0)
        run = RegionRank(
            task=_task(number), project="bench", token=token, native=False, request=request
        )
        return LoadedRow(RUN, run.key, run)

    # Guest runs stay queued, because the region has no lease from a federation.
    core = RegionCore(map(row, range(QUEUED)), NOW, site=SITE, timing=Timing())
    _attach(core, read_nodes(nodes_path), 5_000)
    assert len(core.queue) == QUEUED, "all runs are still queued"
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


# --- report --------------------------------------------------------------------------------------


def _report_packing(
    report: Report, name: str, curves: dict[str, list[float]], published: str
) -> None:
    others = ", ".join(f"{policy} {curves[policy][-1]:.3f}" for policy in POLICIES[1:])
    report.add(Figure(name, curves["fgd"][-1], "of all GPUs", f"{others}; {published}"))
    for policy in POLICIES[1:]:
        report.add(Figure(f"{name}_{policy}", curves[policy][-1], "of all GPUs"))


def _report_cost(report: Report, nodes: Sequence[NodeCapability], pods: Sequence[TaskSpec]) -> None:
    results = {count: placement_cost(nodes, pods, count) for count in (100, 1_213, 5_000)}
    mean = {count: statistics.fmean(took) for count, (took, _) in results.items()}
    for count, (took, _) in results.items():
        report.add(
            Figure(f"cost_{count}", mean[count], "CPU ms", f"p99 {quantile(took, 0.99):.2f}")
        )
    report.add(Figure("cost_5000_vs_100", mean[5_000] / mean[100], "times", "version 0.1: 31"))
    per_node = {count: attach_s / count for count, (_, attach_s) in results.items()}
    report.add(Figure("attach_5000", results[5_000][1], "CPU s", "version 0.1: 17"))
    report.add(Figure("attach_5000_vs_1213", per_node[5_000] / per_node[1_213], "times per node"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=Path, default=NODES, help="openb node list")
    parser.add_argument("--pods", type=Path, default=PODS, help="openb pod list")
    parser.add_argument("--seeds", type=int, default=1, help="arrival orders to average")
    parser.add_argument("--only", choices=["packing", "cost", "memory"])
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    options = parser.parse_args()
    require(options.nodes, options.pods)
    try:
        nodes, pods = read_nodes(options.nodes), read_pods(options.pods)
    except (OSError, KeyError, ValueError) as error:
        parser.error(f"cannot read --nodes and --pods in the openb format: {error!r}")
    if not nodes or options.seeds < 1 or not any(p.resources.accelerators.count for p in pods):
        parser.error("needs a node with GPUs, a pod that requests one, and --seeds of at least 1")
    report = Report("placement", options.output == "json")
    if options.only in (None, "memory"):
        with ProcessPoolExecutor(1, get_context("spawn")) as pool:
            mib = pool.submit(peak_memory_mib, options.nodes, options.pods).result()
        report.add(Figure("memory_5000_nodes_100000_runs", mib, "MiB", "limit 1024"))
    if options.only in (None, "packing"):
        has_models = any(pod.resources.accelerators.model for pod in pods)
        published = "published FGD: 0.952 on the default list, 0.878 if a third name models"
        _report_packing(
            report, "gpu_allocation", mean_curves(nodes, pods, options.seeds), published
        )
        if not has_models:
            curves = mean_curves(nodes, with_named_models(pods, nodes), options.seeds)
            _report_packing(report, "gpu_allocation_models", curves, "a generated pod list")
    if options.only in (None, "cost"):
        _report_cost(report, nodes, pods)


if __name__ == "__main__":
    main()
