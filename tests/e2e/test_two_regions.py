"""Residency, prices and latency across regions in different jurisdictions, on real processes."""

import asyncio
import json
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from decimal import Decimal
from pathlib import Path

import pytest
from typer.testing import CliRunner

from devcluster.cluster import Cluster
from devcluster.plan import read_plan
from intertie.base.values import changed
from intertie.cli.app import app
from intertie.errors import IntertieError, Reason
from intertie.model.money import Money
from intertie.model.spec import (
    DataItem,
    Latency,
    Placement,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
)
from intertie.model.states import FailureClass, Outcome, TaskState, WaitReason
from intertie.model.task import Task
from intertie.rules.residency import OnDeny, Zone
from intertie.sdk.client import Client
from intertie.sdk.contexts import load_contexts
from intertie.sdk.policy.client import PolicyClient
from tests.support.cluster import RealCluster, last_run, separate_regions
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

SMALL = Resources(cpu=200, memory=64 << 20, disk=64 << 20)
POLICY = "description: of a test\nzones: {west: [DE], south: [CN]}\n"
PLAN = """
federation = "eu-west"
policy = "policy.yaml"

[[region]]
id = "eu-west"
jurisdiction = "DE/DE-HE"
place = "Frankfurt am Main"
coordinates = [50.11, 8.68]
agents = 1
prices = {device_hour = "2", core_hour = "0.1", gib_hour = "0"}

[[region]]
id = "cn-south"
jurisdiction = "CN/CN-GZ"
place = "Gui'an New Area"
coordinates = [26.41, 106.46]
gateway = false
agents = 1

[[region]]
id = "us-east"
jurisdiction = "US/US-VA"
place = "Ashburn"
coordinates = [39.04, -77.49]
agents = 1
later = true

[[rtt]]
between = ["eu-west", "cn-south"]
ms = 10
source = "test"
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Start two regions with one agent each, under a path short enough for Unix sockets."""
    root = Path(tempfile.mkdtemp(prefix="it2-", dir="/tmp"))
    root.chmod(0o711)  # Tasks may run under their own user IDs.
    file = root / "regions.toml"
    file.write_text(PLAN)
    file.with_name("policy.yaml").write_text(POLICY)
    cluster = RealCluster(root / "dev")
    separate_regions(cluster)
    try:
        cluster.up(plan=read_plan(file))
        yield cluster
    finally:
        cluster.end()
        shutil.rmtree(root, ignore_errors=True)


@pytest.fixture
async def client(cluster: Cluster) -> AsyncIterator[Client]:
    """Connect as a project user, with the context that `dev up` writes."""
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        yield client


def within(*areas: str, seconds: str = "0") -> TaskSpec:
    return TaskSpec(
        run=RunSpec(command=("sleep", seconds)),
        resources=SMALL,
        residency=Residency(within=areas, allow_relay=True),
    )


async def waits_for_residency(client: Client, name: str) -> Task | None:
    task = await client.get_task(name)
    is_so = task.wait is not None and task.wait.reason is WaitReason.RESIDENCY
    return task if is_so else None


@pytest.mark.parametrize(("area", "region"), [("DE", "eu-west"), ("CN/CN-GZ", "cn-south")])
async def test_task_runs_in_the_region_that_its_residency_allows(
    client: Client, area: str, region: str
) -> None:
    task = await client.create_task(within(area))
    ended = await client.wait(str(task.name), timeout_s=WAIT_TIMEOUT_S)
    assert (ended.state, ended.region) == (TaskState.SUCCEEDED, region)


async def test_task_without_an_eligible_region_waits_and_names_the_constraint(
    client: Client,
) -> None:
    task = await client.create_task(within("FR"))
    waiting = await eventually(lambda: waits_for_residency(client, str(task.name)))
    assert waiting is not None
    assert waiting.wait is not None
    assert "FR" in waiting.wait.detail
    await client.cancel_task(str(task.name))


async def test_logs_are_readable_only_within_the_residency_of_the_task(client: Client) -> None:
    """The client and the replica are in DE, so they cannot read the logs of a task bound to CN."""
    printed: dict[str, bytes | Reason] = {}
    for area in ("DE", "CN"):
        spec = changed(within(area), run=RunSpec(command=("echo", "hello")))
        task = await client.create_task(spec)
        await client.wait(str(task.name), timeout_s=WAIT_TIMEOUT_S)
        try:
            printed[area] = await read(client, str(task.name))
        except IntertieError as problem:
            printed[area] = problem.reason
    assert printed == {"DE": b"hello\n", "CN": Reason.RESIDENCY_VIOLATION}


