"""A real region, with a federation, agents and clients of an invented next version."""

from hashlib import sha256
from typing import Any

import pytest

from intertie.api.agent.v1.session_pb2 import AgentMessage
from intertie.api.federation.v1.session_pb2 import FederationMessage
from intertie.api.regional.v1 import pool_service_pb2 as pb
from intertie.base.values import changed
from intertie.billing.metering import canonical
from intertie.billing.metering.grant import sign_grants
from intertie.errors import Reason
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome
from intertie.model.task import CheckpointOrigin
from intertie.model.token import Epoch
from serverlib.model.agent_session import AckUsage, StopRun
from serverlib.model.copies import CopyRequest, CopyStatus
from serverlib.model.federation_session import Assign, BanList, CancelRun, PolicyUpdate
from serverlib.model.service_routes import ServiceRoute, ServiceRoutes
from tests.support.federation_harness import make_request_id, refusal_of
from tests.support.next_version import NEXT_VALUE, NextPeer, add_field, from_next, new_kind
from tests.support.regional_harness import RegionHarness
from tests.support.waiting import eventually

SET_ROUTES = "regional.adapters.serving.gateway.ServiceGateway.set_routes"


@pytest.fixture
def federation(monkeypatch: pytest.MonkeyPatch) -> NextPeer:
    return NextPeer(monkeypatch, "tests.support.fakes.federation.federation_message_to_pb")


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> NextPeer:
    return NextPeer(monkeypatch, "tests.support.fakes.agent.agent_message_to_pb")


def assign_newer(harness: RegionHarness, spec: TaskSpec, data: bytes = b"", **fields: Any) -> str:
    """Assign a task with another encoded spec, or with more fields in its signed grant."""

    def altered(assign: Assign) -> Assign:
        assignment = changed(assign.assignment, spec=data or assign.assignment.spec)
        grant = {**canonical.parse(assign.grant), **fields}
        grant["spec_sha256"] = sha256(assignment.spec).hexdigest()
        (signed,) = sign_grants([canonical.encode(grant)], harness.federation.signer)
        return changed(assign, assignment=assignment, grant=signed.grant, envelope=signed.envelope)

    return harness.federation.assign("eu", spec, altered=altered).task


@pytest.mark.usefixtures("node")
async def test_newer_peers_run_tasks_and_an_unknown_constraint_refuses_only_its_task(
    harness: RegionHarness, spec: TaskSpec, federation: NextPeer
) -> None:
    await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    harness.federation.send("eu", new_kind(FederationMessage))
    agent.send(new_kind(AgentMessage))
    task = assign_newer(harness, spec, b'{"annotations":{"a":"b"},"run":{"command":["true"]}}')
    await eventually(lambda: agent.runs, what="the run starts")

    newer_spec = assign_newer(harness, spec, b'{"residency":{"x":1},"run":{"command":["true"]}}')
    assert "spec.residency.x: is an unknown field" in (await harness.ack(newer_spec)).message
    newer_grant = assign_newer(harness, spec, max_watts=1)
    assert "'max_watts' is an unknown field" in (await harness.ack(newer_grant)).message
    federation.change("Assignment", lambda m: setattr(m, "default_on_disconnect", NEXT_VALUE))
    ack = await harness.ack(harness.federation.assign("eu", spec).task)
    assert (ack.accepted, ack.reason) == (False, "UNKNOWN_FIELD")

    harness.federation.send("eu", CancelRun(task=task, epoch=Epoch(1, 1), reason="a test"))
    await eventually(lambda: agent.last(StopRun), what="the stop command")
    if agent.runs and agent.run_of(task).end is None:
        agent.end(task, exit_code=None, signal=15)
    await eventually(lambda: harness.federation.updates[task].outcome, what="the end")
    assert harness.federation.updates[task].outcome is Outcome.CANCELLED
    assert len(harness.federation.hellos) == 1

    request = pb.SetLendingPolicyRequest(reason="a test", request_id=make_request_id(1))
    request = from_next(request, lambda message: add_field(message.policy.floor))
    refused = await refusal_of(harness.pool().SetLendingPolicy(request))
    assert (refused.reason, refused.fields[0].field) == (Reason.UNKNOWN_FIELD, "policy.floor")
    await harness.pool().ListNodes(from_next(pb.ListNodesRequest(), add_field))


async def test_only_the_route_or_copy_with_an_unknown_residency_is_refused(
    harness: RegionHarness, federation: NextPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    served: list[ServiceRoutes] = []
    monkeypatch.setattr(SET_ROUTES, lambda _, routes, trust: served.append(routes))
    await harness.start()
    await harness.wait_connected()
    federation.change(
        "ServiceRoute", lambda m: add_field(m.residency) if m.name == "newer" else None
    )
    federation.change("CopyRequest", lambda message: add_field(message.residency))
    routes = tuple(ServiceRoute(project="demo", name=name) for name in ("newer", "known"))
    harness.federation.send("eu", ServiceRoutes(routes=routes))
    source = CheckpointOrigin(task="t", run=1, region="us")
    harness.federation.send("eu", CopyRequest(id=1, task="t", source=source))
    status = await eventually(lambda: harness.federation.last(CopyStatus), what="the refusal")
    assert status is not None
    assert status.error == "UNKNOWN_FIELD"
    assert served[-1].routes == routes[1:]


async def test_a_region_does_not_go_on_without_a_ban_a_policy_or_a_usage_sample(
    harness: RegionHarness, spec: TaskSpec, federation: NextPeer, node: NextPeer
) -> None:
    await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    task = harness.federation.assign("eu", spec).task
    await eventually(lambda: agent.runs, what="the run starts")

    node.change("UsageSample", add_field)
    agent.sample(task)
    problem = await eventually(lambda: agent.problem, what="the refusal")
    assert problem is not None
    assert problem.reason is Reason.UNKNOWN_FIELD
    assert agent.last(AckUsage) is None
    node.edits.clear()
    await eventually(lambda: agent.last(AckUsage), what="the sample is sent again")

    empty_policy = PolicyUpdate(revision=0, sha256=sha256(b"").hexdigest(), body=b"")
    messages: tuple[BanList | PolicyUpdate, ...] = (BanList(), empty_policy)
    for sessions, message in enumerate(messages, start=2):
        federation.change(type(message).__name__, add_field)
        harness.federation.send("eu", message)
        await eventually(
            lambda n=sessions: len(harness.federation.hellos) == n,  # type: ignore[misc] # a default binds the number
            what="the session ends",
        )
