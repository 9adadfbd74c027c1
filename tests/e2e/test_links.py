"""Links between tasks, within one region and across two, on real processes."""

import json
import os
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest

from devcluster.layout import TRUST_DOMAIN
from devcluster.plan import read_plan
from intertie.api.federation.v1 import debug_service_pb2 as pb
from intertie.api.federation.v1.debug_service_pb2_grpc import DebugServiceStub
from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.formats.run_status import format_status
from intertie.identity.load import IdentityDirectory
from intertie.identity.spiffe import federation_dns_name
from intertie.model.meters import EGRESS_METER, LINK_METER
from intertie.model.spec import Link, Placement, Residency, TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from intertie.sdk.metering.client import MeteringClient
from intertie.transport.channels import Channels
from intertie.transport.metadata import CAPABILITY_KEY
from intertie.transport.rpc_errors import error_from_rpc
from regional.server.links.routes import REFRESH_S
from serverlib.rpc.links import forward_link
from serverlib.rpc.tunnels import Requests
from tests.e2e.test_runtime import RestrictedCluster
from tests.support.cluster import RealCluster, User, connect, last_run, make_cluster
from tests.support.links import ECHO, ECHO_BYTES, FOLLOW, HUB, PORT, python
from tests.support.waiting import eventually

REGION = """
[[region]]
id = "{}"
jurisdiction = "DE/DE-HE"
place = "Frankfurt"
coordinates = [50.11, 8.68]
agents = 1
gateway = {}
"""
PLAN = 'federation = "open"\n' + REGION.format("open", "true") + REGION.format("nat", "false")
PLAN += '[[rtt]]\nbetween = ["open", "nat"]\nms = 10\nsource = "test"\n'
TARIFF = """
version: with-egress
currency: EUR
rates: [{meter: cpu, price: 0.01}, {meter: egress, price: 0.02}]
max_egress_gib_per_hour: 100
"""
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs a change of user")


def offline(user: User, program: str, *regions: str, hub: str = "", **fields: Any) -> TaskSpec:
    """Return a task without a network. With `hub`, it connects to that task."""
    links = (Link(task=hub, port=PORT),) if hub else ()
    spec = user.spec(python(program), connect=links, placement=Placement(only=regions), **fields)
    return changed(spec, run=changed(spec.run, network="none"))


async def succeeds(user: User, task: Task) -> None:
    ended = await user.wait(task, 90)
    assert ended.state is TaskState.SUCCEEDED, (ended.message, await user.logs(task, "stderr"))


async def wait_for_usage(user: User, task: Task, *, link: int, egress: int) -> None:
    async def check() -> bool:
        signed = await MeteringClient(user.client.connection).statement(groups=[task.id])
        statement = json.loads(signed.statement)
        found = Counter(statement["used"])
        for line in statement["lines"]:
            found[line["meter"]] += int(line["quantity"])
        assert (found[LINK_METER], found[EGRESS_METER]) == (link, egress), statement
        assert not statement["refused_records"]
        return True

    await eventually(check, every_s=0.5)


async def test_a_worker_without_a_network_reaches_its_hub_and_both_are_metered(user: User) -> None:
    last_words = 'socket.create_connection(("127.0.0.1", 9092)).sendall(b"quit")'
    hub, worker = await user.client.create_pipeline(
        [offline(user, ECHO + last_words, hub="hub", name="worker"), offline(user, HUB, name="hub")]
    )
    user.names += [str(hub.name), str(worker.name)]
    await succeeds(user, worker)
    await succeeds(user, hub)
    await wait_for_usage(user, worker, link=ECHO_BYTES + len("quit"), egress=0)
    await wait_for_usage(user, hub, link=ECHO_BYTES + len("bye"), egress=0)


async def test_a_name_means_the_hub_that_has_not_ended(user: User) -> None:
    spec = offline(user, HUB, name="resubmitted")
    old = await user.client.create_task(spec)
    await user.client.cancel_task(str(old.name))
    new = await user.client.create_task(spec)
    user.names += [str(old.name), str(new.name)]
    (worker,) = await user.client.link_pipeline([offline(user, "", hub="resubmitted")])
    await user.client.cancel_task(str(new.name))
    assert worker.connect[0].task == new.id


async def test_a_file_that_cannot_work_is_refused_as_a_whole(user: User) -> None:
    worker = offline(user, "", hub="b", name="a", residency=Residency(within=("DE",)))
    foreign = "projects/other/tasks/01-01890000-0000-7000-8000-000000000000"
    targets = {
        "connect: dependency cycle": offline(user, "", hub="a"),
        "no place satisfies": offline(user, "", residency=Residency(within=("FR",))),
        "already uses port": user.spec("", connect=(Link(task="c", port=1),) * 2),
        "b is an array": offline(user, "", array=2),
        "another project": offline(user, "", hub=foreign),
    }
    for message, target in targets.items():
        with pytest.raises(IntertieError, match=message):
            await user.client.link_pipeline([worker, changed(target, name="b")])


