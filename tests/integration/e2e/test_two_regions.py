"""Two regions under two laws, as real processes: where tasks run, and where they may not move."""

import asyncio
import json
import os
import shutil
import signal
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import replace
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from intertie.cli.app import app
from intertie.devcluster.cluster import Cluster
from intertie.devcluster.plan import read_plan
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
from intertie.model.states import FailureClass, OnDisconnect, Outcome, TaskState, WaitReason
from intertie.model.task import Task
from intertie.residency import OnDeny, Zone
from intertie.sdk.client import Client
from intertie.sdk.contexts import load_contexts
from intertie.sdk.policy.client import PolicyClient
from intertie.values import changed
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
prices = {device_hour = "2", core_hour = "2", gib_hour = "0"}

[[region]]
id = "cn-south"
jurisdiction = "CN/CN-GZ"
place = "Gui'an New Area"
coordinates = [26.41, 106.46]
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
    """Two regions with an agent each; below a short path, for sockets."""
    root = Path(tempfile.mkdtemp(prefix="it2-", dir="/tmp"))
    root.chmod(0o711)  # tasks may have users of their own
    file = root / "regions.toml"
    file.write_text(PLAN)
    file.with_name("policy.yaml").write_text(POLICY)
    cluster = Cluster(root / "dev")
    try:
        cluster.up(plan=read_plan(file))
        yield cluster
    finally:
        cluster.down()
        shutil.rmtree(root, ignore_errors=True)


@pytest.fixture
async def client(cluster: Cluster) -> AsyncIterator[Client]:
    """A person of the project, by the context that dev writes."""
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        yield client


def within(*areas: str, seconds: str = "0") -> TaskSpec:
    return TaskSpec(
        run=RunSpec(command=("sleep", seconds)),
        resources=SMALL,
        residency=Residency(within=areas, allow_relay=True),
    )


async def waits_for_law(client: Client, name: str) -> Task | None:
    task = await client.get_task(name)
    is_so = task.wait is not None and task.wait.reason is WaitReason.RESIDENCY
    return task if is_so else None


@pytest.mark.parametrize(("area", "region"), [("DE", "eu-west"), ("CN/CN-GZ", "cn-south")])
async def test_a_task_runs_in_the_region_whose_law_it_is_bound_to(
    client: Client, area: str, region: str
) -> None:
    task = await client.create_task(within(area))
    ended = await client.wait(str(task.name), timeout_s=WAIT_TIMEOUT_S)
    assert (ended.state, ended.region) == (TaskState.SUCCEEDED, region)


async def test_a_task_that_no_region_may_run_waits_and_says_which_law_keeps_it(
    client: Client,
) -> None:
    task = await client.create_task(within("FR"))
    waiting = await eventually(lambda: waits_for_law(client, str(task.name)))
    assert waiting is not None
    assert waiting.wait is not None
    assert "FR" in waiting.wait.detail
    await client.cancel_task(str(task.name))


async def test_what_a_task_printed_is_read_only_where_its_law_lets_it_go(client: Client) -> None:
    """People and the replica are in the west: what is bound to the south stays there."""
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


async def test_a_relay_outside_the_zone_needs_consent_and_is_in_the_proof(
    cluster: Cluster, client: Client, tmp_path: Path
) -> None:
    with pytest.raises(IntertieError, match="DE/DE-HE is not within CN"):
        await client.create_task(changed(within(), residency=Residency(within=("CN",))))
    task = await client.create_task(within("CN"))
    runner = CliRunner(env={"INTERTIE_CONFIG": str(cluster.layout.context_file)})

    def proof() -> str:
        runner.invoke(app, ["metering", "pull", str(tmp_path)])
        options = ["--dir", str(tmp_path), "--policy", str(tmp_path / "trust.policy")]
        done = runner.invoke(app, ["task", "residency", task.id, *options])
        return done.output if done.exit_code == 0 else ""

    output = await eventually(lambda: asyncio.to_thread(proof), every_s=0.5, what="a placement")
    assert "stored by the federation in DE/DE-HE" in output
    assert "OK" not in output


async def read(client: Client, name: str) -> bytes:
    return b"".join([chunk async for chunk in client.logs(name, stream="stdout")])


