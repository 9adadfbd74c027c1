"""Sessions of a region with its agents and with the federation."""

import asyncio

import grpc.aio
import pytest
from structlog.testing import capture_logs

from intertie.api.agent.v1 import session_service_pb2 as pb
from intertie.api.agent.v1.session_service_pb2_grpc import AgentSessionServiceStub
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.token import Epoch, Token
from intertie.transport.rpc_errors import error_from_rpc, preserve_status
from intertie.transport.versions import PROTOCOL_MAX
from serverlib.model.agent_session import AgentHello, FromAgent, Heartbeat, UsageSample
from serverlib.telemetry.metrics import ALARMS
from serverlib.wire.agent import agent_message_to_pb
from tests.support.fakes.agent import SMALL
from tests.support.regional_harness import RegionHarness, publisher_of
from tests.support.slow_erasure import SlowErasure, open_stores
from tests.support.waiting import consistently, eventually

HELLO = AgentHello(
    node="n1",
    incarnation="i1",
    boot_id="b1",
    site="",
    software="t",
    protocol_min=PROTOCOL_MAX,
    protocol_max=PROTOCOL_MAX,
    capability=SMALL,
)
TASK = "projects/vision/tasks/03-01890000-0000-7000-8000-000000000001"


async def _attach(harness: RegionHarness, identity: str, *messages: FromAgent) -> IntertieError:
    """Send messages on a new session, and return the error that ends it."""
    channels = harness.identity_channels(identity)
    stub = AgentSessionServiceStub(channels.get(harness.address, harness.server_name))
    call = preserve_status(stub.Attach())
    try:
        await call.write(pb.AttachRequest(messages=[agent_message_to_pb(m) for m in messages]))
        async for _ in call:
            pass
    except grpc.aio.AioRpcError as failure:
        return error_from_rpc(failure)
    return error(Reason.UNREACHABLE, "ended without an error")


@pytest.mark.short_leases
async def test_duplicate_node_id_is_rejected_while_the_first_agent_is_alive(
    harness: RegionHarness,
) -> None:
    application = await harness.start()
    first = await harness.agent("n1")
    second = harness.make_agent("n1")
    second.incarnation = "another-process"
    second.start()
    await eventually(lambda: second.problem, what="the refusal")
    assert second.problem is not None
    assert second.problem.reason is Reason.SESSION_TAKEN
    assert application.metrics.counter(ALARMS, "node_session_taken")._value.get() >= 1
    await consistently(lambda: first.is_attached and not second.is_attached, 0.3)
    await first.stop()
    await eventually(lambda: second.is_attached, what="the second takes over")


async def test_repeated_connection_error_is_logged_once(harness: RegionHarness) -> None:
    harness.federation.session_error = error(Reason.PERMISSION_DENIED, "eu left the federation.")
    with capture_logs() as logs:
        await harness.start()
        await eventually(lambda: harness.federation.refused_sessions >= 4, what="more dials")
    endings = [line for line in logs if line["event"] == "federation session ended"]
    assert ["left the federation" in line["error"] for line in endings] == [True]


async def test_reconnecting_agent_replaces_its_old_session(harness: RegionHarness) -> None:
    application = await harness.start()
    first = await harness.agent("n1")
    again = harness.make_agent("n1")
    again.start()
    await eventually(lambda: again.is_attached, what="the new stream")
    await first.stop()
    assert len(application.nodes) == 1