@pytest.mark.heavy
async def test_a_connection_waits_for_a_hub_that_is_not_listening_yet(
    cluster: RealCluster, user: User
) -> None:
    go = cluster.layout.root / "listen"
    hub = await user.submit(f"until [ -e {go} ]; do sleep 0.1; done; {python(HUB)}")
    links = (Link(task=hub.id, port=PORT),)
    worker = await user.submit(python(ECHO), connect=links)
    await user.wait_until(
        worker, lambda t: "9092 is down" in format_status(last_run(t).conditions, None), "a warning"
    )
    neighbour = await user.wait(await user.submit(python(ECHO)))
    assert neighbour.state is TaskState.FAILED
    go.touch()
    await succeeds(user, worker)


@pytest.mark.heavy
@needs_root
async def test_a_rootless_agent_resets_links_when_it_dies_and_then_listens_again() -> None:
    cluster = RestrictedCluster("non-root")
    try:
        cluster.up(1)
        async with connect(cluster) as user:
            hub = await user.submit(python(HUB))
            worker = await user.submit(python(FOLLOW), connect=(Link(task=hub.id, port=PORT),))
            await user.wait_for_log(worker, b"run 1\n")
            cluster.crash(*cluster.description.agents)
            cluster.heal()
            await succeeds(user, await user.create(offline(user, ECHO, hub=hub.id)))
            await user.wait_for_log(worker, b"run 1\nreset\nrun 1\n")
            await user.wait_for_log(hub, b"reset\n")
    finally:
        cluster.end()


@pytest.mark.heavy
@pytest.mark.parametrize("is_stopped", [False, True])
async def test_a_slow_reader_sees_an_end_only_if_the_target_has_finished(
    cluster: RealCluster, user: User, is_stopped: bool
) -> None:
    go = cluster.layout.root / f"read-{is_stopped}"
    send = f"""
import socket, time
peer, _ = socket.create_server(("", 9092)).accept()
peer.settimeout(1)
try:
    while True:
        peer.send(bytes(1 << 20))
except TimeoutError:
    print("full", flush=True)
    time.sleep({999 * is_stopped})
"""
    read = f"""
import os, socket, time
hub = socket.create_connection(("127.0.0.1", 9092))
while not os.path.exists("{go}"):
    time.sleep(0.1)
while hub.recv(1 << 20):
    pass
"""
    hub = await user.create(offline(user, send))
    worker = await user.create(offline(user, read, hub=hub.id, attempts=1))
    await user.wait_for_log(hub, b"full")
    if is_stopped:
        await user.client.cancel_task(str(hub.name), "in the middle of its data")
    await user.wait(hub)
    go.touch()
    assert ((await user.wait(worker)).state is TaskState.SUCCEEDED) != is_stopped
    assert (b"ConnectionResetError" in await user.logs(worker, "stderr")) == is_stopped


