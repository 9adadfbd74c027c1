"""Real pilots of an ordinary user, started and signalled as Slurm or a kubelet would."""

import hashlib
import os
import random
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import grpc.aio
import pytest

from edge_agent.adapters.region.connection import RegionConnection
from edge_agent.pilot.identity import MemoryRenewal, enroll
from edge_agent.supervisor.machine import procfs
from intertie.api.agent.v1.session_service_pb2 import AttachRequest
from intertie.api.federation.v1 import blob_service_pb2 as blob_pb
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.identity.authority import new_key
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.spec import DataItem, Gang, PythonSpec
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from intertie.sdk.membership.operator import OperatorClient
from intertie.sdk.pool import PoolClient
from intertie.transport.client import clock_metadata
from serverlib.model.agent_session import FromAgent
from serverlib.model.pilots import PILOT_ARGUMENTS, TOKEN_VARIABLE, PilotLaunch, PilotStatus
from serverlib.rpc.channels import monitored_channels
from serverlib.telemetry.registry import Metrics
from serverlib.wire.agent import agent_message_to_pb
from tests.e2e.test_gangs import ALL_REDUCE
from tests.simulation.scripted_node import ScriptedNode
from tests.support import unprivileged
from tests.support.cluster import DEV_LEASES, RealCluster, User, last_run
from tests.support.processes import alive
from tests.support.registry import package_index, write_wheel
from tests.support.waiting import eventually

pytestmark = pytest.mark.heavy

TRAIN = """
if [ -f "$INTERTIE_CHECKPOINT_DIR/state" ]; then cat "$INTERTIE_CHECKPOINT_DIR/state"; exit; fi
trap 'trap "exit 9" TERM; sleep 0.5; echo saved > "$INTERTIE_CHECKPOINT_DIR/state"; exit 0' TERM
echo training
while :; do sleep 0.1; done
"""
"""Saves on SIGTERM and exits with 0, but does not survive a second signal."""
STEAL = """
for pid in /proc/[0-9]*; do
    grep -qs edge_agent.pilo[t] $pid/cmdline && head -c 1 $pid/maps $pid/environ 2>/dev/null
done | grep -v '^==>'
grep -rls 'PRIVATE KEY' "$INTERTIE_WORK_DIR/../../.."
echo "devices=$CUDA_VISIBLE_DEVICES token=$INTERTIE_PILOT_TOKEN"
"""
NO_SANDBOX = {"INTERTIE_AGENT_SANDBOX__MODE": "off"}

Pilot = subprocess.Popen[bytes]


@dataclass
class Site:
    """A region without ordinary nodes."""

    cluster: RealCluster
    user: User
    pool: PoolClient
    operator: OperatorClient
    scratch: Path
    started: list[Pilot] = field(default_factory=list)

    async def start(self, env: dict[str, str] | None = None, **fields: Any) -> Pilot:
        name = f"pilot-{os.urandom(4).hex()}"
        token = await self.operator.create_node_token(node=name)
        launch = PilotLaunch(
            name=name, endpoint=token.endpoints[0], scratch=str(self.scratch), **fields
        )
        variables = {
            "PATH": os.environ["PATH"],
            TOKEN_VARIABLE: token.token,
            "INTERTIE_AGENT_TIMING__KILL": "2s",
            **launch.environment(),
            **(env or {}),
        }
        as_user = unprivileged.COMMAND if os.geteuid() == 0 else ()
        command = [*as_user, sys.executable, *PILOT_ARGUMENTS]
        pilot = subprocess.Popen(command, env=variables, cwd="/")  # noqa: ASYNC220 - it is quick
        self.started.append(pilot)
        return pilot

    async def pilots(self, count: int) -> list[Any]:
        """Wait until the node list has this many pilots, and return them."""
        found: list[Any] = []

        async def check() -> bool:
            found[:] = [n async for n in self.pool.list_nodes() if n.id.startswith("pilot-")]
            if count and all(pilot.poll() is not None for pilot in self.started):
                pytest.fail("all pilots have exited")
            return len(found) == count

        await eventually(check, 90, 0.1, what=f"{count} pilots")
        return found


