"""The part `shared` of `bench.checkpoint`: what rank 1 can do in its gang's shared directory.

`checkpoint_shared_job.py` has the work. Its baselines are a TCP copy and a round trip between the
same ranks, and the same work under release 0.7.0. The nodes are hosts of the test bed, which needs
root. Their link has a token bucket of 1 Gbit/s, and no added delay.
The figures are medians of three.
"""

import json
import subprocess
import sys
from pathlib import Path

from bench.harness import Figure, Report
from bench.previous_release import installed_commit, require_commit
from tests.support.sites.deployment import deploy, join_node
from tests.support.sites.host import Host
from tests.support.sites.network import open_bed, why_unavailable
from tools.environment import ML_VENV

RELEASE_0_7 = "6cf731121f8e30817868a3a91be8d3f9610711aa"
SAVE_MIB = 1024
RATE = "1gbit"
COMPARED = ("small_writes", "small_files", "torch_save", "sharded_save")
JOB = Path(__file__).with_name("checkpoint_shared_job.py")
Seconds = dict[str, float]


def _run(laptop: Host, name: str, *parts: str) -> Seconds:
    spec = {
        "run": {"command": [f"{ML_VENV}/bin/python", JOB.name, *parts], "workdir": "."},
        "gang": {"nodes": 2},
        "resources": {"cpu": 1, "memory": "2GiB", "disk": "2GiB"},
        "checkpoint": {"ignore": ["data"]},
    }
    laptop.write("job/task.yaml", json.dumps(spec))
    laptop.run(f"intertie submit job/task.yaml --name {name} --wait", 1800)
    seconds: Seconds = json.loads(laptop.run(f"intertie task logs {name} --rank 1"))
    return seconds


def measure(*throttled: str) -> tuple[Seconds, Seconds]:
    """Return the seconds of a save and a copy without the throttle, and of some parts with it."""
    with open_bed() as bed:
        hosts = deploy(bed)
        nodes = [hosts.node.site.add_host(name) for name in ("n2", "n3")]
        for node in nodes:
            join_node(hosts.region, node, settings={"task_path": f"{ML_VENV}/bin"})
        hosts.region.run(f"intertie pool node quarantine {hosts.node.name} --reason no-torch")
        hosts.laptop.write(f"job/{JOB.name}", JOB.read_text())
        unthrottled = _run(hosts.laptop, "unthrottled", "write_shards", "copy")
        for node in nodes:
            node.run(f"tc qdisc add dev eth0 root tbf rate {RATE} burst 1mb latency 50ms")
        return unthrottled, _run(hosts.laptop, "throttled", *throttled)


def _measure_release() -> tuple[Seconds, Seconds]:
    own_files = ("bench/checkpoint_shared*.py", "bench/previous_release.py")
    with installed_commit(RELEASE_0_7, own_files) as (tree, python):
        printed = subprocess.check_output([python, "-m", __name__], cwd=tree, text=True)
    unthrottled, throttled = json.loads(printed.splitlines()[-1])
    return unthrottled, throttled


def shared_save(out: Report, _size: int) -> None:
    """Measure saves and locks against plain TCP, and the time of the other parts."""
    if reason := why_unavailable():
        print(f"Shared directories are not measured: {reason}.", file=sys.stderr)
        return
    free, now = measure("write_shards", "copy", "locks", "round_trips", *COMPARED)
    note = f"plain TCP: {SAVE_MIB / free['copy']:.0f}"
    out.add(Figure("shared_save_rate", SAVE_MIB / free["write_shards"], "MiB/s", note))
    out.add(_ratio("save_vs_copy", now["write_shards"], now["copy"], 1.15))
    out.add(_ratio("lock_vs_rtt", now["locks"], now["round_trips"], 5))
    for name in COMPARED:
        out.add(Figure(f"shared_{name}", now[name], "s"))


def shared_against_release(out: Report, _size: int) -> None:
    """Compare with 0.7.0. Its small writes often stall, so this can run into its time limit."""
    require_commit(RELEASE_0_7, "0.7", "another part")
    _, before = _measure_release()
    _, now = measure(*COMPARED)
    for name in COMPARED:
        target = 2 if name == "small_writes" else 0
        out.add(_ratio(f"{name}_vs_0_7", now[name], before[name], target))


def _ratio(metric: str, ours_s: float, other_s: float, target: float) -> Figure:
    note = f"{ours_s:.2f} s and {other_s:.2f} s" + (f"; at most {target}" if target else "")
    return Figure(f"shared_{metric}", ours_s / other_s, "x", note)


if __name__ == "__main__":
    print(json.dumps(measure(*COMPARED)))
