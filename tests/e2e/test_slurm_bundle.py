"""Pilots that no administrator has prepared for.

They run the bundle from a read-only shared home, as `nobody`. The nodes have none of Intertie's
tools, Slurm does not know their memory, and the first node is broken.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.formats.specfile import load_spec
from intertie.model.spec import Accelerators
from intertie.model.states import Outcome, RunState, TaskState
from intertie.model.task import Task
from tests.support import fake_nvml, native, unprivileged
from tests.support.cluster import SMALL, connect
from tests.support.examples import EXAMPLES
from tests.support.guest.bundle import built_bundle
from tests.support.large_model import ML_PYTHON, Training, write_tiny_model
from tests.support.pilot_cluster import FAST, list_pilots, pilot_cluster
from tests.support.registry import busybox_layer, python_layer, running_registry
from tests.support.slurm import Slurm, running_slurm
from tests.support.waiting import eventually
from tools.environment import ML_VENV, ROOT

pytestmark = [pytest.mark.hosts, pytest.mark.timeout(1_800)]

EXAMPLE = EXAMPLES / "large-model"
PYTORCH = ML_VENV.resolve()
BROKEN = "echo the driver is missing; exit 1"


@pytest.fixture(scope="module")
def home() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="home-") as directory:
        Path(directory).chmod(0o755)
        subprocess.run(["tar", "-xf", built_bundle("x86_64"), "-C", directory], check=True)
        yield Path(directory)


@pytest.fixture(scope="module")
def driver(home: Path) -> dict[str, str]:
    """Return the variables of a host with one NVIDIA GPU, whose libraries are stand-ins."""
    directory = home / "driver"
    directory.mkdir()
    source = Path(native.__file__).with_name("fake_cuda.c")
    native.compile_library(source, directory / "libcuda.so.550.54.15")
    (directory / "libcuda.so.1").symlink_to("libcuda.so.550.54.15")
    fake_nvml.write_state(directory / "state", [fake_nvml.FakeGpu("GPU-0", "00000000:10:00.0")])
    variables = fake_nvml.environment(fake_nvml.build(directory), directory / "state")
    return dict(variables.items() - os.environ.items())


@pytest.fixture
def slurm(home: Path) -> Iterator[Slurm]:
    bundled = [path.name for path in home.glob("intertie/versions/*/lib/intertie/bin/*")]
    tools = filter(None, map(shutil.which, bundled))
    setup = (
        "mount -t tmpfs tmpfs /dev/net && mknod -m 666 /dev/net/tun c 10 200",
        "mknod -m 666 /dev/net/fuse c 10 229 && mount --bind /dev/net/fuse /dev/fuse",
        f"mount --bind -o ro {home}/intertie {home}/intertie",
        # The nodes see nothing of this checkout but its PyTorch.
        f"mkdir -p {home}/pytorch; test ! -d {PYTORCH} || mount --bind {PYTORCH} {home}/pytorch",
        f"mount -t tmpfs tmpfs {ROOT}",
        f"mkdir -p {PYTORCH} && mount --bind -o ro {home}/pytorch {PYTORCH}",
        *(f"mount --bind /dev/null {tool}" for tool in tools),
    )
    with running_slurm(3, counts_memory=False, setup=setup) as running:
        yield running


def provider(slurm: Slurm, home: Path, variables: dict[str, str], **changes: Any) -> dict[str, Any]:
    table = slurm.provider(
        agent=[f"{home}/intertie/bin/intertie", "server", "agent", "serve", "--pilot"],
        setup=f'if [ "$SLURMD_NODENAME" = n0 ]; then {BROKEN}; fi',
        environment=FAST["environment"] | variables,
        poll_interval="2s",
    )
    return table | changes


def job_states(slurm: Slurm, node: str) -> list[str]:
    return slurm.run("squeue", "--noheader", "--states=all", "--format=%T", "-w", node).split()


def processes(slurm: Slurm, argument: bytes) -> list[int]:
    """Return the cluster's processes that have an argument."""
    found = []
    pids = [slurm.pid]
    while pids:
        pid = pids.pop()
        with suppress(OSError):
            if argument in Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0"):
                found.append(pid)
            for children in Path(f"/proc/{pid}/task").glob("*/children"):
                pids += map(int, children.read_text().split())
    return found


def send(number: signal.Signals, pids: list[int]) -> None:
    assert pids
    for pid in pids:
        os.kill(pid, number)