def _family(pid: int) -> list[int]:
    """Return a process and its descendants, the youngest first."""
    processes, found = procfs.snapshot().values(), [pid]
    for parent in found:
        found += [each.pid for each in processes if each.ppid == parent]
    return found[::-1]


def _signal(pids: list[int], number: int) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


async def _exit_code(pilot: Pilot) -> int:
    async def check() -> bool:
        return pilot.poll() is not None

    await eventually(check, 90, 0.05, what="the pilot's exit")
    return pilot.returncode


@pytest.fixture(scope="module")
def empty_region(new_cluster: Callable[[], RealCluster]) -> RealCluster:
    cluster = new_cluster()
    cluster.leases = DEV_LEASES
    cluster.up(1)
    for name in cluster.description.agents:
        cluster.processes.stop(name)
    return cluster


@pytest.fixture
async def site(empty_region: RealCluster) -> AsyncIterator[Site]:
    config, scratch = empty_region.layout.context_file, empty_region.layout.root / "scratch"
    scratch.mkdir(exist_ok=True)
    scratch.chmod(0o1777)
    async with (
        Client.from_context("dev", config=config) as client,
        PoolClient.from_context("dev", config=config) as pool,
        OperatorClient.from_context("dev", config=config) as operator,
    ):
        site = Site(empty_region, User(client), pool, operator, scratch)
        try:
            yield site
            await site.user.clear()
            for pilot in site.started:
                pilot.terminate()
                await _exit_code(pilot)
        finally:
            for pilot in site.started:
                if pilot.poll() is None:
                    _signal(_family(pilot.pid), signal.SIGKILL)
                    pilot.wait()


@pytest.mark.parametrize(
    ("env", "signals_all"),
    [
        pytest.param({}, True, id="slurm"),
        pytest.param(NO_SANDBOX, True, id="slurm-without-sandbox", marks=pytest.mark.heavy),
        pytest.param(NO_SANDBOX, False, id="kubernetes"),
    ],
)
async def test_preempted_task_resumes_on_another_pilot_without_using_an_attempt(
    site: Site, env: dict[str, str], signals_all: bool, capfd: pytest.CaptureFixture[str]
) -> None:
    first = await site.start(env | {"SLURM_CPUS_ON_NODE": "1"}, memory=1 << 30, disk=2 << 30)
    [node] = await site.pilots(1)
    offered = node.capability
    assert (offered.cpu, offered.memory, offered.disk) == (1_000, 1 << 30, 2 << 30)
    assert (offered.isolation == "sandbox") == (offered.sandbox_tags["images"] == "true")
    await site.start(env)
    await site.pilots(2)
    task = await site.user.submit(TRAIN, attempts=1)
    await site.user.wait_for_log(task, b"training")
    victim = first if (await site.user.wait_running(task)).node == node.id else site.started[1]

    processes = _family(victim.pid)
    _signal(processes if signals_all else [victim.pid], signal.SIGTERM)
    assert await _exit_code(victim) == 0
    assert not any(map(alive, processes))
    log = "".join(capfd.readouterr())
    assert '"left"' in log
    assert "BANNED" not in log
    await site.pilots(1)
    assert len(list(site.scratch.iterdir())) == 1

    ended = await site.user.wait(task, within_s=60)
    assert ended.state is TaskState.SUCCEEDED, ended.message
    assert await site.user.logs(task) == b"saved\n"
    runs = [run async for run in site.user.client.list_runs(str(task.name))]
    assert {run.outcome for run in runs} == {Outcome.PREEMPTED, Outcome.SUCCEEDED}