async def test_the_policy_of_the_plan_holds_from_the_first_start_and_is_set_once(
    cluster: Cluster,
) -> None:
    federation = load_contexts(cluster.layout.context_file).get("dev-admin").federation()
    async with PolicyClient(federation) as policies:
        standing = await policies.get()
        assert (standing.revision, standing.policy.description) == (1, "of a test")
        cluster.up(plan=read_plan(cluster.layout.root.parent / "regions.toml"))
        assert (await policies.get()).revision == 1


async def test_each_region_is_quoted_and_billed_by_its_own_prices_as_they_were_promised(
    cluster: Cluster, client: Client
) -> None:
    quoted = await client.plan_task(within())
    found = {verdict.region: verdict.per_hour for verdict in quoted.verdicts}
    assert found["eu-west"] == Money("EUR", 0, 400_000_000), "a fifth of a core"
    assert found["cn-south"] != found["eu-west"]
    early = await client.create_task(within("DE", seconds="1"))
    await eventually(lambda: has_grant(client, str(early.name)))
    file = cluster.layout.region_prices_file("eu-west")
    now = json.loads(file.read_text())
    file.write_text(json.dumps(now | {"version": "eu-2", "units": [4, 4, 0]}))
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
    """Whether these regions are billed by these versions, each at its price."""
    statement = json.loads((await client.metering.statement()).statement)
    cores = [line for line in statement["lines"] if line["meter"] == "cpu.held_core_ms"]
    prices = {"dev-eu-west-1": 2, "eu-2": 4, "dev-1": Decimal("0.04")}
    assert all(Decimal(line["price"]) == prices[line["price_version"]] for line in cores)
    return {(line["region"], line["price_version"]) for line in cores} == expected


async def test_a_round_trip_that_changes_is_measured_and_changes_where_a_task_may_run(
    cluster: Cluster, client: Client
) -> None:
    near = changed(within("CN"), latency=Latency(max_rtt=300, origin="eu-west"))
    await eventually(lambda: measured_ms(client, least=10, below=300))
    ended = await client.wait(str((await client.create_task(near)).name), timeout_s=WAIT_TIMEOUT_S)
    assert (ended.state, ended.region) == (TaskState.SUCCEEDED, "cn-south")
    cluster.change_delay("eu-west", "cn-south", 600)
    await eventually(lambda: measured_ms(client, least=600, below=2_000))
    task = await client.create_task(near)
    waiting = await eventually(lambda: stands(client, str(task.name)))
    assert waiting is not None
    assert waiting.wait is not None
    assert waiting.wait.reason is WaitReason.LATENCY
    await client.cancel_task(str(task.name))
    cluster.change_delay("eu-west", "cn-south", 10)


async def test_a_task_that_is_bound_to_here_goes_by_what_the_client_measured(
    cluster: Cluster, client: Client
) -> None:
    found = await client.measure_rtts()
    assert found["eu-west"].p95_us < found["cn-south"].p50_us, "people are in the west"
    cluster.change_delay("eu-west", "cn-south", 600)
    near = changed(within(), latency=Latency(max_rtt=500, origin="here"))
    task = await client.create_task(near)
    ended = await client.wait(str(task.name), timeout_s=WAIT_TIMEOUT_S)
    assert (ended.state, ended.region) == (TaskState.SUCCEEDED, "eu-west")
    async with Client.from_context("cn-south", config=cluster.layout.context_file) as far:
        plan = await far.plan_task(near)
    cluster.change_delay("eu-west", "cn-south", 10)
    assert [v.region for v in plan.verdicts if v.feasible] == ["cn-south"], (
        "people are in the south"
    )


async def measured_ms(client: Client, least: float, below: float) -> bool:
    """Whether regions measured the way from the west to the south, and it is so long."""
    ways = {(rtt.origin, rtt.region): rtt async for rtt in client.list_rtts()}
    way = ways["eu-west", "cn-south"]
    return way.measured and least <= way.p95_us / 1_000 < below


