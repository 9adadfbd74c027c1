"""The change gate of a real replica, called over gRPC without the CLI."""

import asyncio
import json
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from federation.app import Application
from intertie.api.federation.v1 import change_service_pb2 as pb
from intertie.api.federation.v1.audit_service_pb2 import ListAuditEntriesRequest
from intertie.api.federation.v1.audit_service_pb2_grpc import AuditServiceStub
from intertie.api.federation.v1.change_service_pb2_grpc import ChangeServiceStub
from intertie.api.federation.v1.policy_service_pb2 import GetPolicyRequest, SetPolicyRequest
from intertie.api.federation.v1.policy_service_pb2_grpc import PolicyServiceStub
from intertie.api.federation.v1.region_service_pb2 import CordonRegionRequest, CreateDrainRequest
from intertie.api.federation.v1.region_service_pb2_grpc import RegionServiceStub
from intertie.base.codec import encode
from intertie.errors import Reason
from intertie.model.spec import Placement, Residency
from intertie.rules.residency import Policy, Zone
from intertie.rules.scheduling.rehearsal import RehearsalReport
from serverlib.gate import gate as change_gate
from serverlib.gate import store
from tests.support.federation_harness import (
    FederationHarness,
    make_create,
    make_request_id,
    reason_of,
    refusal_of,
)
from tests.support.waiting import eventually

TIMEOUT_S = 150  # A rehearsal has a low priority, so it is slow on a busy machine.
ADMIN, OPERATOR = "admin/root", "eu:operator/o1"


def policy(n: int, *countries: str, **gate: Any) -> SetPolicyRequest:
    body = Policy(zones=(Zone("EU", countries),)).canonical
    options = pb.GateOptions(**gate)
    return SetPolicyRequest(body=body, reason="test", request_id=make_request_id(n), gate=options)


def drain(n: int, region: str = "eu", **gate: Any) -> CreateDrainRequest:
    return CreateDrainRequest(
        parent=f"regions/{region}",
        reason="test",
        request_id=make_request_id(n),
        gate=pb.GateOptions(**gate),
    )


def named(n: int) -> pb.GetRehearsalRequest:
    return pb.GetRehearsalRequest(name=f"rehearsals/{make_request_id(n)}")


def replace_twin(monkeypatch: pytest.MonkeyPatch, script: str, *arguments: object) -> None:
    monkeypatch.setattr(change_gate, "COMMAND", ("sh", "-c", script, "sh", *map(str, arguments)))