@pytest.mark.parametrize("env", [{}, NO_SANDBOX], ids=["sandbox", "no-sandbox"])
async def test_chunked_checkpoints_and_outputs_reach_the_next_pilot(
    site: Site, env: dict[str, str]
) -> None:
    async def run_on_new_pilot(script: str, **fields: Any) -> Task:
        pilot = await site.start(env)
        spec = site.user.spec(script, **fields)
        spec = changed(spec, resources=changed(spec.resources, disk=128 << 20))
        task = await site.user.wait(await site.user.create(spec), within_s=90)
        assert (task.state, task.message) == (TaskState.SUCCEEDED, "")
        pilot.terminate()
        await _exit_code(pilot)
        return task

    enter = 'cd "$INTERTIE_CHECKPOINT_DIR"'
    grow = "head -c 20M /dev/urandom >> model && sha256sum model > sum"
    first = await run_on_new_pilot(f"{enter} && {grow}")
    second = await run_on_new_pilot(
        f'{enter} && sha256sum -c sum && {grow} && cp model sum "$INTERTIE_OUTPUT_DIR"',
        resume_from=first.id,
    )
    checkpoint = await site.user.client.get_checkpoint(str(second.name))
    assert max(file.size for file in checkpoint.files) > 4 * CHUNK_BYTES
    data = (DataItem(name="weights", uri=f"task:{second.id}", path="weights"),)
    await run_on_new_pilot("cd weights && sha256sum -c sum", data=data)


async def test_task_without_a_sandbox_finds_no_key_and_the_idle_pilot_exits(site: Site) -> None:
    task = await site.user.submit(f"set +e\n{STEAL}")
    pilot = await site.start(NO_SANDBOX, idle_ms=10_000)
    [node] = await site.pilots(1)
    assert node.capability.sandbox_tags["images"] == "false"
    assert (await site.user.wait(task, within_s=60)).state is TaskState.SUCCEEDED
    assert (await site.user.logs(task)).split() == [b"devices=", b"token="]
    assert await _exit_code(pilot) == 0
    await site.pilots(0)


@pytest.mark.parametrize("env", [{}, NO_SANDBOX], ids=["sandbox", "no-sandbox"])
async def test_files_packages_and_upstream_outputs_reach_a_pilot(
    site: Site, env: dict[str, str], tmp_path: Path
) -> None:
    wheels = site.cluster.layout.root / "wheels"
    wheels.mkdir(exist_ok=True)
    write_wheel(wheels, "alpha")
    index = {"NETWORK__MIRRORS": '{"packages": "none"}', "PYTHON__WHEEL_DIR": str(wheels)}
    env = env | {f"INTERTIE_AGENT_{name}": value for name, value in index.items()}
    first = await site.start(env)
    producer = await site.user.submit('echo upstream > "$INTERTIE_OUTPUT_DIR/x"')
    assert (await site.user.wait(producer, within_s=90)).state is TaskState.SUCCEEDED
    first.terminate()
    assert await _exit_code(first) == 0
    await site.start(env)
    (tmp_path / "main.py").write_text("import alpha; print('imported')")
    data = (DataItem(name="d", uri=f"task:{producer.id}/x"),)
    spec = site.user.spec('python main.py; cat "$INTERTIE_DATA_D"', data=data)
    run = changed(spec.run, workdir=".", python=PythonSpec(requirements=("alpha",)))
    task = await site.user.create(changed(spec, run=run), base=tmp_path)
    ended = await site.user.wait(task, within_s=90)
    assert ended.state is TaskState.SUCCEEDED, ended.message
    assert await site.user.logs(task) == b"imported\nupstream\n"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change the mode of /dev/net/tun")
async def test_pilot_without_tun_builds_on_the_hosts_network_or_not_at_all(
    site: Site, tmp_path: Path
) -> None:
    (tmp_path / "alpha").mkdir()
    write_wheel(tmp_path / "alpha", "alpha")
    await site.start({"TUN_MODE": "600"})
    [strict] = await site.pilots(1)
    tags = strict.capability.sandbox_tags
    assert (tags["task_network"], tags["python_builds"], tags["images"]) == (
        "none",
        "false",
        "false",
    )
    with package_index(tmp_path) as url:
        consent = {"INTERTIE_AGENT_SANDBOX__NETWORK": "auto"}
        index = {"INTERTIE_AGENT_NETWORK__MIRRORS": f'{{"packages": "{url}"}}'}
        await site.start({"TUN_MODE": "600", **index, **consent})
        [node] = [each for each in await site.pilots(2) if each.id != strict.id]
        assert node.capability.isolation == "sandbox"
        assert node.capability.sandbox_tags["task_network"] == "host"
        spec = site.user.spec("python -c 'import alpha'", attempts=1)
        run = changed(spec.run, python=PythonSpec(requirements=("alpha",)))
        ended = await site.user.wait(await site.user.create(changed(spec, run=run)), within_s=90)
    assert ended.state is TaskState.SUCCEEDED, ended.message


