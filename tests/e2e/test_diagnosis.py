"""Real agents explain failures, find the first cause in a gang, and detect hangs."""

import os
import shutil
import signal
import sysconfig
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.formats.specfile import spec_from_dict
from intertie.model.failure import EvidenceSource
from intertie.model.run_conditions import ConditionKind
from intertie.model.spec import Gang, TaskSpec
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task
from tests.support.cluster import RealCluster, User, connect, last_run, make_cluster

F = FailureClass
HAS_PY_SPY = shutil.which("py-spy", path=sysconfig.get_path("scripts")) is not None
ML_PYTHON = os.environ.get("INTERTIE_TEST_ML_PYTHON", "")
TRAINS = """
import os, signal, time, torch, torch.distributed as dist
dist.init_process_group("gloo")
for step in range(10**9):
    dist.all_reduce(torch.ones(1))
    if step == 3 and dist.get_rank() == 1:
        FAULT
"""
PEERS = """
import os, signal, socket, sys, time
place = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
if os.environ["INTERTIE_NODE_RANK"] == "0":
    peer = socket.create_server(place).accept()[0]
    peer.recv(1)
    sys.exit("RuntimeError: [gloo/transport/tcp/pair.cc:534] Connection closed by peer")
while (peer := socket.socket()).connect_ex(place):
    time.sleep(0.05)
"""
CLOSES_THEN_FAILS = "peer.close(); time.sleep(2); {}['lr']"
FREEZES = "os.kill(os.getpid(), signal.SIGSTOP)"
WAITS = """
import signal
def wait_for_data():
    signal.sigwait({signal.SIGUSR1})
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
wait_for_data()
while True:
    pass
"""


def _python(user: User, source: str, *, hang_timeout: int = 0, nodes: int = 1) -> TaskSpec:
    gang = Gang(nodes=nodes) if nodes > 1 else None
    spec = user.spec("", command=("python3", "-c", source), large=True, attempts=1, gang=gang)
    return changed(spec, tolerance=changed(spec.tolerance, hang_timeout=hang_timeout))


async def _first_failure(user: User, task: Task) -> Task:
    return await user.wait_until(task, lambda t: bool(t.runs and t.runs[0].failures), "a failure")


async def test_the_log_decides_the_class_and_the_line_is_shown(user: User) -> None:
    lines = {
        "torch.OutOfMemoryError: CUDA out of memory. Tried to allocate 2.00 GiB": F.OOM_DEVICE,
        "Watchdog caught collective operation timeout: WorkNCCL(SeqNum=7)": F.COMMUNICATION,
        "RuntimeError: CUDA error: uncorrectable ECC error encountered": F.HARDWARE,
        "slurmstepd: error: *** JOB 1 ON n CANCELLED AT 12:00 DUE TO PREEMPTION ***": F.UNKNOWN,
        "KeyError: 'lr'": F.USER,
    }
    script = 'echo "$1" >&2; echo "cleaning up" >&2; exit 1'
    tasks = {line: await user.submit(script, line, attempts=1) for line in lines}
    for line, task in tasks.items():
        (failure,) = (await _first_failure(user, task)).runs[0].failures
        assert failure.diagnosis is not None
        assert (failure.failure_class, failure.diagnosis.evidence) == (lines[line], line)
        assert failure.diagnosis.source is EvidenceSource.LOG
        assert failure.message.endswith(line)


async def test_a_restart_continues_the_log(cluster: RealCluster, user: User) -> None:
    script = "echo 'Watchdog caught collective operation timeout: WorkNCCL(SeqNum=7)' >&2; exit 1"
    task = await user.wait(await user.submit(script, attempts=2))
    first, marker, second = cluster.cli("task", "logs", task.id).stderr.splitlines()
    assert first == second
    assert "run 1 was restarted in its region" in marker
    assert "missing" not in marker


async def test_the_cause_is_reported_although_its_victim_ends_first(user: User) -> None:
    ended = await user.wait(await user.create(_python(user, PEERS + CLOSES_THEN_FAILS, nodes=2)))
    assert (ended.state, ended.failure_class) == (TaskState.FAILED, F.USER)
    node = last_run(ended).nodes[1]
    assert ended.message == f"rank 1 on {node}: it exited with code 1: KeyError: 'lr'"


async def test_the_frozen_rank_is_named_and_killed(user: User) -> None:
    task = await user.create(_python(user, PEERS + FREEZES, hang_timeout=4_000, nodes=2))
    run = (await user.wait_until(task, lambda t: t.state is TaskState.HELD, "the hold")).runs[0]
    found = [(failure.failure_class, failure.node) for failure in run.failures]
    assert found == [(F.HANG, run.nodes[1])], run.message
    assert run.message.startswith(f"rank 1 on {run.nodes[1]}: it has made no progress for")
    assert "frozen" in run.message
    assert not user.processes(task)