async def test_the_metrics_of_an_array_are_readable_only_within_its_residency(
    cluster: RealCluster, client: Client
) -> None:
    run = RunSpec(command=("sh", "-c", "echo '{\"loss\": 1}' > metrics.json"))
    members = {}
    for area in ("DE", "CN"):
        array = await client.create_task(changed(within(area), run=run, array=2))
        array = await client.wait(str(array.name), timeout_s=WAIT_TIMEOUT_S)
        members[area] = await client.sweep_members(array)
    assert [member.metrics for member in members["DE"]] == [{"loss": 1}] * 2
    assert [member.metrics for member in members["CN"]] == [{}] * 2
    assert all("may not" in member.problem for member in members["CN"])

    best = cluster.cli("task", "list", array.id, "--sort", "loss")
    assert (best.returncode != 0, best.stdout) == (True, "")
    assert best.stderr.count("was not read") == 1
    assert "The metrics of 2 of 2 members could not be read" in best.stderr
    assert cluster.cli("task", "list", array.id, "--sort", "time").returncode == 0
    others = cluster.cli("task", "list", array.id, "-o", "csv", "--filter", 'region != "cn-south"')
    assert others.returncode == 0, others.stderr
    with pytest.raises(IntertieError, match="is not a member"):
        await client.sweep_members(array, [members["DE"][0].task])


async def test_a_relay_outside_the_zone_needs_consent_and_is_in_the_proof(
    cluster: Cluster, client: Client, tmp_path: Path
) -> None:
    with pytest.raises(IntertieError, match="DE/DE-HE is not within CN"):
        await client.create_task(changed(within(), residency=Residency(within=("CN",))))
    task = await client.create_task(within("CN"))
    runner = CliRunner(env={"INTERTIE_CONFIG": str(cluster.layout.context_file)})

    def proof() -> str:
        runner.invoke(app, ["bill", "metering", "pull", str(tmp_path)])
        options = ["--logs", str(tmp_path), "--trust", str(tmp_path / "trust.policy")]
        done = runner.invoke(app, ["task", "residency", task.id, *options])
        return done.output if done.exit_code == 0 else ""

    output = await eventually(lambda: asyncio.to_thread(proof), every_s=0.5, what="a placement")
    assert "stored by the federation in DE/DE-HE" in output
    assert "OK" not in output


async def read(client: Client, name: str) -> bytes:
    return b"".join([chunk async for chunk in client.logs(name, stream="stdout")])


async def test_policy_of_the_plan_is_applied_once_at_first_start(
    cluster: Cluster,
) -> None:
    federation = load_contexts(cluster.layout.context_file).get("dev-admin").federation()
    async with PolicyClient(federation) as policies:
        standing = await policies.get()
        assert (standing.revision, standing.policy.description) == (1, "of a test")
        cluster.up(plan=read_plan(cluster.layout.root.parent / "regions.toml"))
        assert (await policies.get()).revision == 1


async def test_each_region_is_billed_at_the_prices_of_its_grants(
    cluster: Cluster, client: Client
) -> None:
    quoted = await client.plan_task(within())
    found = {verdict.region: verdict.per_hour for verdict in quoted.verdicts}
    assert found["eu-west"] == Money("EUR", 0, 20_000_000), "a fifth of a core"
    assert found["cn-south"] != found["eu-west"]
    early = await client.create_task(within("DE", seconds="1"))
    await eventually(lambda: has_grant(client, str(early.name)))
    file = cluster.layout.region_prices_file("eu-west")
    now = json.loads(file.read_text())
    file.write_text(json.dumps(now | {"version": "eu-2", "nanos": [0, 150_000_000, 0]}))
    cluster.kill("federation")
    cluster.start("federation")
    late = [await client.create_task(within(area, seconds="0.3")) for area in ("DE", "CN")]
    for task in (early, *late):
        await client.wait(str(task.name), timeout_s=WAIT_TIMEOUT_S)
    expected = {("eu-west", "dev-eu-west-1"), ("eu-west", "eu-2"), ("cn-south", "dev-1")}
    await eventually(lambda: billed(client, expected))


