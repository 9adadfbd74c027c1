"""Useful GPU time of one large training job over 30 simulated days, with and without health scores.

    python -m bench.goodput --stats .data/failures/failure_stats.csv

Each policy meets the same failures on the same seeds:

- plain restart takes the first nodes that are up. It keeps no history.
- Intertie gives the evidence to the production `HealthController`, and asks the `Placer`.
- the oracle knows the bad nodes, and uses them only if too few others are up.
- rotation, a second baseline, replaces a failed node with the spare that has waited longest.

`goodput_gap_closed` is (intertie - plain restart) / (oracle - plain restart). `ASSUMPTIONS` lists
everything else, and each run prints it.
"""

import argparse
import csv
import heapq
import random
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean, stdev

from bench.datasets import DATA
from bench.harness import Figure, Report, require
from intertie.base.interfaces import NS_PER_MS, Now
from intertie.base.values import changed
from intertie.model.failure import Diagnosis, EvidenceSource, Failure
from intertie.model.health import CheckDevices, DeviceError, DeviceReport
from intertie.model.pool import Device, NodeCapability, ResourceRequest
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.states import FailureClass, Outcome
from intertie.model.token import Epoch, Token
from regional.domain.effects import EffectBuffer, ToNode
from regional.domain.health.controller import HealthController
from regional.domain.jobs.job import Job
from regional.domain.pool.nodes import NodePool, PoolNode
from regional.domain.runs.run import RegionRank, RunPlacement, RunRequest
from regional.domain.settings import Site
from serverlib.model.agent_session import AgentHello

STATS = DATA / "failures" / "failure_stats.csv"
DATASET, DATASET_GPUS, DATASET_HOURS = "llama3_405b_54d", 16_384, 54 * 24
HOURS, NODES, GPUS = 30 * 24, 256, 8
CHECKPOINT_H, RESTART_H = 30 / 60, 10 / 60
_START_MS, _HOUR_MS = 1_800_000_000_000, 3_600_000
ASSUMPTIONS = """\
The pool has 256 nodes of 8 GPUs. One job uses all but {spares} nodes, and needs all of its nodes.
Failures are Poisson, at the rate per GPU-hour and causes of Llama 3 (16,384 GPUs, 54 days).
In addition, {bad_nodes} random nodes fail every {bad_hours:g} hours, with the same causes except \
software. Repairs do not cure them, and they pass every check.
Only a node that the job uses can fail. A GPU failure hits a random GPU of the node.
A GPU failure gives a fatal device error, and a host failure or maintenance a reboot. Either takes \
the node out for {repair_hours:g} hours under every policy.
Network, disk and silent corruption failures are unexplained: nothing names their node, and it \
stays up. Software failures are user errors.
Each failure is noticed at once, loses the work since the last checkpoint, and costs a restart of \
10 minutes. Checkpoints are 30 minutes apart and free. No failure gives a warning.
The job waits while too few nodes are usable, also if Intertie's quarantine is the cause.
Intertie has its default settings. Goodput is the part of the 30 days whose work is kept."""


@dataclass(frozen=True)
class Scenario:
    """The assumptions that no data set gives."""

    bad_nodes: int = 4
    bad_hours: float = 48
    repair_hours: float = 4
    spares: int = 8


@dataclass(frozen=True, order=True)
class Fault:
    """One failure. `kind` is the evidence that it leaves: device, host, unexplained or user."""

    hour: float
    node: int
    gpu: int
    kind: str


def read_mix(path: Path) -> dict[str, int]:
    """Return the number of Llama 3's interruptions by the evidence that they leave."""
    mix = dict.fromkeys(("device", "host", "unexplained", "user"), 0)
    with path.open(encoding="utf-8") as file:
        for row in (row for row in csv.DictReader(file) if row["dataset"] == DATASET):
            cause, label = row["cause"], row["suggested_label"]
            if label == "user_code":
                kind = "user"
            elif "GPU" in cause:
                kind = "device"
            elif label in ("hardware", "preempted") and "Silent" not in cause:
                kind = "host"
            else:
                kind = "unexplained"
            mix[kind] += int(row["count"])
    return mix


