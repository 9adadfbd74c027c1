"""Services refuse duplicate processes, unauthorized callers, skewed clocks and newer state."""

import asyncio
import contextlib
import os
import signal
import sqlite3
import subprocess
import sys
import tempfile
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from devcluster.cluster import supervisor_pids
from devcluster.layout import PROJECT, REGION, TRUST_DOMAIN
from edge_agent.app import Application as Agent
from edge_agent.config import Config as AgentConfig
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.clock import SystemClock
from intertie.errors import IntertieError, Reason
from intertie.identity.authority import create_root, new_key
from intertie.identity.ca_files import load_authority
from intertie.identity.issue import issue
from intertie.identity.load import write_identity
from intertie.identity.spiffe import federation_dns_name, parse
from intertie.model.states import Reachability, TaskState
from intertie.sdk.connection import Connection, Endpoint, Timeouts
from intertie.sdk.pool import PoolClient
from serverlib.config import load
from serverlib.store.open import open_store
from tests.support.cluster import RealCluster, User, count_metric
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

MODULES = {"federation": "federation", "region": "regional"}
SHORT_TIMEOUTS = Timeouts(call_s=10.0, retry_s=1.0)


def service_command(cluster: RealCluster, name: str, *changes: str) -> list[str]:
    """Return the command line of a second instance of a service, with changed settings."""
    module = MODULES.get(name, "edge_agent")
    argv = [sys.executable, "-m", module, "--config", str(cluster.layout.config(name))]
    # The first region holds this port if an earlier test has deployed a service.
    own_ports = ('gateway.services_listen=""',) if name == "region" else ()
    for change in ("metrics_port=0", *own_ports, *changes):
        argv += ["--set", change]
    return argv


def run(cluster: RealCluster, name: str, *changes: str) -> "subprocess.CompletedProcess[str]":
    """Run a second instance of a service and wait for it to exit."""
    argv = service_command(cluster, name, *changes)
    return subprocess.run(argv, capture_output=True, text=True, timeout=30, check=False)


def create_newer_store(directory: Path) -> None:
    store = open_store(f"sqlite:///{directory / 'store.sqlite'}")
    asyncio.run(store.close())
    with contextlib.closing(sqlite3.connect(directory / "store.sqlite")) as connection:
        connection.execute("UPDATE meta SET value = '99' WHERE name = 'schema_version'")
        connection.commit()


@pytest.mark.parametrize("name", sorted(MODULES))
@pytest.mark.heavy
def test_state_directory_of_a_newer_version_is_refused_unchanged(
    cluster: RealCluster, tmp_path: Path, name: str
) -> None:
    create_newer_store(tmp_path)
    before = (tmp_path / "store.sqlite").read_bytes()
    ended = run(cluster, name, f"state_dir={tmp_path}", "listen=127.0.0.1:0")
    assert ended.returncode != 0
    assert "format version 99" in ended.stdout + ended.stderr
    assert "Traceback" not in ended.stdout + ended.stderr
    assert (tmp_path / "store.sqlite").read_bytes() == before


def test_agent_journal_of_a_newer_version_is_refused_unchanged(
    cluster: RealCluster, short_path: Path
) -> None:
    (short_path / "journal").mkdir()
    header = b'{"v":99}'
    line = b"%08x %s\n" % (zlib.crc32(header), header)
    (short_path / "journal" / "journal").write_bytes(line)
    ended = run(cluster, "agent-1", f"state_dir={short_path}")
    assert ended.returncode != 0
    assert "format version 99" in ended.stdout + ended.stderr
    assert "Traceback" not in ended.stdout + ended.stderr
    assert (short_path / "journal" / "journal").read_bytes() == line
    assert not supervisor_pids(short_path)


@pytest.mark.parametrize("name", sorted(MODULES))
@pytest.mark.heavy
def test_port_in_use_is_reported(cluster: RealCluster, tmp_path: Path, name: str) -> None:
    port = getattr(cluster.description, name).grpc
    ended = run(cluster, name, f"state_dir={tmp_path}", f"listen=127.0.0.1:{port}")
    assert ended.returncode != 0
    assert str(port) in ended.stdout + ended.stderr
    assert "Traceback" not in ended.stdout + ended.stderr