@pytest.mark.heavy
async def test_a_stall_is_a_warning_that_clears_when_quiet_work_resumes(
    cluster: RealCluster, user: User
) -> None:
    task = await user.create(_python(user, WAITS, hang_timeout=30_000))
    stalled = await user.wait_until(
        task, lambda t: t.run is not None and bool(t.run.conditions), "a warning", 60
    )
    for pid in user.processes(task):
        if b"wait_for_data" in Path(f"/proc/{pid}/cmdline").read_bytes():
            os.kill(pid, signal.SIGUSR1)
    (hang,) = last_run(stalled).conditions
    assert hang.kind is ConditionKind.POSSIBLE_HANG
    assert not HAS_PY_SPY or "wait_for_data (<string>:4)" in hang.detail
    resumed = await user.wait_until(task, lambda t: not last_run(t).conditions, "no warning")
    assert resumed.state is TaskState.RUNNING
    assert "it has made no progress for" in cluster.cli("task", "events", task.id).stdout


@pytest.mark.heavy
@pytest.mark.timeout(400)
@pytest.mark.skipif(not ML_PYTHON, reason="INTERTIE_TEST_ML_PYTHON is not set")
@pytest.mark.parametrize(
    ("fault", "expected", "text"),
    [
        ("os.kill(os.getpid(), signal.SIGKILL)", F.UNKNOWN, "killed with SIGKILL"),
        ("raise RuntimeError('bad batch')", F.USER, "RuntimeError: bad batch"),
        *([("time.sleep(1e6)", F.HANG, "<module> (train.py:7)")] if HAS_PY_SPY else []),
    ],
)
async def test_the_faulty_worker_is_found_under_torchrun(
    user: User, fault: str, expected: FailureClass, text: str
) -> None:
    script = f'echo "$1" > train.py; {Path(ML_PYTHON).with_name("torchrun")} train.py'
    run = user.spec(script, TRAINS.replace("FAULT", fault)).run
    task = await user.create(changed(_python(user, "", hang_timeout=10_000, nodes=2), run=run))
    done = await user.wait_until(task, lambda t: bool(t.runs and t.runs[0].outcome), "an end", 300)
    (failure,) = done.runs[0].failures
    assert (failure.failure_class, failure.node) == (expected, done.runs[0].nodes[1])
    assert text in failure.message


@pytest.fixture
def gpu_cluster() -> Iterator[RealCluster]:
    cluster = make_cluster(agents=1)
    try:
        cluster.describe(1)
        cluster.simulate_gpus("H100:2")
        cluster.up()
        yield cluster
    finally:
        cluster.end()


@pytest.mark.heavy
@pytest.mark.timeout(300)
async def test_device_events_and_readings_are_evidence(gpu_cluster: RealCluster) -> None:
    async def start(user: User, command: str, **tolerance: str) -> Task:
        resources = {"cpu": 0.2, "memory": "64MiB", "disk": "16MiB", "accelerators": "H100:2"}
        run, limits = {"shell": True, "command": command}, {"max_attempts": 1, **tolerance}
        spec = spec_from_dict({"run": run, "resources": resources, "tolerance": limits})
        task = await user.create(spec)
        await user.wait_running(task)
        return task

    def fault(*arguments: str) -> None:
        done = gpu_cluster.cli(
            "dev", "fault", "--state", gpu_cluster.layout.root, "agent-1", *arguments
        )
        assert done.returncode == 0, done.stderr

    async with connect(gpu_cluster) as user:
        task = await start(user, "echo started; exec sleep 600")
        await user.wait_for_log(task, b"started")
        fault("xid", "13")
        for pid in user.processes(task):
            with suppress(OSError):
                if Path(f"/proc/{pid}/comm").read_text() == "sleep\n":
                    os.kill(pid, signal.SIGSEGV)
        (failure,) = (await _first_failure(user, task)).runs[0].failures
        assert failure.diagnosis is not None
        assert (failure.failure_class, failure.diagnosis.source) == (F.USER, EvidenceSource.DEVICE)
        assert "XID 13" in failure.message

        task = await start(user, "while :; do :; done", hang_timeout="4s")
        for device in "01":
            fault(
                "set", "utilization_percent=100", "memory_bandwidth_percent=0", "--device", device
            )
        (failure,) = (await _first_failure(user, task)).runs[0].failures
        assert failure.failure_class is F.HANG
