"""The lending policy and reclaims, through PoolService."""

import uuid
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.duration_pb2 import Duration

from intertie.api.regional.v1 import lending_pb2
from intertie.api.regional.v1 import pool_service_pb2 as pb
from intertie.errors import Reason
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome
from serverlib.model.agent_session import StopRun
from tests.support.federation_harness import refusal_of
from tests.support.regional_harness import RegionHarness
from tests.support.waiting import eventually


def request_id(n: int = 1) -> str:
    return str(uuid.UUID(int=n))


def policy_request(n: int = 1, etag: str = "", **policy: Any) -> pb.SetLendingPolicyRequest:
    return pb.SetLendingPolicyRequest(
        policy=lending_pb2.Lending(**{"lends": True, "share_millis": 1_000, **policy}),
        etag=etag,
        reason="a test",
        request_id=request_id(n),
    )


def reclaim_request(n: int = 1, *, seconds: int = 60, **quantity: int) -> pb.CreateReclaimRequest:
    return pb.CreateReclaimRequest(
        quantity=lending_pb2.Quantity(**quantity),
        deadline=Duration(seconds=seconds),
        reason="our own training",
        request_id=request_id(n),
    )


async def test_region_lends_everything_by_default(harness: RegionHarness) -> None:
    await harness.start()
    pool = harness.pool()
    found = await pool.GetLendingPolicy(pb.GetLendingPolicyRequest())
    assert (found.lends, found.share_millis, found.revision) == (True, 1_000, 0)
    changed = await pool.SetLendingPolicy(policy_request(share_millis=500, kinds=["training"]))
    assert (changed.share_millis, changed.revision) == (500, 1)
    assert await pool.GetLendingPolicy(pb.GetLendingPolicyRequest()) == changed


async def test_a_client_that_does_not_know_homes_keeps_them(harness: RegionHarness) -> None:
    await harness.start()
    pool = harness.pool()
    await pool.SetLendingPolicy(policy_request(home_projects=["demo"], protect_guests=True))
    kept = await pool.SetLendingPolicy(policy_request(2, share_millis=500))
    assert (kept.home_projects, kept.protect_guests, kept.share_millis) == (["demo"], True, 500)
    request = policy_request(3)
    request.replace_home = True
    replaced = await pool.SetLendingPolicy(request)
    assert (replaced.home_projects, replaced.protect_guests) == ([], False)


async def test_set_policy_is_idempotent_and_checks_the_etag(harness: RegionHarness) -> None:
    await harness.start()
    pool = harness.pool()
    first = await pool.SetLendingPolicy(policy_request(share_millis=500))
    assert await pool.SetLendingPolicy(policy_request(share_millis=500)) == first
    refusal = await refusal_of(pool.SetLendingPolicy(policy_request(2, etag="0", share_millis=100)))
    assert refusal.reason is Reason.ETAG_MISMATCH


@pytest.mark.parametrize(
    ("req", "field"),
    [
        (policy_request(share_millis=1_001), "policy.share"),
        (policy_request(kinds=["gaming"]), "policy.kinds"),
        (policy_request(floor=lending_pb2.Quantity(devices=-1)), "policy.floor.devices"),
        (policy_request(hours=[lending_pb2.Hours(days=[7])]), "policy.hours[0].days"),
        (policy_request(hours=[lending_pb2.Hours()]), "policy.hours[0].days"),
        (
            policy_request(
                caps=[lending_pb2.ProjectCap(project="!", limit=lending_pb2.Quantity())]
            ),
            "policy.caps[0].project",
        ),
        (policy_request(notice=Duration(seconds=-1)), "policy.notice"),
        (policy_request(home_projects=["a,b"]), "policy.home_projects"),
        (policy_request(etag="newest"), "etag"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_invalid_policy_names_the_field(
    harness: RegionHarness, req: pb.SetLendingPolicyRequest, field: str
) -> None:
    await harness.start()
    refusal = await refusal_of(harness.pool().SetLendingPolicy(req))
    assert [violation.field for violation in refusal.fields] == [field]


async def test_reclaim_evicts_a_guest_and_reports_completion(
    harness: RegionHarness, spec: TaskSpec
) -> None:
    await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    pool = harness.pool()
    task = harness.federation.assign("eu", spec).task
    await eventually(lambda: agent.runs, what="the start")
    cpu = agent.capability.cpu
    created = await pool.CreateReclaim(reclaim_request(cpu_millis=cpu))
    assert created.guests == 1
    again = await pool.CreateReclaim(reclaim_request(cpu_millis=cpu))
    assert again.name == created.name

    async def gone() -> bool:
        found = await pool.GetReclaim(pb.GetReclaimRequest(name=created.name))
        return bool(found.state == lending_pb2.RECLAIM_STATE_RECLAIMED)

    await eventually(gone, what="the guest to be gone")
    stops = [message for message in agent.received if isinstance(message, StopRun)]
    assert {(stop.task, stop.outcome) for stop in stops} == {(task, Outcome.RECLAIMED)}
    listed = await pool.ListReclaims(pb.ListReclaimsRequest())
    assert [found.name for found in listed.reclaims] == [created.name]
    back = await pool.CancelReclaim(
        pb.CancelReclaimRequest(name=created.name, request_id=request_id(9))
    )
    assert back.state == lending_pb2.RECLAIM_STATE_RETURNED
    again = pb.CancelReclaimRequest(name=created.name, request_id=request_id(10))
    assert await pool.CancelReclaim(again) == back


@pytest.mark.parametrize(
    ("req", "field"),
    [
        (reclaim_request(), "quantity"),
        (reclaim_request(devices=-1), "quantity.devices"),
        (reclaim_request(devices=1, seconds=0), "deadline"),
    ],
    ids=["nothing", "negative", "no time"],
)
async def test_invalid_reclaim_names_the_field(
    harness: RegionHarness, req: pb.CreateReclaimRequest, field: str
) -> None:
    await harness.start()
    refusal = await refusal_of(harness.pool().CreateReclaim(req))
    assert [violation.field for violation in refusal.fields] == [field]


async def test_unknown_reclaim_is_not_found(harness: RegionHarness) -> None:
    await harness.start()
    refusal = await refusal_of(harness.pool().GetReclaim(pb.GetReclaimRequest(name="reclaims/x")))
    assert refusal.reason is Reason.NOT_FOUND


async def test_initial_policy_applies_until_the_operator_sets_one(
    harness: RegionHarness, spec: TaskSpec, tmp_path: Path
) -> None:
    (tmp_path / "lending.yaml").write_text("lends: false\n")
    harness.overrides["initial_lending"] = str(tmp_path / "lending.yaml")
    region = await harness.start()
    await harness.agent()
    await harness.wait_connected()
    assert not (await harness.ack(harness.federation.assign("eu", spec).task)).accepted
    await harness.pool().SetLendingPolicy(policy_request())
    assert (await harness.ack(harness.federation.assign("eu", spec).task)).accepted
    await region.stop()
    await harness.start()
    assert (await harness.pool().GetLendingPolicy(pb.GetLendingPolicyRequest())).lends