async def test_mandatory_gate_refuses_a_harmful_policy_until_it_is_forced(
    harness: FederationHarness, replica: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    await PolicyServiceStub(harness.channel(replica.address, ADMIN)).SetPolicy(policy(1, "DE"))
    await replica.stop()
    harness.overrides["gate.mandatory"] = "true"
    address = (await harness.start()).address
    admin, eu = harness.channel(address, ADMIN), harness.region(address)
    policies, changes = PolicyServiceStub(admin), ChangeServiceStub(admin)
    await eu.attach()
    task = await harness.tasks(address).CreateTask(make_create(residency=Residency(within=("EU",))))
    await eu.run_of(task.name)

    refusal = await refusal_of(policies.SetPolicy(policy(2, "FR"), timeout=TIMEOUT_S))
    assert refusal.reason is Reason.REHEARSAL_REFUSED
    assert "strands" in refusal.message
    assert task.name.rpartition("/")[2] in (await changes.GetRehearsal(named(2))).report.decode()
    assert (await policies.GetPolicy(GetPolicyRequest())).revision == 1
    assert (await policies.SetPolicy(policy(3, "DE", "FR"), timeout=TIMEOUT_S)).revision == 2

    replace_twin(monkeypatch, "exit 1")  # A retry needs no rehearsal, and forcing survives this.
    assert (await policies.SetPolicy(policy(3, "DE", "FR"))).revision == 2
    assert (await refusal_of(policies.SetPolicy(policy(2, "FR")))).message == refusal.message
    assert await reason_of(policies.SetPolicy(policy(3, "FR"))) is Reason.REQUEST_ID_REUSED
    assert "rehearsal failed" in (await refusal_of(policies.SetPolicy(policy(4, "FR")))).message
    assert (await policies.SetPolicy(policy(5, "FR", force_reason="court order"))).revision == 3
    assert await reason_of(policies.SetPolicy(policy(3, "DE", "FR"))) is Reason.ETAG_MISMATCH

    listed = (await changes.ListRehearsals(pb.ListRehearsalsRequest())).rehearsals
    assert [each.decision for each in listed] == ["FORCED", "REFUSED", "PASSED", "REFUSED"]
    audit = await AuditServiceStub(admin).ListAuditEntries(ListAuditEntriesRequest())
    assert any("forced: court order" in entry.reason for entry in audit.entries)


@pytest.mark.parametrize("gated", [ADMIN, OPERATOR])
async def test_each_party_gates_only_its_own_drains(
    harness: FederationHarness, monkeypatch: pytest.MonkeyPatch, gated: str
) -> None:
    replace_twin(monkeypatch, "exit 1")
    harness.overrides["gate.mandatory"] = json.dumps(gated == ADMIN)
    address = (await harness.start()).address
    await harness.region(address, gates_drains=gated == OPERATOR).attach()
    stubs = {who: RegionServiceStub(harness.channel(address, who)) for who in (ADMIN, OPERATOR)}
    held, (free,) = stubs.pop(gated), stubs.values()
    assert await reason_of(held.CreateDrain(drain(1))) is Reason.REHEARSAL_REFUSED
    await held.CordonRegion(CordonRegionRequest(name="regions/eu", reason="never gated"))
    assert (await held.CreateDrain(drain(2, dry_run=True, force_reason="only a try"))).state
    assert (await free.CreateDrain(drain(3))).name  # It would fail if a drain were running.


@pytest.mark.heavy
async def test_operator_learns_the_verdict_but_nothing_about_others(
    harness: FederationHarness, replica: Application
) -> None:
    address = replica.address
    eu, us = harness.region(address), harness.region(address, "us", jurisdiction="US")
    await eu.attach()
    await us.attach()
    eu.runs_at_once = False
    task = await harness.tasks(address).CreateTask(make_create(placement=Placement(only=("eu",))))
    await eu.run_of(task.name)
    operator = harness.channel(address, OPERATOR)
    refusal = await refusal_of(
        RegionServiceStub(operator).CreateDrain(drain(1, dry_run=True), timeout=TIMEOUT_S)
    )
    assert "strands" in refusal.message
    report = (await ChangeServiceStub(operator).GetRehearsal(named(1))).report.decode()
    assert not any(text in report for text in (task.name.rpartition("/")[2], "demo", '"us"'))
    other = ChangeServiceStub(harness.channel(address, "us:operator/o2"))
    assert await reason_of(other.GetRehearsal(named(1))) is Reason.NOT_FOUND
    assert not (await other.ListRehearsals(pb.ListRehearsalsRequest())).rehearsals


@pytest.mark.parametrize("end", ["timeout", "cancel"])
async def test_stuck_rehearsal_is_killed(
    harness: FederationHarness, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, end: str
) -> None:
    replace_twin(monkeypatch, 'echo $$ > "$1.new"; mv "$1.new" "$1"; exec sleep 60', tmp_path / "p")
    harness.overrides["gate.timeout"] = "500ms" if end == "timeout" else "5m"
    policies = PolicyServiceStub(harness.channel((await harness.start()).address, ADMIN))
    call = asyncio.ensure_future(policies.SetPolicy(policy(1, "DE", rehearse=True)))
    if end == "timeout":
        assert "gate.timeout" in (await refusal_of(call)).message
    else:
        await eventually((tmp_path / "p").exists)
        call.cancel()
    started = [Path("/proc", file.read_text().strip()) for file in tmp_path.glob("p")]
    await eventually(lambda: not any(map(Path.exists, started)), what="the process is gone")
    assert (await policies.GetPolicy(GetPolicyRequest())).revision == 0


async def test_change_during_a_rehearsal_is_not_overwritten_and_records_are_bounded(
    harness: FederationHarness, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    empty: dict[str, Any] = dict.fromkeys(("changes", "harms", "metrics", "stranded"), ())
    empty |= {"series": (), "notes": (), "source": "", "summary": ""}
    harmless = encode(RehearsalReport(duration_ms=1, tasks=0, seeds=2, **empty)).decode()
    script = 'touch "$1/started"; until [ -e "$1/go" ]; do sleep 0.02; done; echo "$2"'
    replace_twin(monkeypatch, script, tmp_path, harmless)
    monkeypatch.setattr(store, "MAX_KEPT", 2)
    changes = ChangeServiceStub(harness.channel((await harness.start()).address, ADMIN))

    async def update(n: int, **gate: Any) -> None:
        values, options = {"router.risk_penalty": str(n)}, pb.GateOptions(**gate)
        await changes.UpdateSettings(
            pb.UpdateSettingsRequest(values=values, request_id=make_request_id(n), gate=options)
        )

    slow = asyncio.create_task(update(1, rehearse=True))
    await eventually((tmp_path / "started").exists)
    await update(2)
    (tmp_path / "go").touch()
    assert await reason_of(slow) is Reason.ETAG_MISMATCH
    assert await reason_of(update(1, rehearse=True)) is Reason.ETAG_MISMATCH
    await update(3, dry_run=True)
    await update(4, dry_run=True)
    assert len((await changes.ListRehearsals(pb.ListRehearsalsRequest())).rehearsals) == 2
    settings = (await changes.GetSettings(pb.GetSettingsRequest())).settings
    assert [each.value for each in settings if each.source == "override"] == ["2.0"]


@pytest.mark.heavy
@pytest.mark.alone
async def test_an_operators_rehearsal_does_not_use_up_the_administrators_time(
    harness: FederationHarness, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The administrator waits behind two stuck rehearsals, and then gets a confined process."""
    script = 'grep -q \'"drains":{"\' && { echo >> "$1/stuck"; exec sleep 60; }; '
    replace_twin(monkeypatch, script + '(env; ulimit -d) > "$1/seen"; exit 1', tmp_path)
    monkeypatch.setenv("PGPASSWORD", "hunter2")
    harness.overrides |= {"gate.timeout": "3s", "gate.max_memory": "1GiB"}
    address, calls = (await harness.start()).address, []
    for n, name in enumerate(("eu", "us"), 1):
        await harness.region(address, name).attach()
        stub = RegionServiceStub(harness.channel(address, f"{name}:operator/o1"))
        calls.append(partial(stub.CreateDrain, drain(n, name, dry_run=True)))
    stuck = [asyncio.ensure_future(refusal_of(call())) for call in calls]
    await eventually((tmp_path / "stuck").exists)
    policies = PolicyServiceStub(harness.channel(address, ADMIN))
    assert "failed" in (await refusal_of(policies.SetPolicy(policy(3, "DE", dry_run=True)))).message
    assert all("gate.timeout" in each.message for each in await asyncio.gather(*stuck))
    seen = (tmp_path / "seen").read_text()
    assert "hunter2" not in seen
    assert seen.split()[-1] == str(1 << 20)