async def has_grant(client: Client, name: str) -> bool:
    task = await client.get_task(name)
    return task.run is not None and bool(task.run.grant_sha256)


async def billed(client: Client, expected: set[tuple[str, str]]) -> bool:
    """Return whether the statement has exactly these (region, price version) pairs."""
    statement = json.loads((await client.metering.statement()).statement)
    cores = [line for line in statement["lines"] if line["meter"] == "cpu.held_core_ms"]
    prices = {"dev-eu-west-1": Decimal("0.1"), "eu-2": Decimal("0.15"), "dev-1": Decimal("0.04")}
    assert all(Decimal(line["price"]) == prices[line["price_version"]] for line in cores)
    return {(line["region"], line["price_version"]) for line in cores} == expected


async def test_measured_rtt_changes_where_a_task_may_run(cluster: Cluster, client: Client) -> None:
    near = changed(within("CN"), latency=Latency(max_rtt=300, origin="eu-west"))
    await eventually(lambda: rtt_is_between(client, min_ms=10, max_ms=300))
    ended = await client.wait(str((await client.create_task(near)).name), timeout_s=WAIT_TIMEOUT_S)
    assert (ended.state, ended.region) == (TaskState.SUCCEEDED, "cn-south")
    cluster.change_delay("eu-west", "cn-south", 600)
    await eventually(lambda: rtt_is_between(client, min_ms=600, max_ms=2_000))
    task = await client.create_task(near)
    waiting = await eventually(lambda: pending_task(client, str(task.name)))
    assert waiting is not None
    assert waiting.wait is not None
    assert waiting.wait.reason is WaitReason.LATENCY
    await client.cancel_task(str(task.name))
    cluster.change_delay("eu-west", "cn-south", 10)


async def test_origin_here_uses_the_rtt_that_the_client_measured(
    cluster: Cluster, client: Client
) -> None:
    # A busy machine adds tens of milliseconds to a probe, so the delay must be much longer.
    cluster.change_delay("eu-west", "cn-south", 600)
    near = changed(within(), latency=Latency(max_rtt=500, origin="here"))
    try:
        found = await client.measure_rtts()
        task = await client.create_task(near)
        ended = await client.wait(str(task.name), timeout_s=WAIT_TIMEOUT_S)
        async with Client.from_context("cn-south", config=cluster.layout.context_file) as south:
            plan = await south.plan_task(near)
    finally:
        cluster.change_delay("eu-west", "cn-south", 10)
    assert found["eu-west"].p50_us < 500_000 < found["cn-south"].p50_us, "the client is in the west"
    assert (ended.state, ended.region) == (TaskState.SUCCEEDED, "eu-west")
    assert [v.region for v in plan.verdicts if v.feasible] == ["cn-south"], (
        "the client is in the south"
    )


async def rtt_is_between(client: Client, min_ms: float, max_ms: float) -> bool:
    """Return whether the measured p95 RTT from eu-west to cn-south is within the given range."""
    ways = {(rtt.origin, rtt.region): rtt async for rtt in client.list_rtts()}
    direction = ways["eu-west", "cn-south"]
    return direction.measured and min_ms <= direction.p95_us / 1_000 < max_ms


@pytest.mark.heavy
async def test_task_bound_to_an_unreachable_region_waits_for_it(
    cluster: Cluster, client: Client
) -> None:
    cluster.processes.stop("cn-south", kill=True)
    task = await client.create_task(within("CN"))
    try:
        waiting = await eventually(lambda: pending_task(client, str(task.name)))
        assert waiting is not None
    finally:
        cluster.up()
    ended = await client.wait(str(task.name), timeout_s=WAIT_TIMEOUT_S)
    assert (ended.state, ended.region) == (TaskState.SUCCEEDED, "cn-south")
    assert {run.region for run in ended.runs} == {"cn-south"}