def draw_faults(
    mix: Mapping[str, int], scenario: Scenario, seed: int
) -> tuple[list[Fault], set[int]]:
    """Return all failures in order of time, and the bad nodes."""
    rng = random.Random(seed)
    bad = set(rng.sample(range(NODES), scenario.bad_nodes))
    usual = sum(mix.values()) / DATASET_HOURS / DATASET_GPUS * GPUS
    of_nodes = {kind: count for kind, count in mix.items() if kind != "user"}
    sources = [(node, usual, mix) for node in range(NODES)]
    sources += [(node, 1 / scenario.bad_hours, of_nodes) for node in sorted(bad)]
    faults = []
    for node, rate, causes in sources:
        hour = 0.0
        while (hour := hour + rng.expovariate(rate)) < HOURS:
            (kind,) = rng.choices(list(causes), list(causes.values()))
            faults.append(Fault(hour, node, rng.randrange(GPUS), kind))
    return sorted(faults), bad


class PlainRestart:
    """Takes the first nodes that are up. Subclasses override what they do differently."""

    def __init__(self, size: int, bad: set[int]) -> None:
        self.size, self.bad = size, bad

    def choose(self, _hour: float, up: list[int], /) -> Sequence[int]:
        """Return the job's nodes, or fewer if it must wait."""
        return up[: self.size]

    def on_fault(self, fault: Fault, nodes: Sequence[int]) -> None:
        """Learn of a failure of the job."""

    def on_repair(self, hour: float, fault: Fault) -> None:
        """Learn that a node is up again."""


class Oracle(PlainRestart):
    """Uses the bad nodes last."""

    def choose(self, _hour: float, up: list[int], /) -> Sequence[int]:
        return sorted(up, key=lambda node: node in self.bad)[: self.size]


class Rotation(PlainRestart):
    """Uses the nodes last that were repaired last."""

    def __init__(self, size: int, bad: set[int]) -> None:
        super().__init__(size, bad)
        self._repaired = [0.0] * NODES

    def choose(self, _hour: float, up: list[int], /) -> Sequence[int]:
        return sorted(up, key=self._repaired.__getitem__)[: self.size]

    def on_repair(self, hour: float, fault: Fault) -> None:
        self._repaired[fault.node] = hour