@pytest.mark.parametrize(
    ("identity", "hello", "reason"),
    [
        ("eu:node/n2", HELLO, Reason.PERMISSION_DENIED),
        ("eu:operator/o1", HELLO, Reason.PERMISSION_DENIED),
        ("project/vision/ann", HELLO, Reason.PERMISSION_DENIED),
        ("eu:node/n1", changed(HELLO, protocol_min=7, protocol_max=9), Reason.VERSION_UNSUPPORTED),
        ("eu:node/n1", changed(HELLO, protocol_min=2, protocol_max=2), Reason.VERSION_UNSUPPORTED),
        ("eu:node/n1", changed(HELLO, site="FR/FR-75/par1"), Reason.RESIDENCY_VIOLATION),
        ("eu:node/n1", changed(HELLO, incarnation=""), Reason.INVALID_FIELD),
        ("eu:node/n1", Heartbeat(seq=1), Reason.INVALID_FIELD),
    ],
)
async def test_invalid_hello_is_rejected_with_a_reason(
    harness: RegionHarness, identity: str, hello: FromAgent, reason: Reason
) -> None:
    await harness.start()
    assert (await _attach(harness, identity, hello)).reason is reason


@pytest.mark.parametrize(
    "broken",
    [
        UsageSample(
            task=TASK,
            token=Token(Epoch(1, 1), 1),
            interval=1,
            start_ms=2_000,
            end_ms=1_000,
            boot_ms=5,
            cpu_used_ms=1,
            memory_peak=1,
        ),
        changed(HELLO),
    ],
)
async def test_invalid_message_ends_only_its_session(
    harness: RegionHarness, broken: FromAgent
) -> None:
    application = await harness.start()
    problem = await _attach(harness, "eu:node/n1", HELLO, broken)
    assert problem.reason is Reason.INVALID_FIELD
    assert application.memberships.own.log.publisher is not None
    await harness.agent("n1")


async def test_region_reconnects_after_its_session_breaks(harness: RegionHarness) -> None:
    await harness.start()
    await harness.wait_connected()
    harness.federation.cut("eu")
    await eventually(lambda: len(harness.federation.hellos) >= 2, what="the second link")
    first, second = harness.federation.hellos[:2]
    assert first.incarnation == second.incarnation


async def test_rejected_region_retries_and_keeps_serving_its_nodes(harness: RegionHarness) -> None:
    harness.federation.session_error = error(
        Reason.SESSION_TAKEN, "Another process is attached as eu."
    )
    await harness.start()
    agent = await harness.agent()
    await consistently(lambda: not harness.federation.hellos, 0.3)
    harness.federation.session_error = None
    await harness.wait_connected()
    assert agent.is_attached


async def test_banned_node_is_disconnected(harness: RegionHarness) -> None:
    application = await harness.start()
    agent = await harness.agent("n1")
    application.bans.ban(ids=[str(harness.pki.spiffe_id("eu:node/n1"))])
    await eventually(lambda: not agent.is_attached, what="the cut")
    await eventually(lambda: agent.problem, what="the reason")
    assert agent.problem is not None
    assert agent.problem.reason is Reason.BANNED


async def test_long_lists_and_names_of_a_node_are_refused(harness: RegionHarness) -> None:
    """The region's summary repeats such names, and the federation would refuse all of it."""
    await harness.start()
    long_name = changed(HELLO, capability=changed(SMALL, software={"cuda": "1" * 2_000}))
    assert "over 256 characters" in (await _attach(harness, "eu:node/n1", long_name)).message
    flood = Heartbeat(seq=1, cached={str(n): 0 for n in range(70_000)})
    assert (await _attach(harness, "eu:node/n1", HELLO, flood)).reason is Reason.TOO_LARGE


async def test_a_log_that_becomes_ready_during_the_stop_opens_no_session(
    harness: RegionHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    application = await harness.start()
    publisher = publisher_of(application)
    stop_publisher = publisher.stop

    async def become_ready_and_stop() -> None:
        await publisher._on_ready()
        await stop_publisher()

    monkeypatch.setattr(publisher, "stop", become_ready_and_stop)
    await application.stop()
    assert not [task for task in asyncio.all_tasks() if "federation session" in task.get_name()]


async def test_a_stopped_scheduler_has_closed_its_store(
    harness: RegionHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    erasure = SlowErasure(monkeypatch)
    application = await harness.start()
    await erasure.started()
    assert open_stores(harness.state)
    await application.stop()
    assert not open_stores(harness.state)
