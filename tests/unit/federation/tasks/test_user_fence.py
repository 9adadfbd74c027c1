"""A user's fence frees the task, but neither money nor devices while the run may need them."""

import pytest

from federation.domain.events import ChangeRegion, FenceRun
from intertie.model.retry import RetryLimits
from intertie.model.spec import Accelerators, Resources
from intertie.model.states import (
    OnDisconnect,
    Outcome,
    RegionState,
    RunState,
    TaskState,
    WaitReason,
)
from intertie.model.task import CheckpointRef, Task, Wait
from serverlib.model.federation_session import InventoryEntry
from serverlib.runtime.effects import Fail, Tick
from tests.support.federation import PROJECT, CoreHarness, make_gpu_class, make_spec, one, present
from tests.unit.federation.tasks.test_budgets import observed, prices, total


def fence(harness: CoreHarness, task: Task, *, by_user: bool = True) -> list[object]:
    task = harness.task(task)
    event = FenceRun(
        correlation_id=1,
        id=task.id,
        project=PROJECT,
        reason="lost",
        actor="ann",
        request_id="r",
        request_digest="d",
        by_user=by_user,
        ended=task if task.is_final else None,
    )
    return harness.handle(event)


def lose_region_and_fence(harness: CoreHarness, task: Task) -> None:
    harness.disconnect()
    harness.advance(10)
    assert f"task fence {task.id}" in one(harness.retry(task), Fail).error.remedy
    fence(harness, task)
    assert harness.state(task) is TaskState.PENDING


def tick_after(harness: CoreHarness, seconds: int) -> None:
    harness.advance(seconds)
    harness.handle(Tick())


def test_reachable_run_is_not_fenced_even_if_it_is_cancelled() -> None:
    harness = CoreHarness()
    task = harness.run_task()
    one(fence(harness, task), Fail)
    harness.cancel(task)
    one(fence(harness, task), Fail)


@pytest.mark.parametrize("end", ["report", "attestation", "removal"])
def test_fenced_run_keeps_its_devices_and_is_billable_until_its_end_is_known(end: str) -> None:
    harness = CoreHarness()
    harness.connect(classes=(make_gpu_class(),))
    resources = Resources(accelerators=Accelerators(count=2))
    task = harness.run_task(make_spec(resources=resources, max_attempts=1))
    lose_region_and_fence(harness, task)
    harness.cancel(task)
    one(fence(harness, task), Fail)
    harness.restart()
    tick_after(harness, 10)
    assert harness.core.quotas.usage(PROJECT).device_millis == 2_000

    if end == "report":
        harness.connect()
        harness.end(task, Outcome.SUPERSEDED, run_ms=20_000)
    elif end == "attestation":
        fence(harness, task, by_user=False)
    else:
        to = RegionState.REMOVED
        harness.handle(ChangeRegion(correlation_id=1, region="eu", to=to, reason="r", actor="a"))
    assert harness.core.quotas.usage(PROJECT).device_millis == 0
    observation = observed(harness, task.runs[0])
    assert observation.ended
    assert observation.billable_ms >= 20_000


def test_attestation_for_a_fenced_run_spares_its_replacement() -> None:
    harness = CoreHarness()
    task = harness.run_task()
    lose_region_and_fence(harness, task)
    harness.connect("us")
    assert harness.place_after_backoff("us")
    harness.disconnect("us")
    harness.advance(10)

    fence(harness, task, by_user=False)
    assert observed(harness, task.runs[0]).ended
    assert harness.state(task) is TaskState.UNKNOWN
    fence(harness, task, by_user=False)
    assert harness.state(task) is TaskState.PENDING


def test_money_of_a_fenced_run_is_not_spent_twice() -> None:
    harness = CoreHarness(price_list=prices())
    task = harness.run_task(make_spec(budget=total(100)))
    lose_region_and_fence(harness, task)
    harness.connect("us")
    assert not harness.place_after_backoff("us")
    assert "a fenced run counts" in present(harness.wait_of(task)).detail
    harness.retry(task, limits=RetryLimits(budget=total(200)))
    assert harness.place_after_backoff("us")