class Intertie(PlainRestart):
    """Drives the region's health controller and placer. It does not know the bad nodes."""

    def __init__(self, size: int, _bad: set[int]) -> None:
        super().__init__(size, set())
        site = Site(region="bench", jurisdiction="DE", incarnation="1")
        self._effects = EffectBuffer(site, _now(0))
        self._pool = NodePool(self._effects, lambda: None, site.placement)
        self._ranks: list[RegionRank] = []
        self._health = HealthController(
            site, self._effects, self._pool, lambda _: self._ranks, lambda run, _: run
        )
        request = ResourceRequest(cpu=1_000, memory=1, disk=1, devices=GPUS, nodes=size)
        self._job = Job(
            key="job",
            project="train",
            priority=2,
            resources=request,
            estimate_ms=HOURS * _HOUR_MS,
            checkpoint_ms=round(CHECKPOINT_H * _HOUR_MS),
        )
        for node in range(NODES):
            self._connect(node, boot="0")

    def choose(self, hour: float, up: list[int], /) -> Sequence[int]:
        self._effects.begin(_now(hour))
        self._health.on_heartbeat()
        self._answer_checks(up)
        down = {_name(node) for node in set(range(NODES)) - set(up)}
        ranks = self._pool.available().find(
            self._job.resources, excluded=down, sensitivity=self._job.sensitivity
        )
        return [int(rank.node) for rank in ranks]

    def on_fault(self, fault: Fault, nodes: Sequence[int]) -> None:
        self._effects.begin(_now(fault.hour))
        node = self._pool.nodes[_name(fault.node)]
        if fault.kind == "device":
            uuid = f"{node.id}/{fault.gpu}"
            error = DeviceError(id=str(fault), device=uuid, code="xid", message="XID", fatal=True)
            self._health.on_device_report(node, DeviceReport(errors=(error,)))
        elif fault.kind == "host":
            node.unknown = True
        else:
            self._fail_run(fault, nodes)

    def on_repair(self, hour: float, fault: Fault) -> None:
        self._effects.begin(_now(hour))
        if fault.kind == "host":
            self._connect(fault.node, boot=str(hour))

    def _fail_run(self, fault: Fault, nodes: Sequence[int]) -> None:
        """Report a failure as rank 0 sees it, whichever node has caused it."""
        failure_class = FailureClass.USER if fault.kind == "user" else FailureClass.COMMUNICATION
        run = RegionRank(
            task="projects/train/tasks/job",
            project="train",
            token=Token(Epoch(1, round(fault.hour * _HOUR_MS)), 1),
            native=False,
            request=RunRequest(
                spec=TaskSpec(run=RunSpec(command=("train",))), resources=self._job.resources
            ),
        )
        self._ranks = [
            changed(run, rank=rank, placement=RunPlacement(node=_name(node), started_ms=1))
            for rank, node in enumerate(nodes)
        ]
        failure = Failure(
            node=self._ranks[0].node,
            outcome=Outcome.FAILED,
            failure_class=failure_class,
            signature=fault.kind,
            diagnosis=Diagnosis(
                failure_class=failure_class, confidence=0.8, source=EvidenceSource.LOG, summary=""
            ),
        )
        self._health.on_placement_end(self._ranks[0], Outcome.FAILED, failure)

    def _answer_checks(self, up: list[int]) -> None:
        for effect in list(self._effects.finish()):
            match effect:
                case ToNode(node=node, message=CheckDevices(devices=devices)) if int(node) in up:
                    report = DeviceReport(passed=devices)
                    self._health.on_device_report(self._pool.nodes[node], report)

    def _connect(self, number: int, boot: str) -> None:
        name = _name(number)
        devices = tuple(
            Device(index=i, uuid=f"{name}/{i}", vendor="nvidia", model="H100") for i in range(GPUS)
        )
        hello = AgentHello(
            node=name,
            incarnation=boot,
            boot_id=boot,
            site="",
            software="",
            protocol_min=1,
            protocol_max=1,
            capability=NodeCapability(
                cpu=96_000, memory=1 << 40, disk=1 << 40, architecture="x86_64", devices=devices
            ),
        )
        node = PoolNode(hello, 1, 0, self._pool.allocation(name))
        self._health.on_connect(node, self._pool.nodes.get(name))
        self._pool.put_node(name, node)


def _name(node: int) -> str:
    return f"{node:03d}"


def _now(hour: float) -> Now:
    ms = round(hour * _HOUR_MS)
    return Now(ms * NS_PER_MS, "boot", _START_MS + ms)


def simulate(policy: PlainRestart, faults: Sequence[Fault], scenario: Scenario) -> float:
    """Return the part of the time whose work is kept."""
    repairs: list[tuple[float, Fault]] = []
    hour, useful, pending = 0.0, 0.0, iter(faults)
    while hour < HOURS:
        while repairs and repairs[0][0] <= hour:
            policy.on_repair(*heapq.heappop(repairs))
        down = {fault.node for _, fault in repairs}
        nodes = policy.choose(hour, [node for node in range(NODES) if node not in down])
        if len(nodes) < policy.size:
            hour += RESTART_H
            continue
        used = set(nodes)
        fault = next((each for each in pending if each.hour >= hour and each.node in used), None)
        if fault is None:
            return (useful + max(0, HOURS - hour - RESTART_H)) / HOURS
        useful += max(0, fault.hour - hour - RESTART_H) // CHECKPOINT_H * CHECKPOINT_H
        while repairs and repairs[0][0] <= fault.hour:
            policy.on_repair(*heapq.heappop(repairs))
        policy.on_fault(fault, nodes)
        if fault.kind in ("device", "host"):
            heapq.heappush(repairs, (fault.hour + scenario.repair_hours, fault))
        hour = fault.hour
    return useful / HOURS


