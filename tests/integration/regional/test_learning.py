"""The modes, the promotion and the fallback of a learned policy in a real regional scheduler."""

from typing import Any

import msgspec
import pytest

from intertie.api.federation.v1 import change_service_pb2 as pb
from intertie.api.federation.v1.change_service_pb2_grpc import ChangeServiceStub
from intertie.base.values import changed
from intertie.errors import Reason
from intertie.model.spec import TaskSpec
from intertie.rules.scheduling.learned import LearnedPolicy, QueueScore
from intertie.rules.scheduling.rehearsal import RehearsalReport, RehearsalRequest
from regional.app import Application
from regional.domain.core import RegionCore
from serverlib.gate import gate
from serverlib.telemetry.metrics import ALARMS
from tests.support.federation_harness import make_request_id, refusal_of
from tests.support.learning import policy_with, report_with
from tests.support.regional_harness import REGION, RegionHarness, commit_loop_of
from tests.support.waiting import eventually

POLICY = policy_with(size=1)


def stub(harness: RegionHarness) -> ChangeServiceStub:
    channels = harness.identity_channels("eu:operator/o1")
    return ChangeServiceStub(channels.get(harness.address, harness.server_name))


def mode(n: int, name: str, policy: LearnedPolicy | None = None, **more: Any) -> Any:
    body = msgspec.json.encode(policy) if policy else b""
    return pb.UpdateSettingsRequest(
        values={"learning.mode": name}, policy=body, request_id=make_request_id(n), **more
    )


def active_score(application: Application) -> QueueScore | None:
    core = commit_loop_of(application).runtime.core
    assert isinstance(core, RegionCore)
    return core._scheduling.cluster_state().score


async def step(application: Application, harness: RegionHarness) -> dict[str, str]:
    """Check the outcomes now, and return the settings."""
    await application._learning.sweep()
    shown = await stub(harness).GetSettings(pb.GetSettingsRequest())
    return {each.name: each.value for each in shown.settings}


@pytest.fixture
def rehearsed(monkeypatch: pytest.MonkeyPatch) -> list[RehearsalRequest]:
    """Let every rehearsal show a win."""
    requests = []

    async def simulate(request: RehearsalRequest, _limits: object) -> RehearsalReport:
        requests.append(request)
        return report_with(50)

    monkeypatch.setattr(gate, "_simulate", simulate)
    return requests


async def test_shadow_changes_nothing_and_a_new_region_cannot_promote(
    harness: RegionHarness,
) -> None:
    region = await harness.start()
    update = stub(harness).UpdateSettings
    for request, problem in (
        (mode(1, "shadow"), "there is none"),
        (mode(1, "on", POLICY), "must be off"),
        (mode(1, "shadow", policy_with(size=1e9)), "not a valid policy"),
        (mode(1, "active", POLICY, gate=pb.GateOptions(force_reason="now")), "cannot be forced"),
        (mode(1, "shadow", POLICY, gate=pb.GateOptions(dry_run=True)), "active is rehearsed"),
        (mode(1, "active", changed(POLICY, trained_ms=(0, 1 << 50))), "no history"),
    ):
        assert problem in (await refusal_of(update(request))).message
    await update(mode(2, "shadow", POLICY))
    refusal = await refusal_of(update(mode(3, "active"), timeout=100))  # a real rehearsal
    assert refusal.reason is Reason.REHEARSAL_REFUSED
    assert "needs 100 tasks" in refusal.message
    shown = await step(region, harness)
    assert (shown["learning.mode"], shown["learning.different_choices"]) == ("shadow", "0 of 0")
    assert active_score(region) is None


async def test_active_policy_applies_until_it_falls_back(
    harness: RegionHarness,
    rehearsed: list[RehearsalRequest],
    spec: TaskSpec,
) -> None:
    first = await harness.start()
    trained_ms = first._clock.now().utc_ms - 3_600_000
    policy = changed(POLICY, trained_ms=(0, trained_ms))
    await stub(harness).UpdateSettings(mode(1, "active", policy))
    snapshot = rehearsed[0].snapshot
    assert 0 <= snapshot.start_ms - trained_ms < 1_800_000, "it replays only unseen history"
    await eventually(lambda: active_score(first) == POLICY.score)
    await first.stop()

    region = await harness.start()
    await step(region, harness)
    await eventually(lambda: active_score(region) == POLICY.score)

    await harness.wait_connected()
    await harness.agent()
    harness.federation.assign(REGION, spec)
    await eventually(lambda: region._learning.outcomes.starts > 0)
    region._learning.outcomes.add_start(100 * 3_600_000)
    await step(region, harness)
    await eventually(lambda: active_score(region) is None)
    assert region.metrics.counter(ALARMS, "policy_fallback")._value.get() >= 1
    await region.stop()
    shown = await step(await harness.start(), harness)
    assert shown["learning.mode"] == "shadow"
    assert "mean wait" in shown["learning.fallback"]
