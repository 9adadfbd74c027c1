"""How fast the members of an array run: `python -m bench.width_rates [--members N] [-o json]`.

figure                      meaning
array_rate_vs_slurm         empty members a second, against an array of Debian's Slurm
small_output_rate_vs_empty  members with one tiny output each, against our empty ones

A rate counts from the submission until the last member has ended. Both systems have one node, and
run the same number of members at once. Ours is a development federation with the timeouts of
production, so each member has a sandbox and is metered. Slurm has neither, and is set up for high
throughput. Each side is stopped while the other runs.

A job of Slurm holds its core for about a second, however short it is. So its rate grows with
`--at-once` until the machine is busy, while ours is limited by the CPU.

Other work on the machine lowers the rates, so each is also reported as the CPU time of a member.
It needs root.
"""

import argparse
import asyncio
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import uvloop

from bench.harness import CLUSTER, Figure, Report, require
from bench.processes import DefaultTiming, federation, pids, tree_cpu_s, usage
from devcluster import configs
from devcluster.cluster import Cluster
from intertie.model.spec import Resources, RunSpec, TaskSpec
from intertie.model.states import TaskState
from intertie.sdk.client import Client
from tests.support.slurm import running_slurm
from tests.support.waiting import eventually_sync

NEEDS = (*CLUSTER, "root", "slurmctld")
AT_ONCE = 32
FIGURES = ("array_rate_vs_slurm", "small_output_rate_vs_empty")
EMPTY = ("/bin/true",)
SMALL_OUTPUT = ("/bin/sh", "-c", 'echo 1 > "$INTERTIE_OUTPUT_DIR/result"')
SLURM_SETTINGS = (
    "MaxArraySize=200000",
    # By default, Slurm leaves a freed core idle for up to three seconds.
    "SchedulerParameters=batch_sched_delay=0,sched_min_interval=0",
    "SlurmctldDebug=error",
    "SlurmdDebug=error",
)
_SLURM_POLL_S = 0.1
_TIMEOUT_S_PER_MEMBER = 2.0


@dataclass(frozen=True, slots=True)
class MemberRate:
    """The members per second of one array, and the CPU time for each member by process."""

    per_s: float
    cpu_ms: Mapping[str, float]

    @property
    def total_cpu_ms(self) -> float:
        """The CPU time of all processes for one member."""
        return sum(self.cpu_ms.values())

    def __str__(self) -> str:
        parts = ", ".join(f"{name} {used:.1f}" for name, used in self.cpu_ms.items())
        return f"CPU for each: {self.total_cpu_ms:.1f} ms; {parts}"


class WithVeth(DefaultTiming):
    """Its nodes connect sandboxes as a root agent does in production. That changes the firewall."""

    def _config(self, name: str) -> dict[str, configs.Table]:
        config = super()._config(name)
        if name in self.description.agents:
            config["sandbox"] = {**config["sandbox"], "veth": True}
        return config


async def measure(
    out: Report,
    members: int,
    *,
    at_once: int = AT_ONCE,
    figures: Sequence[str] = FIGURES,
    kind: type[Cluster] = DefaultTiming,
) -> None:
    """Report `figures` for arrays of `members`. It starts its own federation, and needs `NEEDS`."""
    with federation(1, kind) as cluster:
        await array_rate(cluster, EMPTY, at_once, at_once)  # Fills the caches.
        empty = await array_rate(cluster, EMPTY, members, at_once)
        out.add(Figure("empty_members_per_s", empty.per_s, "1/s", str(empty)))
        if "small_output_rate_vs_empty" in figures:
            small = await array_rate(cluster, SMALL_OUTPUT, members, at_once)
            out.add(Figure("small_outputs_per_s", small.per_s, "1/s", str(small)))
            out.add(_ratio("small_output_rate_vs_empty", small, empty, 0.8))
    if "array_rate_vs_slurm" in figures:
        slurm = await asyncio.to_thread(slurm_rate, members, at_once)
        out.add(Figure("slurm_members_per_s", slurm.per_s, "1/s", str(slurm)))
        out.add(_ratio("array_rate_vs_slurm", empty, slurm, 2))


def _ratio(metric: str, rate: MemberRate, floor: MemberRate, target: float) -> Figure:
    note = f">= {target}; {floor.total_cpu_ms / rate.total_cpu_ms:.2f} by CPU time"
    return Figure(metric, rate.per_s / floor.per_s, "x", note)


async def array_rate(
    cluster: Cluster, command: tuple[str, ...], members: int, at_once: int
) -> MemberRate:
    """Run an array on the only node of a cluster, with members of which `at_once` fit."""
    cpu = int(configs.AGENT_CPU) * 1000 // at_once
    resources = Resources(cpu=cpu, memory=32 << 20, disk=16 << 20)
    spec = TaskSpec(array=members, run=RunSpec(command=command), resources=resources)
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        before_s = _cpu_by_process_s(cluster)
        started = time.perf_counter()
        name = str((await client.create_task(spec)).name)
        ended = await client.wait(name, timeout_s=60 + members * _TIMEOUT_S_PER_MEMBER)
        took_s = time.perf_counter() - started
        after_s = _cpu_by_process_s(cluster)
    assert ended.state is TaskState.SUCCEEDED, ended.message
    cpu_ms = {name: (after_s[name] - before_s[name]) * 1000 / members for name in after_s}
    return MemberRate(members / took_s, cpu_ms)


def _cpu_by_process_s(cluster: Cluster) -> dict[str, float]:
    """Return the CPU time of each server. All that they have started counts as `children`."""
    servers = pids(cluster)
    used_s = {name.rpartition("/")[2]: usage(pid).cpu_s for name, pid in servers.items()}
    return used_s | {"children": tree_cpu_s(servers.values()) - sum(used_s.values())}


def slurm_rate(members: int, at_once: int) -> MemberRate:
    """Run an array of empty members on a Slurm node that has a core for each of `at_once`."""
    with running_slurm(1, cores=at_once, settings=SLURM_SETTINGS) as slurm:

        def run_array(size: int) -> None:
            slurm.sbatch(EMPTY[0], f"--array=1-{size}")
            timeout_s = 60 + size * _TIMEOUT_S_PER_MEMBER
            eventually_sync(lambda: not slurm.jobs(), timeout_s, _SLURM_POLL_S, what="no Slurm job")

        run_array(at_once)  # Fills the caches.
        before_s = tree_cpu_s([slurm.pid])
        started = time.perf_counter()
        run_array(members)
        took_s = time.perf_counter() - started
        used_s = tree_cpu_s([slurm.pid]) - before_s
        states = slurm.run("squeue", "--states=all", "--array", "--noheader", "--format=%T")
    assert set(states.split()) == {"COMPLETED"}, "a member of Slurm's array has failed"
    return MemberRate(members / took_s, {"all": used_s * 1000 / members})


def main() -> None:
    """Measure what the options select."""
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("--members", type=int, default=5_000)
    parser.add_argument("--at-once", type=int, default=AT_ONCE, help="members on the node")
    parser.add_argument("--figure", action="append", choices=FIGURES, help="default: all")
    parser.add_argument("--veth", action="store_true", help="use veth and NAT, not slirp4netns")
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    options = parser.parse_args()
    require(*NEEDS)
    out = Report("width_rates", options.output == "json")
    kind = WithVeth if options.veth else DefaultTiming
    figures = options.figure or FIGURES
    uvloop.run(measure(out, options.members, at_once=options.at_once, figures=figures, kind=kind))


if __name__ == "__main__":
    main()
