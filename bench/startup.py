"""Time from submission to a task's first instruction: `python -m bench.startup [-o json]`.

The image and the Python environment are already cached. The baseline is `podman run` of the same
image from podman's local storage. A second region without a sandbox shows what the sandbox costs.
All cases take turns, and each figure is a median. It needs root and
the Debian packages podman, runc and docker-registry. (crun does not run under podman with hybrid
cgroups.)
"""

import asyncio
import statistics
import subprocess
import time
from collections import defaultdict
from pathlib import Path

import uvloop

from bench.harness import CLUSTER, IMAGES, Figure, Report, report, require
from bench.processes import TICKS, pids
from intertie.model.spec import Placement, PythonSpec, RunSpec, TaskSpec
from intertie.model.states import TaskState
from intertie.sdk.client import Client
from tests.support.cluster import SMALL
from tests.support.registry import busybox_layer, python_layer, write_wheel
from tests.support.software_cluster import Settings, SoftwareCluster, software_cluster

ROUNDS = 15
COMMAND = ("python3", "-I", "-S", "-c", "import time; print(time.time())")
SANDBOXED, PLAIN = "sandboxed", "plain"


def wall_clock() -> float:
    """Return the only clock that a container and this process share."""
    return time.time()  # noqa: TID251 - a benchmark does not use the product's clock


def podman(root: Path, *arguments: str) -> str:
    """Run podman with its own storage, and return its output."""
    storage = (
        f"--root={root}/podman",
        f"--runroot={root}/podman-run",
        f"--tmpdir={root}/podman-tmp",
    )
    options = ("--runtime=runc", "--cgroup-manager=cgroupfs", "--events-backend=none")
    return subprocess.check_output(["podman", *storage, *options, *arguments], text=True)


def podman_start_ms(root: Path, image: str) -> float:
    """Return the time from the call of `podman run` to the container's first instruction."""
    limits = ("--ulimit=nofile=1024:1024", "--ulimit=nproc=4096:4096")
    started = wall_clock()
    # A network of podman's own would change the host's firewall. Going without favours podman.
    output = podman(root, "run", "--rm", "--network=none", *limits, image, *COMMAND)
    return (float(output) - started) * 1000


async def task_start_ms(client: Client, region: str, run: RunSpec) -> float:
    """Return the time from the call of `create_task` to the task's first instruction."""
    spec = TaskSpec(run=run, resources=SMALL, placement=Placement(only=(region,)))
    started = wall_clock()
    name = str((await client.create_task(spec)).name)
    ended = await client.wait(name, timeout_s=120)
    assert ended.state is TaskState.SUCCEEDED, ended.message
    output = b"".join([chunk async for chunk in client.logs(name, stream="stdout")])
    return (float(output) - started) * 1000


def node_cpu_ms(site: SoftwareCluster, region: str) -> float:
    """Return the CPU time of a region's agent and supervisor, and of their ended children."""
    (agent,) = site.agents(region)
    found, ticks = pids(site.cluster), 0
    for pid in (found[agent], found[f"{agent}/supervisor"]):
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()
        ticks += sum(map(int, stat[11:15]))
    return ticks * 1000 / TICKS


async def measure(site: SoftwareCluster, image: str, digest: str, out: Report) -> None:
    """Run every case once to fill the caches, and then `ROUNDS` times."""
    root, python = site.cluster.layout.root, PythonSpec(requirements=("alpha",))
    cases = {
        "warm_image_by_tag": (SANDBOXED, RunSpec(command=COMMAND, image=image)),
        "warm_image_by_digest": (SANDBOXED, RunSpec(command=COMMAND, image=f"{image}@{digest}")),
        "warm_environment": (SANDBOXED, RunSpec(command=COMMAND, python=python)),
        "start_with_sandbox": (SANDBOXED, RunSpec(command=COMMAND)),
        "start_without_sandbox": (PLAIN, RunSpec(command=COMMAND)),
    }
    times: dict[str, list[float]] = defaultdict(list)
    cpu: dict[str, list[float]] = defaultdict(list)
    async with Client.from_context("dev", config=site.cluster.layout.context_file) as client:
        for _ in range(1 + ROUNDS):
            times["podman_run"].append(await asyncio.to_thread(podman_start_ms, root, image))
            for name, (region, run) in cases.items():
                before = node_cpu_ms(site, region)
                times[name].append(await task_start_ms(client, region, run))
                cpu[name].append(node_cpu_ms(site, region) - before)
    medians = {name: statistics.median(values[1:]) for name, values in times.items()}
    for name, value in medians.items():
        out.add(Figure(name, value, "ms"))
    slowest = max((name for name in medians if name.startswith("warm")), key=medians.__getitem__)
    ratio = medians[slowest] / medians["podman_run"]
    out.add(Figure("warm_start_vs_podman", ratio, "x", f"{slowest} / podman_run; at most 1.5"))
    delay = medians["start_with_sandbox"] - medians["start_without_sandbox"]
    out.add(Figure("sandbox_start_cost", delay, "ms", "start_without_sandbox"))
    used = {name: statistics.mean(values[1:]) for name, values in cpu.items()}
    extra = used["start_with_sandbox"] - used["start_without_sandbox"]
    out.add(Figure("sandbox_cpu_cost", extra, "ms per task", "node CPU without the sandbox"))


def main() -> None:
    """Start the registry and the federation, and measure."""
    out = report("startup", __doc__)
    require(*CLUSTER, *IMAGES, "podman", "runc")
    off: Settings = {"sandbox": {"mode": "off", "guests_without_sandbox": True}}
    with software_cluster({SANDBOXED: 1, PLAIN: 1}, by_region={PLAIN: off}) as site:
        root, image = site.cluster.layout.root, f"{site.registry.address}/python"
        digest = site.registry.push("python", busybox_layer(), python_layer())
        write_wheel(site.wheels, "alpha")
        podman(root, "pull", "--quiet", "--tls-verify=false", image)
        try:
            uvloop.run(measure(site, image, digest, out))
        finally:
            podman(root, "rmi", "--all", "--force")


if __name__ == "__main__":
    main()
