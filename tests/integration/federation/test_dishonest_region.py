"""What a dishonest region achieves against a real federation, its clients and other regions."""

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import grpc
import httpx
import pytest

from federation.adapters import relay
from federation.app import Application
from federation.domain.regions import inventory
from federation.server.task.abridged import OMITTED
from intertie.api.agent.v1 import input_service_pb2_grpc
from intertie.api.agent.v1.input_service_pb2 import ListInputFilesRequest
from intertie.api.federation.v1 import region_service_pb2, session_pb2
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.region_service_pb2_grpc import RegionServiceStub
from intertie.api.federation.v1.session_service_pb2 import AttachRequest
from intertie.api.federation.v1.session_service_pb2_grpc import FederationSessionServiceStub
from intertie.api.federation.v1.status_service_pb2 import GetStatusRequest
from intertie.api.federation.v1.status_service_pb2_grpc import StatusServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.clock import SystemClock, SystemIds
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.identity.spiffe import federation_dns_name
from intertie.model.pool import NodeClass, Summary
from intertie.model.spec import Accelerators, DataItem, FileRef, Placement, Resources, Tolerance
from intertie.model.states import Outcome, RunState, TaskState
from intertie.model.task import CheckpointOrigin, OutputTree, Task
from intertie.model.token import Epoch, Token
from intertie.rules.residency import constraints_of
from intertie.sdk.calls import checkpoints
from intertie.sdk.calls.outputs import list_outputs
from intertie.sdk.client import Client
from intertie.sdk.contexts import Context
from intertie.transport.channel import ChannelOptions
from intertie.transport.channels import Channels
from intertie.transport.rpc_errors import error_from_rpc, preserve_status
from regional.domain.runs.run import RegionRank
from regional.server.task_inputs import InputServicer
from regional.storage.peers import Peers
from regional.storage.pull import Puller, PullSource
from serverlib.blobs.space import StoreSpace
from serverlib.model.federation_session import (
    AssignAck,
    FromRegion,
    InventoryEntry,
    InventoryRequest,
    Offer,
    OfferRequest,
    ReadBytes,
    RoundTrip,
    RttReport,
    RunInventory,
)
from serverlib.model.service_routes import ServiceLoad, ServiceLoadReport
from serverlib.rpc.server import Server
from serverlib.telemetry.registry import Metrics
from tests.integration.federation.test_console import new_link
from tests.support.blob_table import manifest_of, open_table
from tests.support.dishonest_region import HOSTILE, DishonestRegion, digest, failed_with
from tests.support.fakes.region_client import LARGE_POOL, FakeRegion
from tests.support.federation_harness import FederationHarness, make_spec, refusal_of
from tests.support.waiting import eventually

MIB = 1 << 20
SMALL = Resources(cpu=100, memory=64 * MIB, disk=MIB)
PAYROLL = b"the file of another project"


@dataclass
class Scene:
    """A federation, the dishonest region `eu`, and a client of the project `demo`."""

    harness: FederationHarness
    replica: Application
    liar: DishonestRegion
    client: Client
    stack: AsyncExitStack

    async def submit(self, region: str = "eu", **fields: Any) -> str:
        spec = make_spec(resources=SMALL, placement=Placement(only=(region,)), **fields)
        return str((await self.client.create_task(spec)).name)

    async def reached(self, name: str, state: TaskState) -> Task:
        async def check() -> bool:
            return (await self.client.get_task(name)).state is state

        await eventually(check, what=f"{name} in {state}")
        return await self.client.get_task(name)

    async def succeeded(self, *outputs: OutputTree) -> str:
        name = await self.submit()
        await self.liar.finish(name, outputs=outputs)
        await self.reached(name, TaskState.SUCCEEDED)
        return name

    async def honest(self) -> FakeRegion:
        region = self.harness.region(self.replica.address, "us", jurisdiction="US/US-VA/iad1")
        await region.attach()
        return region

    async def disconnected(self) -> IntertieError:
        """Return the error that has ended the session, and connect again."""
        failure = await self.liar.ended()
        assert failure is not None
        await self.liar.detach()
        self.liar.received.clear()
        await self.liar.attach()
        return error_from_rpc(failure)