POLICIES: Mapping[str, Callable[[int, set[int]], PlainRestart]] = {
    "plain_restart": PlainRestart,
    "rotation": Rotation,
    "intertie": Intertie,
    "oracle": Oracle,
}


def compare(mix: Mapping[str, int], scenario: Scenario, seeds: range) -> dict[str, list[float]]:
    """Return the goodput of each policy on each seed."""
    results: dict[str, list[float]] = {name: [] for name in POLICIES}
    for seed in seeds:
        faults, bad = draw_faults(mix, scenario, seed)
        for name, policy in POLICIES.items():
            results[name].append(simulate(policy(NODES - scenario.spares, bad), faults, scenario))
    return results


def gap_closed(results: Mapping[str, list[float]], baseline: str) -> tuple[float, float]:
    """Return the part of the gap from a baseline to the oracle, and its paired standard error."""
    rows = list(zip(results[baseline], results["intertie"], results["oracle"], strict=True))
    gap = fmean(oracle - base for base, _, oracle in rows)
    if gap <= 0:
        return 0.0, 0.0
    closed = fmean(ours - base for base, ours, _ in rows) / gap
    residuals = [ours - base - closed * (oracle - base) for base, ours, oracle in rows]
    return closed, stdev(residuals) / len(rows) ** 0.5 / gap


def main() -> None:
    usual = Scenario()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--stats", type=Path, default=STATS, help="failure_stats.csv")
    parser.add_argument("--seeds", type=int, default=20, help="number of seeds")
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--bad-nodes", type=int, default=usual.bad_nodes)
    parser.add_argument("--bad-hours", type=float, default=usual.bad_hours, help="mean lifetime")
    parser.add_argument("--repair-hours", type=float, default=usual.repair_hours)
    parser.add_argument("--spares", type=int, default=usual.spares)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    options = parser.parse_args()
    require(options.stats)
    scenario = Scenario(options.bad_nodes, options.bad_hours, options.repair_hours, options.spares)
    try:
        mix = read_mix(options.stats)
    except (OSError, KeyError, ValueError) as error:
        parser.error(f"cannot read --stats: {error!r}")
    if not sum(mix.values()):
        parser.error(f"--stats has no rows of the data set {DATASET}")
    counts_fit = 0 < scenario.bad_nodes < NODES and 0 <= scenario.spares < NODES - 1
    if options.seeds < 2 or not counts_fit or min(scenario.bad_hours, scenario.repair_hours) <= 0:
        parser.error(
            "needs at least 2 seeds, 1 to 255 bad nodes, 0 to 254 spares and positive hours"
        )
    report = Report("goodput", options.output == "json")
    text = f"{ASSUMPTIONS.format(**vars(scenario))}\nInterruptions by evidence: {mix}\n"
    print(text, file=sys.stderr if report.as_json else sys.stdout, flush=True)
    results = compare(mix, scenario, range(options.first_seed, options.first_seed + options.seeds))
    for name, values in results.items():
        report.add(Figure(f"goodput_{name}", 100 * fmean(values), "%", f"{len(values)} seeds"))
    closed, error_ = gap_closed(results, "plain_restart")
    detail = f"target 0.5; standard error {error_:.2f}; {scenario}"
    report.add(Figure("goodput_gap_closed", closed, "ratio", detail))
    closed, error_ = gap_closed(results, "rotation")
    report.add(Figure("gap_closed_from_rotation", closed, "ratio", f"standard error {error_:.2f}"))


if __name__ == "__main__":
    main()