@pytest.fixture(scope="module")
def regions(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    """Start the regions `open`, which has a gateway, and `nat`, which charges for egress."""
    files = tmp_path_factory.mktemp("links")
    (files / "regions.toml").write_text(PLAN)
    (files / "tariff.yaml").write_text(TARIFF)
    cluster = make_cluster()
    cluster.changes.clear()
    try:
        cluster.up(plan=read_plan(files / "regions.toml"))
        run(cluster, f"--context dev-admin bill tariff publish {files}/tariff.yaml --region nat -y")
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
async def member(regions: RealCluster) -> AsyncIterator[User]:
    async with Client.from_context("dev", config=regions.layout.context_file) as client:
        user = User(client)
        yield user
        await user.clear()


def run(cluster: RealCluster, command: str) -> None:
    done = cluster.cli(*command.split())
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.heavy
@pytest.mark.parametrize(("source", "target"), [("nat", "open"), ("open", "nat")])
async def test_traffic_between_regions_is_billed_once_to_its_sender(
    regions: RealCluster, member: User, tmp_path: Path, source: str, target: str
) -> None:
    more = """
hub = socket.create_connection(("127.0.0.1", 9092))
hub.sendall(b"reset")
try:
    raise SystemExit(f"got {hub.recv(1)} instead of a reset")
except ConnectionResetError:
    socket.create_connection(("127.0.0.1", 9092)).sendall(b"quit")
"""
    hub = await member.create(offline(member, HUB, target))
    worker = await member.create(offline(member, ECHO + more, source, hub=hub.id))
    for task, region, words in ((worker, source, "resetquit"), (hub, target, "bye")):
        await succeeds(member, task)
        sent = ECHO_BYTES + len(words)
        await wait_for_usage(member, task, link=sent, egress=sent if region == "nat" else 0)
    run(regions, f"--context dev-billing bill metering pull {tmp_path}")
    run(regions, f"bill verify {tmp_path} --trust {tmp_path}/trust.policy")


async def no_requests() -> Requests:
    yield pb.DebugRequest(stdin=b"")


def link_start(source: pb.LinkSource, task: str, port: int) -> pb.DebugStart:
    return pb.DebugStart(task=task, run=1, link=pb.LinkStart(source=source, port=port))


async def attempt(stub: DebugServiceStub, start: pb.DebugStart, capability: bytes) -> object:
    """Return what the target sends over a link, or the reason of the refusal."""
    call = stub.OpenLink(metadata=((CAPABILITY_KEY, capability),))
    try:
        async with aclosing(forward_link(call, start, no_requests(), error_from_rpc)) as responses:
            return b"".join([response.stdout async for response in responses])
    except IntertieError as exc:
        return exc.reason


@pytest.mark.heavy
async def test_a_hostile_node_or_region_reaches_only_the_declared_port(
    regions: RealCluster, member: User
) -> None:
    hub, other = [await member.create(offline(member, HUB, "open")) for _ in range(2)]
    own = await member.create(offline(member, FOLLOW, "nat", hub=hub.id))
    foreign = await member.create(offline(member, FOLLOW, "open", hub=hub.id))
    for worker in (own, foreign):
        await member.wait_for_log(worker, b"run 1")
    source = pb.LinkSource(task=str(own.name), run=1)
    link: dict[str, Any] = {"source": source, "task": str(hub.name), "port": PORT}
    forged: list[dict[str, Any]] = [
        {"port": 22},
        {"task": str(other.name)},
        {"source": pb.LinkSource(task=str(own.name), run=2)},
        {"source": pb.LinkSource(task=str(foreign.name), run=1)},
    ]
    region, node = (
        Channels(IdentityDirectory(regions.identity(name), TRUST_DOMAIN), SystemClock())
        for name in ("nat", "nat-1")
    )
    try:
        described = regions.description
        name = federation_dns_name(TRUST_DOMAIN)
        federation = region.stub(described.endpoints[0], name, DebugServiceStub)
        access = (await federation.GetLinkRoute(pb.GetLinkRouteRequest(**link))).access
        pool = f"127.0.0.1:{described.region_of('nat-1').ports.grpc}"
        name = f"scheduler.open.{TRUST_DOMAIN}"
        trust = access.gateway.trust_pem.encode()
        stubs = (
            node.stub(pool, f"scheduler.nat.{TRUST_DOMAIN}", DebugServiceStub),
            region.stub(access.gateway.address, name, DebugServiceStub, trust),
            federation,
        )
        declared = link_start(**link)
        command = pb.DebugStart(task=str(hub.name), run=1, exec={"command": ["id"]})
        for stub in stubs:
            assert await attempt(stub, declared, access.capability) == b"bye"
            for start in (command, *(link_start(**(link | fields)) for fields in forged)):
                assert await attempt(stub, start, access.capability) is Reason.PERMISSION_DENIED
        await member.client.cancel_task(str(own.name), "its capability must stop working")

        async def is_refused() -> bool:
            answers = {await attempt(stub, declared, access.capability) for stub in stubs}
            return answers == {Reason.PERMISSION_DENIED}

        await eventually(is_refused, every_s=1)
    finally:
        await region.close()
        await node.close()


@pytest.mark.heavy
async def test_a_link_through_a_gateway_outlasts_the_federation(
    regions: RealCluster, member: User
) -> None:
    counter = regions.layout.root / "connections"
    counter.touch()
    counter.chmod(0o666)
    step = f"exec({ECHO!r}); os.system('echo >> {counter}; sleep 1')"
    hub = await member.create(offline(member, HUB, "open"))
    await member.create(offline(member, f"while True: {step}", "nat", hub=hub.id))
    await eventually(counter.read_text)
    regions.crash("federation")
    try:
        await eventually(lambda: len(counter.read_text()) > REFRESH_S + 3)
    finally:
        regions.heal()


@pytest.mark.heavy
async def test_a_link_follows_its_target_to_another_region(
    regions: RealCluster, member: User
) -> None:
    spec = changed(offline(member, HUB), placement=Placement(prefer=("open",), spill_after=3_000))
    hub = await member.create(spec)
    worker = await member.create(offline(member, FOLLOW, "nat", hub=hub.id))
    await member.wait_for_log(worker, b"run 1\n")
    run(regions, "pool reclaim --cpu 2 --deadline 10s --reason test")
    assert b"EOF" not in await member.wait_for_log(worker, b"reset\nrun 2\n", 60)
    assert (await member.wait_running(hub)).region == "nat"