@pytest.mark.parametrize("name", sorted(MODULES))
@pytest.mark.heavy
def test_state_directory_is_locked_by_one_process(cluster: RealCluster, name: str) -> None:
    ended = run(cluster, name, "listen=127.0.0.1:0")
    assert ended.returncode != 0
    assert f"is used by process {cluster.pid(name)}" in ended.stdout + ended.stderr


def refusals(cluster: RealCluster, reason: str) -> float:
    """Return how often the region refused a call or raised an alarm for `reason`."""
    return count_metric(cluster.description.region.telemetry, reason)


async def _refused_since(cluster: RealCluster, reason: str, before: float) -> bool:
    return await asyncio.to_thread(refusals, cluster, reason) > before


async def nodes(cluster: RealCluster) -> dict[str, Any]:
    async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:
        return {node.id: node async for node in pool.list_nodes()}


@pytest.fixture
def short_path() -> Iterator[Path]:
    """Return a short path, because an agent's state directory contains a Unix socket."""
    with tempfile.TemporaryDirectory(prefix="it-", ignore_cleanup_errors=True) as path:
        Path(path).chmod(0o711)  # The users of tasks must be able to enter it.
        yield Path(path)


@pytest.mark.heavy
async def test_second_agent_with_the_same_node_id_is_refused(
    user: User, cluster: RealCluster, short_path: Path
) -> None:
    task = await user.submit("sleep 1000")
    taken = await user.wait_running(task)
    before = (await nodes(cluster))[taken.node]
    config = str(cluster.layout.config(taken.node))
    port = cluster.description.region_of(taken.node).ports.grpc
    elsewhere = f"localhost:{port}"  # A different address, as if the agent ran on another host.
    second = await asyncio.create_subprocess_exec(
        *[sys.executable, "-m", "edge_agent", "--config", config, "--set", "metrics_port=0"],
        *["--set", f"state_dir={short_path / 'second'}", "--set", f"scheduler={elsewhere}"],
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.DEVNULL,
    )
    try:
        await eventually(
            partial(_refused_since, cluster, "node_session_taken", 0), every_s=0.1, what="an alarm"
        )
    finally:
        with contextlib.suppress(ProcessLookupError):
            second.kill()
        await second.wait()
        for pid in supervisor_pids(short_path / "second"):
            os.kill(pid, signal.SIGKILL)
    after = (await nodes(cluster))[taken.node]
    assert after.incarnation == before.incarnation
    assert after.reachability is Reachability.REACHABLE
    assert (await user.wait_running(task)).token == taken.token


@pytest.mark.heavy
async def test_second_scheduler_of_a_region_is_refused(
    user: User, cluster: RealCluster, tmp_path: Path
) -> None:
    task = await user.submit("sleep 1000")
    before = await user.wait_running(task)
    listeners = ("listen", "enrollment.listen", "gateway.listen", "beacon.listen")
    ports = [f"{key}=127.0.0.1:0" for key in listeners]
    own = (f"state_dir={tmp_path}", *ports)
    second = await asyncio.create_subprocess_exec(
        *service_command(cluster, "region", *own),
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.DEVNULL,
    )
    port = cluster.description.federation.telemetry
    try:
        await eventually(
            lambda: asyncio.to_thread(count_metric, port, "region_session_taken"),
            every_s=0.1,
            what="an alarm",
        )
    finally:
        second.kill()
        await second.wait()
    assert (await user.wait_running(task)).token == before.token
    region = await user.client.get_region(REGION)
    assert region.reachability is Reachability.REACHABLE
    done = await user.wait(await user.submit("true"))
    assert done.state is TaskState.SUCCEEDED


# --- certificates --------------------------------------------------------------------------------


def identity(cluster: RealCluster, path: Path, spiffe_id: str, *, foreign: bool = False) -> Path:
    """Issue an identity; with `foreign`, from another CA with the same trust domain."""
    clock = SystemClock()
    if foreign:
        authority = create_root(TRUST_DOMAIN, clock.now())
    elif f"//{REGION}." in spiffe_id:
        authority = load_authority(cluster.layout.regional_ca(REGION), TRUST_DOMAIN, REGION)
    else:
        authority = load_authority(cluster.layout.ca, TRUST_DOMAIN)
    key = new_key()
    issued = issue(authority, parse(spiffe_id, TRUST_DOMAIN), key.public_key(), clock.now())
    write_identity(path, key, issued)
    return path