@pytest.mark.heavy
async def test_region_joins_a_running_federation_after_approval(
    cluster: Cluster, client: Client
) -> None:
    task = await client.create_task(within("US"))
    assert await eventually(lambda: waits_for_residency(client, str(task.name)))
    with pytest.raises(IntertieError, match="not a member"):
        cluster.start_region("us-east")
    assert not cluster.join_region("us-east"), "it is not approved yet"
    cluster.approve_region("us-east", "a test")
    assert cluster.join_region("us-east")
    assert cluster.join_region("us-east"), "joining is idempotent"
    cluster.start_region("us-east")
    ended = await client.wait(str(task.name), timeout_s=WAIT_TIMEOUT_S)
    assert (ended.state, ended.region) == (TaskState.SUCCEEDED, "us-east")
    assert ended.run is not None
    assert last_run(ended).node == "us-east-1"
    cluster.stop_region("us-east", kill=True)
    assert not {"us-east", "us-east-1"} & cluster.processes.alive().keys()


async def pending_task(client: Client, name: str) -> Task | None:
    task = await client.get_task(name)
    return task if task.state is TaskState.PENDING and task.wait is not None else None


async def test_local_data_files_reach_a_task_in_another_region(
    client: Client, tmp_path: Path
) -> None:
    (tmp_path / "corpus.txt").write_text("words")
    read = 'cd / && test "$(cat "$INTERTIE_DATA_CORPUS")" = words'
    spec = changed(
        within("CN"),
        run=RunSpec(command=(read,), shell=True),
        data=(DataItem(name="corpus", uri="file:corpus.txt", at=("eu-west",)),),
    )
    task = await client.create_task(spec, base=tmp_path)
    ended = await client.wait(str(task.name), timeout_s=WAIT_TIMEOUT_S)
    assert (ended.state, ended.region) == (TaskState.SUCCEEDED, "cn-south"), ended.message


async def test_file_transfer_updates_the_measured_bandwidth_of_a_region(
    client: Client, tmp_path: Path
) -> None:
    assert (await client.get_region("cn-south")).bandwidth_age_ms == -1
    (tmp_path / "large.bin").write_bytes(bytes(5 << 20))
    data = (DataItem(name="large", uri="file:large.bin"),)
    task = await client.create_task(changed(within("CN"), data=data), base=tmp_path)
    await client.wait(str(task.name), timeout_s=WAIT_TIMEOUT_S)
    region = await client.get_region("cn-south")
    assert region.bandwidth > 0
    assert region.bandwidth_age_ms >= 0
    plan = await client.plan_task(changed(within("CN"), data=data), base=tmp_path)
    assumed = {v.region: "bandwidth 1 Gbit/s" in v.assumed for v in plan.verdicts}
    assert (assumed["cn-south"], assumed["eu-west"]) == (False, True)


async def test_a_task_is_stopped_when_its_deadline_passes(client: Client) -> None:
    late = changed(within("DE", seconds="60"), tolerance=Tolerance(deadline=3_000))
    task = await client.create_task(late)
    ended = await client.wait(str(task.name), timeout_s=WAIT_TIMEOUT_S)
    assert (ended.state, ended.failure_class) == (TaskState.FAILED, FailureClass.TIME_LIMIT)
    assert ended.attempts == 1, "a missed deadline is not retried"


async def test_policy_change_moves_tasks_out_of_a_denied_region(
    cluster: Cluster, client: Client
) -> None:
    federation = load_contexts(cluster.layout.context_file).get("dev-admin").federation()
    async with PolicyClient(federation) as policies:
        before = (await policies.get()).policy
        wide = replace(before, zones=(*before.zones, Zone("both", ("DE", "CN"))))
        await policies.set(wide, etag="", reason="both")
        task = await client.create_task(
            changed(within("both", seconds="4"), placement=Placement(prefer=("eu-west",)))
        )
        await eventually(lambda: runs_at(client, str(task.name), "eu-west"))
        zones = (*before.zones, Zone("both", ("CN",)))
        await policies.set(
            replace(before, zones=zones, on_deny=OnDeny.MOVE), etag="", reason="no longer DE"
        )
        ended = await client.wait(str(task.name), timeout_s=WAIT_TIMEOUT_S)
        await policies.set(before, etag="", reason="as it was")
    assert (ended.state, ended.region) == (TaskState.SUCCEEDED, "cn-south")
    assert ended.runs[0].outcome is Outcome.EVICTED
    assert "RESIDENCY_VIOLATION by within both" in ended.runs[0].message


async def runs_at(client: Client, name: str, region: str) -> bool:
    task = await client.get_task(name)
    return task.state is TaskState.RUNNING and task.region == region
