"""Tasks are prepared before they get their resources, and compute until they have to move."""

import hashlib
import os
import shutil
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest

from devcluster.plan import read_plan
from intertie.api.federation.v1.secret_service_pb2 import GetRunSecretsRequest
from intertie.api.federation.v1.secret_service_pb2_grpc import SecretServiceStub
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.lending import Quantity
from intertie.model.run_conditions import ConditionKind, find_condition
from intertie.model.spec import DataItem, Placement
from intertie.model.states import Outcome, RunState, TaskState
from intertie.model.task import Task
from intertie.sdk.connection import Connection
from intertie.sdk.contexts import load_contexts
from intertie.sdk.pool import PoolClient
from tests.e2e.test_copies import ABROAD, EAST, IN_GERMANY, OFTEN, WEST, cli, wait_for_event
from tests.support.cluster import (
    DEV_LEASES,
    LARGE,
    RealCluster,
    User,
    connect,
    last_run,
    make_cluster,
    separate_regions,
)
from tests.support.waiting import eventually
from tests.support.web_server import WebServer

# Preparations have idle priority, so they get no CPU time beside other tests.
pytestmark = pytest.mark.alone

CANARY = b"the weights of a restricted model"
TRAINING = """cd $INTERTIE_CHECKPOINT_DIR
if [ -e step ]; then echo resumed $(cat step) $(cat $INTERTIE_WORK_DIR/data/x); exit; fi
trap 'echo last | tee step >> weights; exit 143' TERM
head -c 20000000 /dev/urandom > weights; echo first > step; sleep 600 & wait"""