def connect(cluster: RealCluster, directory: Path, offset_ms: int = 0) -> Connection:
    endpoint = Endpoint(
        target=f"127.0.0.1:{cluster.description.federation.grpc}",
        server_name=federation_dns_name(TRUST_DOMAIN),
        identity=directory,
        trust_domain=TRUST_DOMAIN,
    )
    return Connection(endpoint, clock=SystemClock(offset_ms), timeouts=SHORT_TIMEOUTS)


async def refusal(connection: Connection, name: str) -> Reason:
    """Return the reason why this connection cannot read the task."""
    with pytest.raises(IntertieError) as refused:
        await connection.unary(TaskServiceStub, "GetTask", pb.GetTaskRequest(name=name))
    await connection.close()
    return refused.value.reason


async def test_other_identities_cannot_read_a_task(
    user: User, cluster: RealCluster, tmp_path: Path
) -> None:
    name = str((await user.wait(await user.submit("true"))).name)
    regional = f"spiffe://{REGION}.{TRUST_DOMAIN}"
    for at, (who, foreign, expected) in enumerate(
        [
            (f"spiffe://{TRUST_DOMAIN}/project/other/eve", False, Reason.PERMISSION_DENIED),
            (f"{regional}/node/agent-1", False, Reason.PERMISSION_DENIED),
            (f"spiffe://{TRUST_DOMAIN}/billing/dev", False, Reason.PERMISSION_DENIED),
            (f"spiffe://{TRUST_DOMAIN}/project/{PROJECT}/user", True, Reason.UNREACHABLE),
        ]
    ):
        directory = identity(cluster, tmp_path / str(at), who, foreign=foreign)
        assert await refusal(connect(cluster, directory), name) is expected, who


# --- clocks --------------------------------------------------------------------------------------

MINUTE_MS = 60_000


@pytest.fixture
async def agent(
    cluster: RealCluster, short_path: Path
) -> AsyncIterator[Callable[[int], Awaitable[Agent]]]:
    """Return a factory for agents of a third node, with a clock offset in minutes."""
    created: list[Agent] = []
    directory = short_path / "identity"
    identity(cluster, directory, f"spiffe://{REGION}.{TRUST_DOMAIN}/node/agent-3")

    async def make(minutes: int) -> Agent:
        changes = ["node=agent-3", f"identity_dir={directory}", f"state_dir={short_path / 'state'}"]
        config = load(
            AgentConfig,
            file=cluster.layout.config("agent-1"),
            flags=[*changes, "metrics_port=0", "uid_base=290000"],
        )
        agent = Agent(config.as_settings(), clock=SystemClock(minutes * MINUTE_MS))
        created.append(agent)
        await agent.start()
        return agent

    yield make
    for agent in created:
        await agent.stop()
    for pid in supervisor_pids(short_path / "state"):
        os.kill(pid, signal.SIGTERM)
    await eventually(lambda: not supervisor_pids(short_path / "state"), what="no supervisor")


@pytest.mark.parametrize("minutes", [9, -9])
async def test_node_clock_skew_of_nine_minutes_is_tolerated(
    cluster: RealCluster, agent: Callable[[int], Awaitable[Agent]], minutes: int
) -> None:
    attached = await agent(minutes)
    await asyncio.wait_for(attached.session.is_up.wait(), WAIT_TIMEOUT_S)
    assert (await nodes(cluster))["agent-3"].reachability is Reachability.REACHABLE


async def test_node_clock_skew_of_eleven_minutes_is_refused(
    cluster: RealCluster, agent: Callable[[int], Awaitable[Agent]]
) -> None:
    before = refusals(cluster, "CLOCK_SKEW")
    refused = await agent(11)
    await eventually(
        partial(_refused_since, cluster, "CLOCK_SKEW", before), every_s=0.1, what="a refusal"
    )
    assert not refused.session.is_up.is_set()


@pytest.mark.parametrize(
    ("minutes", "expected"),
    [(9, Reason.NOT_FOUND), (11, Reason.CLOCK_SKEW), (-11, Reason.CLOCK_SKEW)],
)
async def test_client_clock_skew_is_limited_to_ten_minutes(
    user: User, cluster: RealCluster, minutes: int, expected: Reason
) -> None:
    missing = f"projects/{PROJECT}/tasks/00-01a22e8e-0230-759c-9d3b-b56ea8ead435"
    connection = connect(cluster, cluster.layout.identity("user"), minutes * MINUTE_MS)
    assert await refusal(connection, missing) is expected