@pytest.fixture
async def scene(harness: FederationHarness, request: pytest.FixtureRequest) -> AsyncIterator[Scene]:
    route = getattr(request, "param", "relay")
    if route == "console":
        harness.overrides["console.listen"] = "127.0.0.1:0"
    harness.overrides["timing.heartbeat"] = "5s"
    replica = await harness.start()
    liar = DishonestRegion(harness.channel(replica.address, "eu:scheduler"))
    identity = str(harness.pki.directory("project/demo/ann"))
    endpoint = Context(name="test", endpoint=replica.address, identity=identity).federation()
    async with AsyncExitStack() as stack:
        stack.push_async_callback(liar.close)
        if route == "gateway":
            await liar.open_gateway(harness.pki)
            liar.ignored.add(ReadBytes)
        await liar.attach()
        client = await stack.enter_async_context(Client(endpoint, project="demo"))
        yield Scene(harness, replica, liar, client, stack)


by_both_routes = pytest.mark.parametrize("scene", ["relay", "gateway"], indirect=True)


async def reason_for(call: Awaitable[object]) -> Reason:
    with pytest.raises(IntertieError) as raised:
        await call
    return raised.value.reason


def files_in(directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file()]


# --- against clients -----------------------------------------------------------------------------


@by_both_routes
async def test_forged_outputs_are_not_written(scene: Scene, tmp_path: Path) -> None:
    liar, target = scene.liar, tmp_path / "download" / "inner"
    half = FileRef(path="a", sha256=digest(bytes(MIB // 2)), size=MIB // 2)
    copies = [changed(half, path=f"copy{n}", hardlink=f"missing{n}") for n in range(3)]
    liar.endless.add(digest(b"e"))
    lies = [
        (Reason.DIGEST_MISMATCH, [liar.output("wrong", b"ab", sha256=digest(b"cd"))]),
        (Reason.DIGEST_MISMATCH, [liar.bundle([half], b"x" * half.size)]),
        (Reason.INVALID_FIELD, [liar.output("short", b"ab", size=3)]),
        (Reason.DIGEST_MISMATCH, [liar.output("endless", b"e", size=MIB)]),
        (Reason.TOO_LARGE, [liar.output("large", bytes(MIB + 1))]),
        (Reason.TOO_LARGE, [liar.bundle([changed(half, path=p) for p in "abc"], bytes(half.size))]),
        (Reason.TOO_LARGE, [liar.bundle(copies, bytes(half.size))]),
        (Reason.INVALID_FIELD, [liar.output("../outside", b"x")]),
        (Reason.INVALID_FIELD, [liar.output(str(tmp_path / "download" / "absolute"), b"x")]),
        (Reason.INVALID_FIELD, [liar.output("setuid", b"x", mode=0o4755)]),
        (Reason.INVALID_FIELD, [liar.output("link", b"x", hardlink="../../identity-r1/key.pem")]),
        (
            Reason.INVALID_FIELD,
            [liar.bundle([FileRef(path="a", symlink=".."), changed(half, path="a/b")])],
        ),
    ]
    for expected, outputs in lies:
        name = await scene.succeeded(*outputs)
        assert await reason_for(scene.client.download_outputs(name, target)) is expected, outputs
        assert not files_in(target.parent)

    name = await scene.succeeded(liar.output("full", bytes(MIB)))
    assert await scene.client.download_outputs(name, target) == [target / "full"]


@by_both_routes
async def test_forged_checkpoints_are_not_written(
    scene: Scene, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    liar, client, target = scene.liar, scene.client, tmp_path / "download" / "inner"
    monkeypatch.setattr(checkpoints, "MAX_SNAPSHOT_FILES", 10)
    monkeypatch.setattr(checkpoints, "MAX_BYTES", MIB)
    liar.served |= {digest(b"ab"): b"cd", digest(bytes(MIB + 1)): bytes(MIB + 1)}

    async def download(*entries: FileRef, endless: bool = False) -> None:
        name = await scene.submit()
        ref = await liar.snapshot(name, entries)
        liar.endless |= {ref.manifest} if endless else set()
        await liar.finish(name, checkpoint=ref)
        await scene.reached(name, TaskState.SUCCEEDED)
        await client.download_checkpoint(await client.get_checkpoint(name), target)

    small = FileRef(path="a", sha256=digest(b"ab"), size=2)
    large = FileRef(path="a", sha256=digest(bytes(MIB + 1)), size=MIB + 1)
    many = [FileRef(path=str(n), directory=True) for n in range(11)]
    assert await reason_for(download(small)) is Reason.DIGEST_MISMATCH
    assert await reason_for(download(changed(small, path="../a"))) is Reason.INVALID_FIELD
    assert await reason_for(download(large)) is Reason.TOO_LARGE
    assert await reason_for(download(*many)) is Reason.TOO_LARGE
    assert await reason_for(download(endless=True)) is Reason.DIGEST_MISMATCH
    assert not files_in(target.parent)


async def test_a_changed_or_endless_listing_is_refused(scene: Scene) -> None:
    liar, client = scene.liar, scene.client
    tree = liar.bundle([FileRef(path="good", directory=True)])
    task = await client.get_task(await scene.succeeded(tree))
    listing = partial(list_outputs, client.connection, task, max_bytes=MIB)
    assert [file.path for file in await listing()] == ["good"]

    liar.served = {name: data.replace(b"good", b"evil") for name, data in liar.served.items()}
    assert await reason_for(listing()) is Reason.DIGEST_MISMATCH
    liar.endless.add(tree.sha256)
    assert await reason_for(listing()) is Reason.TOO_LARGE


async def test_a_list_of_outputs_that_no_agent_would_send_fails_the_run(scene: Scene) -> None:
    liar, file = scene.liar, OutputTree(sha256="0" * 64, size=1)
    lies = [
        [changed(file, rank=n) for n in range(5_000)],
        [changed(file, sha256="x" * MIB)],
        [file, changed(file, sha256="1" * 64)],
        [changed(file, size=-1)],
        [changed(file, size=2**63 - 1)],
        [changed(file, rank=2**31 - 1)],
    ]
    for outputs in lies:
        name = await scene.submit(tolerance=Tolerance(max_attempts=1))
        await liar.finish(name, outputs=tuple(outputs))
        task = await scene.reached(name, TaskState.HELD)
        assert "its list of outputs is invalid" in task.message
        assert task.runs[0].outputs == ()
        await eventually(partial(liar.closed.__contains__, name), what="the end is accepted")


async def test_no_report_makes_a_task_too_large_to_show_or_list(scene: Scene) -> None:
    liar, client = scene.liar, scene.client
    earlier = await scene.succeeded()
    name, runs = await scene.submit(), 5
    for n in range(1, runs + 1):
        # Each run reports more than 3 MiB, of which it may keep as much as possible.
        fields = failed_with("\U0001f4a5" * (50_000 if n == 1 else 4_000), failures=1)
        fields["failures"] = (
            *failed_with("\U0001f4a5" * 1_000, 31)["failures"],
            *fields["failures"],
        )
        outputs = [changed(liar.output(f"{n}-{i}", b"x"), rank=i) for i in range(32)]
        outcome = Outcome.SUCCEEDED if n == runs else Outcome.EVICTED
        await liar.claim(name, n, state=RunState.RUNNING)
        await liar.finish(name, outcome, n, outputs=tuple(outputs), **fields)
    task = await scene.reached(name, TaskState.SUCCEEDED)

    assert [str(each.name) async for each in client.list_tasks()] == [name, earlier]
    assert task.runs[0].message == OMITTED
    assert len(task.runs[-1].outputs) == 32
    stored = [run async for run in client.list_runs(name)]
    assert [len(run.outputs) for run in stored] == [32] * runs
    assert stored[0].message.endswith("more characters]")
    assert len([each async for each in client.list_outputs(name)]) == 32
    assert len([each async for each in client.list_outputs(name, run=1)]) == 32
    assert len([each async for each in client.list_task_events(name)]) > runs
    await client.explain_task(name)


async def test_rejections_and_refusals_are_shortened(scene: Scene) -> None:
    liar, client, text = scene.liar, scene.client, "x" * (3 * MIB)
    liar.refusal = text
    name = await scene.submit()

    async def was_rejected() -> bool:
        return any(run.outcome for run in (await client.get_task(name)).runs)

    await eventually(was_rejected)
    assert len(repr(await client.get_task(name))) < 50_000
    await client.cancel_task(name)

    async def refuse(request: OfferRequest) -> None:
        zero: dict[str, Any] = dict.fromkeys(
            ("units", "units_now", "expected_wait_ms", "hold_ms"), 0
        )
        await liar.send(Offer(id=request.id, incarnation=liar.incarnation, refusal=text, **zero))

    liar._offer = refuse  # type: ignore[method-assign] # it answers by itself otherwise

    async def quotes_the_refusal() -> bool:
        plan = repr(await client.plan_task(make_spec()))
        assert len(plan) < 50_000
        return "more characters]" in plan

    await eventually(quotes_the_refusal, what="a plan for which the offer came in time")


async def test_no_summary_makes_the_regions_too_large_to_list(scene: Scene) -> None:
    admin = RegionServiceStub(scene.harness.channel(scene.replica.address, "admin/ann"))
    tags = {f"tag{n}": "x" * 1_000 for n in range(14)}
    classes = tuple(
        changed(
            LARGE_POOL,
            max_devices=1,
            vendor="nvidia",
            model=f"{n:01000}",
            architecture=f"{n:01000}",
            tags=tags,
        )
        for n in range(125)
    )
    regions = (scene.liar, await scene.honest())
    for region in regions:
        await region.send(summary_of(region, classes=classes))

    async def pages() -> bool:
        first = await admin.ListRegions(region_service_pb2.ListRegionsRequest())
        request = region_service_pb2.ListRegionsRequest(page_token=first.next_page_token)
        both = [*first.regions, *(await admin.ListRegions(request)).regions]
        return [len(region.summary.classes) for region in both] == [125, 125]

    await eventually(pages, what="one page for each region")
    spec = make_spec(resources=changed(SMALL, accelerators=Accelerators(count=1, model=("H100",))))
    assert len(repr(await scene.client.plan_task(spec))) < 200_000


@pytest.mark.parametrize("scene", ["console"], indirect=True)
async def test_hostile_text_is_inert_in_the_console_and_adds_no_metric(scene: Scene) -> None:
    liar = scene.liar
    liar.served["stdout"] = HOSTILE.encode()
    liar.classes = (changed(LARGE_POOL, model=HOSTILE, vendor=HOSTILE, tags={HOSTILE: HOSTILE}),)
    await liar.summarise()
    name = await scene.submit(tolerance=Tolerance(max_attempts=1))
    outputs = (liar.output(HOSTILE.replace("/", ""), b"x"),)
    await liar.finish(name, Outcome.FAILED, outputs=outputs, **failed_with(HOSTILE))
    await scene.reached(name, TaskState.HELD)
    async with httpx.AsyncClient(trust_env=False, verify=False, timeout=60) as web:
        await web.post("/login", data=await new_link(scene.harness, web))
        for path in (name, f"{name}/outputs", f"{name}/placement", "tasks", "overview"):
            response = await web.get(f"/{path}")
            assert response.status_code == 200, path
            assert "<script>x()" not in response.text, path
            assert "&lt;script&gt;x()" in response.text or path not in (name, f"{name}/outputs")
    samples = [s for family in scene.replica.metrics.registry.collect() for s in family.samples]
    assert any(sample.labels.get("region") == "eu" for sample in samples)
    assert "FORGED" not in repr(samples)


# --- against the federation ----------------------------------------------------------------------


def summary_of(region: FakeRegion, **fields: Any) -> Summary:
    return Summary(
        region=region.region,
        incarnation=region.incarnation,
        revision=1 << 40,
        jurisdiction=region.jurisdiction,
        **fields,
    )


async def test_absurd_messages_end_the_session_and_nothing_else(scene: Scene) -> None:
    liar = scene.liar
    await scene.honest()
    running = await scene.submit("us")
    await scene.reached(running, TaskState.RUNNING)
    wide = changed(LARGE_POOL, tags={str(n): "x" * 1_000 for n in range(2_200)})
    lies: dict[str, FromRegion] = {
        "summary.health": summary_of(liar, health=math.nan),
        "summary.classes": summary_of(liar, classes=(changed(LARGE_POOL, nodes=-1),)),
        "over 1024 characters": summary_of(liar, classes=(NodeClass(architecture="x" * 1_025),)),
        "summary: at most": summary_of(liar, classes=(wide,)),
        "summary.region": changed(summary_of(liar), region="us"),
        "rtt_report": RttReport(
            round_trips=(RoundTrip(region="us", p50_us=9, p95_us=1, samples=1),)
        ),
        "service_load_report": ServiceLoadReport(
            services=(ServiceLoad(project="demo", name="a", queued=-1),)
        ),
    }
    for expected, message in lies.items():
        await liar.send(message)
        assert expected in (await scene.disconnected()).message
    assert (await scene.client.get_task(running)).state is TaskState.RUNNING


async def test_long_lists_are_refused_before_they_are_converted(scene: Scene) -> None:
    """Without the count, each of these fails later, as an invalid field."""

    def filled(choose: Callable[[Any], Any], count: int) -> session_pb2.RegionMessage:
        envelope = session_pb2.RegionMessage()
        entries = choose(envelope)
        for _ in range(count):
            entries.add()
        return envelope

    for envelope in (
        filled(lambda m: m.run_update.outputs, 40_000),
        filled(lambda m: m.run_update.failures, 20_000),
        filled(lambda m: m.summary.classes.add().locations, 70_000),
        filled(lambda m: m.resync_page.runs.add().update.logs, 40_000),
        filled(lambda m: m.run_inventory.entries, 40_000),
    ):
        await scene.liar.send_raw(envelope)
        assert (await scene.disconnected()).reason is Reason.TOO_LARGE


async def test_the_fields_of_a_whole_batch_are_counted_before_it_is_parsed(scene: Scene) -> None:
    envelope = session_pb2.RegionMessage()
    envelope.run_update.nodes.extend([""] * 110_000)
    await scene.liar.send_raw(*[envelope] * 4)
    assert (await scene.disconnected()).reason is Reason.TOO_LARGE


async def test_a_compressed_message_cannot_exceed_the_size_limit(scene: Scene) -> None:
    bomb = session_pb2.RegionMessage(byte_chunk=session_pb2.ByteChunk(data=bytes(8 * MIB)))
    pki, options = scene.harness.pki, ChannelOptions(max_message_bytes=16 * MIB)
    channels = Channels(pki.identity("eu:scheduler"), SystemClock(), options=options)
    scene.stack.push_async_callback(channels.close)
    name = federation_dns_name(pki.trust_domain)
    stub = channels.stub(scene.replica.address, name, FederationSessionServiceStub)
    call = preserve_status(stub.Attach(compression=grpc.Compression.Gzip))

    async def send() -> None:
        await call.write(AttachRequest(messages=[bomb]))
        await call.read()

    refusal = await refusal_of(send())
    assert refusal.reason is Reason.TOO_LARGE
    assert "CLIENT" not in refusal.message


async def test_an_inventory_cannot_grow_without_end(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    liar = scene.liar
    monkeypatch.setattr(inventory, "MAX_STALE_RUNS", 5)
    await liar.detach()
    liar._send_inventory = lambda _: asyncio.sleep(0)  # type: ignore[method-assign, assignment] # it never completes one
    liar.received.clear()
    await liar.attach()
    await eventually(lambda: liar.received_of(InventoryRequest))
    for n in range(6):
        task = f"projects/p{n}/tasks/00-00000000-0000-7000-8000-000000000000"
        entry = InventoryEntry(
            task=task, token=Token(Epoch(1, 1), 1), state=RunState.RUNNING, revision=1
        )
        id_ = liar.received_of(InventoryRequest)[-1].id
        await liar.send(RunInventory(id=id_, entries=(entry,), last=False))
    assert (await scene.disconnected()).reason is Reason.TOO_LARGE


# --- against other regions -----------------------------------------------------------------------


async def test_status_names_a_region_whose_refused_sweep_runs_elsewhere(scene: Scene) -> None:
    honest = await scene.honest()
    spec = make_spec(resources=SMALL, array=3, placement=Placement(prefer=("eu",)))
    await scene.succeeded()  # The federation now has the region's summary.
    scene.liar.refusal = "INTERNAL"
    await scene.client.create_task(spec)
    await eventually(lambda: len(honest.runs) == 3)
    admin = StatusServiceStub(scene.harness.channel(scene.replica.address, "admin/eve"))
    status = await admin.GetStatus(GetStatusRequest())
    (runs,) = [each for each in status.conditions if each.name == "runs"]
    assert (runs.subject, runs.passed) == ("regions/eu", False)
    assert "INTERNAL" in runs.have


async def test_a_task_of_another_region_cannot_be_ended_rejected_or_read(scene: Scene) -> None:
    liar, honest = scene.liar, await scene.honest()
    name = await scene.submit("us")
    run = await honest.run_of(name)
    before = await scene.reached(name, TaskState.RUNNING)
    liar.runs[name] = run
    await liar.send(
        AssignAck(task=name, epoch=run.token.epoch, accepted=False, reason="PAYLOAD_INVALID")
    )
    await liar.finish(name, checkpoint=await liar.snapshot(name, ()), excluded=("n1",))
    await eventually(lambda: name in liar.closed)
    assert await scene.client.get_task(name) == before

    tasks = TaskServiceStub(liar.channel)
    for call in (
        tasks.IssueCapability(pb.IssueCapabilityRequest(name=name, region="us", scope="task")),
        tasks.ReadTaskOutput(pb.ReadTaskOutputRequest(name=name, run=1, path="a", consumer=name)),
        tasks.ReadTaskLogs(pb.ReadTaskLogsRequest(name=name, run=1, stream="report")),
    ):
        assert (await refusal_of(call)).reason is Reason.NOT_FOUND


async def test_unanswered_reads_do_not_block_the_reads_from_other_regions(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(relay, "MAX_PENDING", 1)
    liar, honest, tasks = (
        scene.liar,
        await scene.honest(),
        scene.harness.tasks(scene.replica.address),
    )
    stalled, other = await scene.submit(), await scene.submit("us")
    await liar.run_of(stalled)
    await honest.run_of(other)
    honest.logs[other, "stdout"] = b"hello"
    liar._chunk = lambda request: changed(DishonestRegion._chunk(liar, request), id=0)  # type: ignore[method-assign] # it answers no request
    waiting = tasks.ReadTaskLogs(pb.ReadTaskLogsRequest(name=stalled))
    await eventually(lambda: liar.received_of(ReadBytes))
    assert b"".join([data async for data in scene.client.logs(other)]) == b"hello"
    waiting.cancel()


class Downstream:
    """The real code with which the region `us` gives its node the outputs of upstream tasks."""

    def __init__(self, scene: Scene, path: Path) -> None:
        self.scene, self.path = scene, path
        self.run = cast(RegionRank, None)

    async def start(self) -> None:
        scene, pki, clock = self.scene, self.scene.harness.pki, SystemClock()
        self.region, identity = await scene.honest(), pki.identity("us:scheduler")
        channels, node = Channels(identity, clock), Channels(pki.identity("us:node/n1"), clock)
        federation = TaskServiceStub(self.region.channel)
        self.peers = Peers(channels, pki.trust_domain, lambda: federation, clock)
        self.puller = Puller(StoreSpace(await open_table(self.path)))
        self.blobs = self.puller.references.blobs.of("demo")
        inputs = InputServicer(
            "us", lambda *_: [self.run], cast(Any, None), lambda _: self.peers, self.puller
        )
        server = Server(identity, pki.check(), clock=clock, ids=SystemIds(), metrics=Metrics())
        input_service_pb2_grpc.add_InputServiceServicer_to_server(inputs, server)
        address = f"127.0.0.1:{server.listen('127.0.0.1:0')}"
        await server.start()
        for close in (partial(server.stop, 0), channels.close, node.close):
            scene.stack.push_async_callback(close)
        name, stub = f"scheduler.us.{pki.trust_domain}", input_service_pb2_grpc.InputServiceStub
        self.stub = node.stub(address, name, stub, identity.current.region_trust_pem)

    async def assign(self, **fields: Any) -> str:
        task = await self.scene.submit("us", **fields)
        spec = (await self.region.run_of(task)).spec
        run = SimpleNamespace(task=task, project="demo", node="n1", spec=spec, resources=SMALL)
        run.region_id = lambda own_id: own_id
        self.run = cast(RegionRank, run)
        return task

    async def list_inputs(self, *outputs: OutputTree) -> Any:
        """Let the dishonest region end a task, and start the call of the next task's node."""
        uri = f"task:{(await self.scene.succeeded(*outputs)).rpartition('/')[2]}"
        task = await self.assign(data=(DataItem(name="x", uri=uri),))
        return self.stub.ListInputFiles(ListInputFilesRequest(task=task, run=1, uri=uri))


@by_both_routes
async def test_a_digest_does_not_give_a_downstream_task_the_file_of_another_project(
    scene: Scene, tmp_path: Path
) -> None:
    liar, us = scene.liar, Downstream(scene, tmp_path / "blobs")
    await us.start()
    stolen = await us.blobs.put(PAYROLL)
    large = bytes(MIB + 1)
    lies = [
        (Reason.DIGEST_MISMATCH, bytes(len(PAYROLL)), stolen, len(PAYROLL)),
        (Reason.OFFSET_MISMATCH, b"", stolen, len(PAYROLL)),
        (Reason.TOO_LARGE, large, digest(large), len(large)),
    ]
    for expected, data, sha256, size in lies:
        output = liar.output("a", data, sha256=sha256, size=size)
        assert (await refusal_of(await us.list_inputs(output))).reason is expected
    assert not (await us.blobs.stat([digest(large)]))[0].exists

    outputs = (liar.output("copy", PAYROLL), changed(liar.output("nothing", b""), rank=1))
    listed = [file.sha256 async for page in await us.list_inputs(*outputs) for file in page.files]
    assert listed == [stolen, digest(b"")]


@by_both_routes
async def test_a_checkpoint_cannot_fill_the_disk_of_the_next_region(
    scene: Scene, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("regional.storage.pull.MAX_BYTES", MIB)
    liar, us = scene.liar, Downstream(scene, tmp_path / "blobs")
    await us.start()
    name = await scene.submit()
    await liar.finish(name, checkpoint=await liar.snapshot(name, ()))
    source = await scene.reached(name, TaskState.SUCCEEDED)
    ignored, liar.ignored = liar.ignored, set()  # The federation checks the checkpoint.
    await us.assign(resume_from=source.id)
    liar.ignored = ignored
    statuses = await us.peers.check_runs([pb.StoredRun(task=name, run=n) for n in (1, 2)])
    assert [status.is_needed for status in statuses] == [True, False]
    large, endless = manifest_of(bytes(MIB + 1)), b"x"
    liar.served |= {digest(data): data for data in (large, endless, manifest_of(endless))}
    liar.endless.add(digest(endless))
    origin = CheckpointOrigin(task=name, run=1, region="eu")
    read = us.peers.source(origin, us.run.task, constraints_of(us.run.spec), results=False).read
    for manifest in (large, endless, manifest_of(endless)):
        lease = changed(us.puller.references.new("demo", "t", "x"), trees=((digest(manifest),),))
        pull = us.puller.pull(lease, PullSource(read=read, max_tree_bytes=MIB))
        assert await reason_for(pull) is Reason.TOO_LARGE


async def test_a_log_without_end_is_refused(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("intertie.sdk.calls.log_read.MAX_LOG_BYTES", 100_000)
    name, liar = await scene.submit(), scene.liar
    await scene.reached(name, TaskState.RUNNING)
    liar.served["stdout"] = b"x"
    liar.endless.add("stdout")

    async def read(*, follow: bool) -> None:
        received = 0
        async for data in scene.client.logs(name, follow=follow):
            received += len(data)
            if received == 1 << 19:  # A live run may write any amount.
                await liar.finish(name)
                await scene.reached(name, TaskState.SUCCEEDED)
            assert received < MIB

    assert await reason_for(read(follow=False)) is Reason.TOO_LARGE
    assert (await scene.client.get_task(name)).state is TaskState.RUNNING
    assert await reason_for(read(follow=True)) is Reason.TOO_LARGE
    assert (await scene.client.get_task(name)).state is TaskState.SUCCEEDED