class Origin(WebServer):
    """Counts the requests for content, and answers only while `is_open` is set."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.is_open = threading.Event()
        self.is_open.set()
        self.requests_seen = 0
        self._answer = self.respond
        self.respond = self._wait_and_answer

    def input(self, name: str) -> tuple[DataItem]:
        self.files[f"/{name}"] = CANARY
        uri = f"{self.url(f'/{name}')}#sha256={hashlib.sha256(CANARY).hexdigest()}"
        return (DataItem(name="x", uri=uri),)

    def _wait_and_answer(self, request: BaseHTTPRequestHandler) -> None:
        self.requests_seen += 1
        self.is_open.wait()
        self._answer(request)


@pytest.fixture(scope="module")
def origin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Origin]:
    server = Origin(tmp_path_factory.mktemp("web"))
    yield server
    server.is_open.set()
    server.close()


@pytest.fixture(scope="module")
def cluster(origin: Origin) -> Iterator[RealCluster]:
    cluster = make_cluster()
    cluster.leases = DEV_LEASES
    plan = cluster.layout.root / "regions.toml"
    plan.write_text(f'federation = "east"\n{WEST}{EAST}{ABROAD}')
    env = {"SSL_CERT_FILE": str(shutil.copy(origin.certificate, cluster.layout.root))}
    for name in ("west", "east", "abroad"):
        cluster.changes[name] = dict(cluster.changes["region"])
        cluster.change(f"{name}-1", "sandbox", allow_egress=[origin.address], env=env)
    separate_regions(cluster)
    try:
        cluster.up(plan=read_plan(plan))
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
async def user(cluster: RealCluster, origin: Origin) -> AsyncIterator[User]:
    origin.is_open.set()
    async with connect(cluster) as user:

        async def is_ready() -> bool:
            plan = await user.client.plan_task(user.spec("true", large=True))
            return sum(verdict.units_now > 0 for verdict in plan.verdicts) == 3

        await eventually(is_ready, what="every region can run a task")
        yield user


def files_with(cluster: RealCluster, process: str, content: bytes) -> list[Path]:
    found = []
    for directory, _, names in os.walk(cluster.layout.process(process)):
        for path in (Path(directory, name) for name in names):
            with suppress(OSError):  # It was deleted meanwhile.
                found += [path] if path.is_file() and content in path.read_bytes() else []
    return found


@asynccontextmanager
async def reclaimed(cluster: RealCluster, *, immediate: bool = False) -> AsyncIterator[None]:
    async with PoolClient.from_context("west-operator", config=cluster.layout.context_file) as pool:
        reclaim = await pool.create_reclaim(
            Quantity(cpu=LARGE.cpu), "test", deadline_ms=300_000, immediate=immediate
        )
        try:
            yield
        finally:
            await pool.cancel_reclaim(reclaim.name)


async def train(user: User, data: tuple[DataItem, ...], script: str = TRAINING) -> Task:
    task = await user.submit(
        script,
        data=data,
        large=True,
        placement=Placement(prefer=("west",)),
        residency=IN_GERMANY,
        checkpoint=changed(OFTEN, copies=1),
    )
    return await user.wait_until(task, lambda t: t.checkpoint is not None, "a snapshot")


async def test_reclaimed_task_runs_until_its_destination_is_prepared(
    cluster: RealCluster, user: User, origin: Origin
) -> None:
    task = await train(user, origin.input("moved"))
    origin.is_open.clear()
    before = origin.requests_seen
    async with reclaimed(cluster):
        await user.wait_until(task, lambda _: origin.requests_seen > before, "a request from east")
        run = last_run(await user.wait_until(task, lambda t: bool(t.runs[0].prepared_in), "east"))
        assert (run.n, run.state, run.prepared_in) == (1, RunState.RUNNING, ("east",))
        assert find_condition(run.conditions, ConditionKind.MOVING_SOON)
        origin.is_open.set()
        ended = await user.wait(task)
    outcomes = [(run.region, run.outcome) for run in ended.runs]
    assert outcomes == [("west", Outcome.RECLAIMED), ("east", Outcome.SUCCEEDED)]
    assert await user.logs(task) == b"resumed last " + CANARY + b"\n"
    await wait_for_event(cluster, task, "east is prepared")
    assert files_with(cluster, "east-1", CANARY)
    for process in ("abroad", "abroad-1"):
        assert not files_with(cluster, process, CANARY)
        assert not files_with(cluster, process, task.id.encode())


@pytest.mark.heavy
async def test_owner_can_ask_for_the_signal_at_once(
    cluster: RealCluster, user: User, origin: Origin
) -> None:
    task = await train(user, origin.input("now"))
    async with reclaimed(cluster, immediate=True):
        ended = await user.wait(task)
    assert (ended.state, ended.runs[0].prepared_in) == (TaskState.SUCCEEDED, ())


@pytest.mark.heavy
async def test_deletion_reaches_a_region_that_has_only_prepared(
    cluster: RealCluster, user: User, origin: Origin
) -> None:
    script = """cd $INTERTIE_CHECKPOINT_DIR; head -c 2000000 /dev/zero > weights
    echo private saved state | tr a-z A-Z > step; sleep 600"""
    task = await train(user, origin.input("deleted"), script)

    def copies(*processes: str) -> list[Path]:
        return [path for each in processes for path in files_with(cluster, each, b"PRIVATE SAVED")]

    origin.is_open.clear()
    async with reclaimed(cluster):
        await eventually(lambda: bool(copies("east")), what="the snapshot in east")
        await cli(cluster, "task", "cancel", task.id)
        assert len((await user.wait(task)).runs) == 1
    origin.is_open.set()
    await cli(cluster, "task", "delete", task.id, "--yes")
    user.names.clear()
    await eventually(lambda: not copies("east", "east-1"), what="its deletion")


@pytest.mark.heavy
async def test_queued_task_is_prepared(cluster: RealCluster, user: User, origin: Origin) -> None:
    west = Placement(only=("west",))
    first = await user.submit("sleep 600", large=True, placement=west)
    await user.wait_running(first)
    queued = await user.submit(
        "cat data/x", data=origin.input("queued"), large=True, placement=west
    )
    await wait_for_event(cluster, queued, "west is prepared")
    before = origin.requests_seen
    await cli(cluster, "task", "cancel", first.id)
    await user.wait(queued)
    assert (await user.logs(queued), origin.requests_seen) == (CANARY, before)


@pytest.mark.heavy
async def test_preparation_gets_only_the_secrets_for_staging(
    cluster: RealCluster, user: User, origin: Origin
) -> None:
    names = ("HF_TOKEN", "DATABASE_PASSWORD")
    for name in names:
        assert cluster.cli("secret", "set", name, stdin=f"value-of-{name}\n").returncode == 0
    west = Placement(only=("west",))
    await user.wait_running(await user.submit("sleep 600", large=True, placement=west))
    origin.is_open.clear()
    before = origin.requests_seen
    spec = user.spec("true", data=origin.input("secret"), large=True, placement=west)
    task = await user.create(changed(spec, run=changed(spec.run, secrets=names)))
    await eventually(lambda: origin.requests_seen > before, what="the preparation's download")

    pool = load_contexts(cluster.layout.context_file).get("west-operator").pool()
    node = Connection(replace(pool, identity=cluster.identity("west-1")))
    try:
        request = GetRunSecretsRequest(task=str(task.name), run=1)
        with pytest.raises(IntertieError, match="holds no such run"):
            await node.unary(SecretServiceStub, "GetRunSecrets", request)
        request.for_preparation = True
        response = await node.unary(SecretServiceStub, "GetRunSecrets", request)
    finally:
        await node.close()
    assert [secret.name for secret in response.secrets] == ["HF_TOKEN"]


@pytest.mark.heavy
async def test_plan_uses_the_rates_of_a_real_move(cluster: RealCluster, user: User) -> None:
    task = await train(user, (), TRAINING.replace("20000000", "50000000"))
    async with reclaimed(cluster, immediate=True):
        await user.wait(task)
    placement = Placement(only=("west", "east"), prefer=("west",))
    spec = user.spec("true", placement=placement, checkpoint=OFTEN)

    async def is_measured() -> bool:
        pause = (await user.client.plan_task(spec)).move_pause
        return "from west to east" in pause and pause.count("assumed") == 0

    await eventually(is_measured, what="measured rates in the plan")