def test_run_on_a_lost_node_stays_billable_beside_its_replacement() -> None:
    harness = CoreHarness()
    task = harness.run_task()
    harness.update(task, RunState.RUNNING, wait=Wait(reason=WaitReason.STALE))
    assert "task fence" in present(harness.wait_of(task)).next
    fence(harness, task)
    (assigned,) = harness.place_after_backoff()
    assert assigned.to_assignment(b"").fenced_runs == (1,)
    harness.update(task, RunState.RUNNING)
    entries = [
        InventoryEntry(task=str(task.name), token=run.token, state=RunState.RUNNING, revision=1)
        for run in reversed(harness.task(task).runs)
    ]
    harness.send_inventory(harness.advance(60), entries)
    assert harness.state(task) is TaskState.RUNNING
    assert not observed(harness, task.runs[0]).ended


@pytest.mark.parametrize("policy", [OnDisconnect.MOVE, OnDisconnect.STAY])
def test_devices_in_a_lost_region_are_released_with_its_lease(policy: OnDisconnect) -> None:
    harness = CoreHarness()
    harness.connect(classes=(make_gpu_class(),))
    resources = Resources(accelerators=Accelerators(count=2))
    task = harness.run_task(make_spec(resources=resources, on_disconnect=policy))
    lose_region_and_fence(harness, task)
    harness.restart()
    tick_after(harness, 100_000)
    assert harness.core.quotas.usage(PROJECT).device_millis == 0
    assert observed(harness, task.runs[0]).ended == (policy is OnDisconnect.MOVE)

    if policy is OnDisconnect.STAY:
        harness.connect()
        harness.end(task, Outcome.SUPERSEDED, run_ms=100_000_000)
        assert observed(harness, task.runs[0]).billable_ms // 60_000 == 10
        assert harness.core.quotas.usage(PROJECT).device_millis == 0


@pytest.mark.parametrize("policy", [OnDisconnect.MOVE, OnDisconnect.STAY])
def test_a_budget_gets_back_only_what_a_fenced_run_cannot_have_used(policy: OnDisconnect) -> None:
    harness = CoreHarness(price_list=prices())
    task = harness.run_task(make_spec(budget=total(100), on_disconnect=policy))
    lose_region_and_fence(harness, task)
    tick_after(harness, 20)
    harness.connect("us")
    assert bool(harness.place_after_backoff("us")) == (policy is OnDisconnect.MOVE)
    tick_after(harness, 100)
    observation = observed(harness, task.runs[0])
    assert observation.ended
    assert observation.billable_ms // 1_000 == (22 if policy is OnDisconnect.MOVE else 99)


@pytest.mark.parametrize(("restart", "ran_s"), [("never", 100), ("later", 100), ("at once", 40)])
def test_a_lost_run_lasts_until_the_last_evidence_of_it(restart: str, ran_s: int) -> None:
    harness = CoreHarness()
    task = harness.run_task()
    started_ms = harness.clock.now().utc_ms
    harness.advance(40)
    saved = CheckpointRef(
        step=1,
        manifest="a" * 64,
        size=1,
        token=task.runs[0].token,
        committed_ms=started_ms + 40_000,
    )
    harness.update(task, RunState.RUNNING, started_ms=started_ms, checkpoint=saved)
    harness.advance(60)
    harness.renew()
    harness.disconnect()
    if restart == "later":
        harness.advance(10)
    if restart != "never":
        harness.clock.advance_ns(300 * 10**9)
        harness.restart()
    harness.advance(500)
    fence(harness, task)
    (run,) = harness.task(task).runs
    assert (run.useful_ms, run.ran_ms) == (40_000, ran_s * 1_000)
    assert run.seen_ms == started_ms + run.ran_ms