@pytest.mark.skipif(not ML_PYTHON, reason="make test-all installs PyTorch")
async def test_the_large_model_example_outlasts_its_pilots(slurm: Slurm, home: Path) -> None:
    write_tiny_model(home / "models/tiny")
    subprocess.run(["chmod", "-R", "a+rX", home / "models"], check=True)  # noqa: ASYNC221 - setup
    volumes = {"models": {"path": str(home / "models"), "projects": ["*"]}}
    variables = {
        "INTERTIE_AGENT_VOLUMES": json.dumps(volumes),
        # Each pilot would spend most of its wall time on installing PyTorch.
        "INTERTIE_AGENT_TASK_PATH": str(PYTORCH / "bin"),
    }
    spec = load_spec(EXAMPLE / "task.yaml")
    spec = changed(
        spec,
        # It saves only on SIGTERM, so only that save can explain a resume.
        run=changed(spec.run, python=None, env={"STEPS": "400", "SAVE_EVERY": "400"}),
        model_weights=(changed(spec.model_weights[0], uri="volume:models/tiny"),),
    )
    table = provider(slurm, home, variables, wall_time="6m", memory="6GiB", disk="8GiB")
    with pilot_cluster(hpc=table) as cluster:
        async with connect(cluster) as user:
            task = await user.create(spec, base=EXAMPLE)
            logs = (slurm.root / "jobs").glob
            training = Training(user, task, lambda: [cluster.layout.log("region"), *logs("*.log")])
            await training.wait_until(lambda t: ": loss" in training.stdout or stops(t), "a step")
            assert not stops(training.task), "the start took the whole wall time"
            # A pause makes the job longer than the wall time, however fast this machine is.
            paused = processes(slurm, b"train.py")
            send(signal.SIGSTOP, paused)
            await training.wait_until(stops, "the end of the wall time")
            send(signal.SIGCONT, paused)
            await training.finish()
            runs = [run async for run in user.client.list_runs(str(task.name))]
            ran = sorted((run for run in runs if run.started_ms), key=lambda run: run.n)
            assert {run.outcome for run in ran[:-1]} == {Outcome.PREEMPTED}
            assert "its wall time is almost over" in ran[0].message
            assert re.search(r"starting after step [1-9]", training.stdout)
            outputs = [each.path async for each in user.client.list_outputs(str(task.name))]
            assert "model/model.safetensors" in outputs


def stops(task: Task) -> bool:
    return any(r.state is RunState.STOPPING or r.outcome is Outcome.PREEMPTED for r in task.runs)


async def test_an_image_gets_a_gpu_and_a_killed_pilots_files_are_removed(
    slurm: Slurm, home: Path, driver: dict[str, str], tmp_path: Path
) -> None:
    program = "import ctypes; open('/dev/nvidia0'); exit(ctypes.CDLL('libcuda.so.1').cuInit(0))"
    with running_registry(tmp_path / "registry") as registry:
        registry.push("python", busybox_layer(), python_layer())
        egress = {"INTERTIE_AGENT_SANDBOX__ALLOW_EGRESS": json.dumps([registry.address])}
        table = provider(slurm, home, driver | egress, accelerators="H100:1")
        with pilot_cluster(gpu=table) as cluster:
            await eventually(lambda: list_pilots(cluster, "idle"), every_s=0.5)
            (left,) = (slurm.root / "jobs").glob("intertie-pilot-*")
            send(signal.SIGKILL, processes(slurm, b"edge_agent.pilot"))
            async with connect(cluster) as user:
                spec = user.spec("", command=("python3", "-c", program))
                spec = changed(
                    spec,
                    run=changed(spec.run, image=f"{registry.address}/python"),
                    resources=changed(SMALL, accelerators=Accelerators(count=1)),
                )
                task = await user.wait(await user.create(spec))
                assert task.state is TaskState.SUCCEEDED, task
    assert not left.exists()
    assert job_states(slurm, "n0") == ["FAILED"]


async def test_a_task_without_saves_is_held_after_two_wall_times(slurm: Slurm, home: Path) -> None:
    table = provider(slurm, home, {}, wall_time="1m", grace="30s", setup="")
    with pilot_cluster(hpc=table) as cluster:
        async with connect(cluster) as user:
            task = await user.submit("sleep 600")
            task = await user.wait_until(task, lambda t: bool(t.held), "the hold", 240)
    assert "2 runs reached the wall time of their pilots" in task.message


async def test_if_all_nodes_are_broken_the_task_shows_why(slurm: Slurm, home: Path) -> None:
    table = provider(slurm, home, {}, setup=BROKEN, poll_interval="500ms")
    with pilot_cluster(hpc=table) as cluster:
        async with connect(cluster) as user:
            task = await user.submit("true")
            cause = "the driver is missing (all nodes are excluded: n0, n1, n2)"
            task = await user.wait_until(task, lambda t: cause in str(t.wait), "the cause")
    assert not any(run.placements for run in task.runs)
    assert [job_states(slurm, f"n{n}") for n in range(3)] == [["FAILED"]] * 3


def test_three_commands_write_the_report_of_a_first_gpu(home: Path, driver: dict[str, str]) -> None:
    page = (ROOT / "docs/start/first-gpu.md").read_text()
    commands = page.split("```sh\n")[1].split("```")[0]
    rented = home / "rented"
    rented.mkdir()
    shutil.chown(rented, unprivileged.NOBODY)
    for suffix in ("", ".sha256"):
        shutil.copy(f"{built_bundle('x86_64')}{suffix}", rented)
    # A real driver is in a directory of the system, which a sandbox has too.
    libraries = "/usr/lib/x86_64-linux-gnu"
    install = f'mount -t overlay overlay -o lowerdir={home}/driver:{libraries} {libraries}; "$@"'
    as_user = (*unprivileged.COMMAND, "/bin/sh", "-ec", commands)
    done = subprocess.run(
        ["unshare", "--mount", "sh", "-ec", install, "sh", *as_user],
        env=driver | {"PATH": "/usr/bin:/bin", "HOME": str(rented), "LD_LIBRARY_PATH": libraries},
        cwd=rented,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    report = json.loads((rented / "intertie-devices.json").read_text())
    assert ("compute", "passed") in {(each["check"], each["status"]) for each in report["checks"]}
    assert report["parts"]["device_images"] == "no problem"