async def test_gang_runs_on_two_pilots_of_one_host(site: Site) -> None:
    for index in (2, 5):
        env = {"INTERTIE_AGENT_FAKE_GPUS": "H100:8", "CUDA_VISIBLE_DEVICES": str(index)}
        env["INTERTIE_AGENT_SANDBOX__GANG_HOST_NETWORK"] = "true"
        await site.start(env, devices=1)
    nodes = await site.pilots(2)
    assert {device.index for node in nodes for device in node.capability.devices} == {2, 5}
    task = await site.user.submit("", command=("python3", "-c", ALL_REDUCE), gang=Gang(nodes=2))
    ended = await site.user.wait(task, within_s=60)
    assert ended.state is TaskState.SUCCEEDED, ended.message


async def test_stay_task_of_a_frozen_pilot_stops_and_then_moves(site: Site) -> None:
    frozen = await site.start()
    await site.pilots(1)
    task = await site.user.submit("echo started; exec sleep 600")
    first = await site.user.wait_running(task)
    await site.start()
    await site.pilots(2)
    old = site.user.processes(task)
    frozen.send_signal(signal.SIGSTOP)
    moved = await site.user.wait_until(
        task, lambda t: last_run(t).node not in ("", first.node), "another node", 60
    )
    assert old
    assert not any(map(alive, old)), moved
    frozen.send_signal(signal.SIGCONT)
    assert await _exit_code(frozen) != 0
    await site.pilots(1)


async def test_pilot_leaves_before_its_wall_time_and_when_it_is_cut_off(site: Site) -> None:
    assert await _exit_code(await site.start(wall_time_ms=20_000, grace_ms=5_000)) == 0
    pilot = await site.start({"INTERTIE_PILOT_DISCONNECT_TIMEOUT": "5s"})
    await site.pilots(1)
    site.cluster.freeze("region")
    try:
        assert await _exit_code(pilot) != 0
    finally:
        site.cluster.thaw("region")
    await site.pilots(0)


class Thief:
    """Has the key of a pilot without a sandbox, and calls the region with it."""

    async def attach(self, site: Site, name: str) -> None:
        token, clock = await site.operator.create_node_token(node=name), SystemClock()
        joined, identity = await enroll(token.endpoints[0], token.token, name, new_key())
        self.channels = monitored_channels(identity, clock, Metrics())
        self._connection = RegionConnection(
            self.channels,
            scheduler=joined.endpoints[0],
            region=joined.region,
            trust_domain=joined.trust_domain,
        )
        self.renewal = MemoryRenewal(identity, self._connection.renew, clock, random.Random(1))
        self.stream: Any = self._connection.session_stub().Attach(metadata=clock_metadata(clock))
        await self.send(changed(ScriptedNode(name).hello(), site="", pilot=PilotStatus()))
        await self.stream.read()

    async def send(self, message: FromAgent) -> None:
        await self.stream.write(AttachRequest(messages=[agent_message_to_pb(message)]))

    @property
    def blobs(self) -> Any:
        return self._connection._stub(BlobServiceStub)


async def test_identity_of_a_pilot_reaches_no_blobs_without_a_run_and_ends_with_it(
    site: Site,
) -> None:
    owner, other, data = Thief(), Thief(), b"the data of one project"
    sha256 = hashlib.sha256(data).hexdigest()
    await owner.attach(site, "pilot-owner")
    await other.attach(site, "pilot-other")
    with pytest.raises(grpc.aio.AioRpcError, match="no such run"):
        await owner.blobs.StatBlobs(blob_pb.StatBlobsRequest(sha256=[sha256]))
    await other.renewal.renew()

    for thief in (owner, other):
        await thief.send(PilotStatus(leaving="done"))
    await site.pilots(0)

    async def is_refused() -> bool:
        with suppress(IntertieError):
            await owner.renewal.renew()
            return False
        return True

    await eventually(is_refused, what="the commit of the pilot's end")
    with pytest.raises(IntertieError, match="has left"):
        await owner.renewal.renew()
    for thief in (owner, other):
        thief.stream.cancel()
        await thief.channels.close()