async def test_what_is_bound_to_a_region_that_is_gone_waits_for_it_and_goes_nowhere_else(
    cluster: Cluster, client: Client
) -> None:
    cluster.processes.stop("cn-south", kill=True)
    task = await client.create_task(within("CN"))
    try:
        waiting = await eventually(lambda: stands(client, str(task.name)))
        assert waiting is not None
    finally:
        cluster.up()
    ended = await client.wait(str(task.name), timeout_s=WAIT_TIMEOUT_S)
    assert (ended.state, ended.region) == (TaskState.SUCCEEDED, "cn-south")
    assert {run.region for run in ended.runs} == {"cn-south"}


async def test_a_region_joins_while_the_others_run_and_works_once_it_is_approved(
    cluster: Cluster, client: Client
) -> None:
    task = await client.create_task(within("US"))
    assert await eventually(lambda: waits_for_law(client, str(task.name)))
    with pytest.raises(IntertieError, match="not a member"):
        cluster.start_region("us-east")
    assert not cluster.join_region("us-east"), "nobody approved it"
    cluster.approve_region("us-east", "a test")
    assert cluster.join_region("us-east")
    assert cluster.join_region("us-east"), "once more changes nothing"
    cluster.start_region("us-east")
    ended = await client.wait(str(task.name), timeout_s=WAIT_TIMEOUT_S)
    assert (ended.state, ended.region) == (TaskState.SUCCEEDED, "us-east")
    assert ended.run is not None
    assert ended.run.node == "us-east-1"
    cluster.stop_region("us-east", kill=True)
    assert not {"us-east", "us-east-1"} & cluster.processes.alive().keys()


async def stands(client: Client, name: str) -> Task | None:
    task = await client.get_task(name)
    return task if task.state is TaskState.PENDING and task.wait is not None else None


async def test_data_beside_the_task_file_reach_the_program_wherever_it_is(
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


async def test_a_file_that_a_region_fetched_tells_how_wide_its_way_is(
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
    assert ended.attempts == 1, "what is too late is not tried again"


async def test_a_task_that_may_run_twice_does_and_its_first_result_counts_and_both_are_billed(
    cluster: Cluster, client: Client, person_like: Callable[[Client], Any]
) -> None:
    """Its region is frozen, which is all that the federation can know; the run itself goes on."""
    before = await held(client)
    script = 'test "$INTERTIE_RUN" = 1 && exec sleep 25; exec sleep 600'
    tolerance = Tolerance(on_disconnect=OnDisconnect.DUPLICATE)
    run = RunSpec(command=("/bin/sh", "-c", script))
    task = await client.create_task(changed(within("DE", "CN"), run=run, tolerance=tolerance))
    name = str(task.name)
    first = await eventually(lambda: running(client, name, 1))
    assert first is not None
    pid = cluster.processes.all()[first].pid
    os.kill(pid, signal.SIGSTOP)
    try:
        second = await eventually(lambda: running(client, name, 2))
        assert second not in (None, first)
        assert len(person_like(client).processes(task)) >= 2
    finally:
        os.kill(pid, signal.SIGCONT)
    ended = await client.wait(name, timeout_s=2 * WAIT_TIMEOUT_S)
    assert (ended.state, ended.region) == (TaskState.SUCCEEDED, first)
    outcomes = {run.region: run.outcome for run in ended.runs}
    assert outcomes == {first: Outcome.SUCCEEDED, second: Outcome.SUPERSEDED}
    await eventually(lambda: not person_like(client).processes(task))

    async def both_are_billed() -> bool:
        now = await held(client)
        return all(now.get(region, 0) > before.get(region, 0) for region in outcomes)

    await eventually(both_are_billed)


async def running(client: Client, name: str, n: int) -> str | None:
    """Where the run of this number runs, once it does."""
    task = await client.get_task(name)
    run = next((run for run in task.runs if run.n == n and run.started_ms), None)
    return run.region if run is not None else None


async def held(client: Client) -> dict[str, Decimal]:
    """What the project is billed for of each region's processors, in core hours."""
    lines = json.loads((await client.metering.statement()).statement)["lines"]
    found: dict[str, Decimal] = {}
    for line in lines:
        if line["meter"] == "cpu.held_core_ms":
            quantity = Decimal(line["quantity"])
            found[line["region"]] = found.get(line["region"], Decimal()) + quantity
    return found


async def test_a_policy_that_turns_against_a_region_moves_what_runs_there(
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
