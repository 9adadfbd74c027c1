"""How runs end, how they are metered, and how much of their time counts as lost."""

from typing import Any

import pytest

from edge_agent.drivers.translate import start_evidence
from edge_agent.supervisor.report import StartFailure
from intertie.base.values import changed
from intertie.billing.metering.observation import with_tolerance
from intertie.errors import IntertieError, Reason
from intertie.model.failure import Diagnosis, EvidenceSource
from intertie.model.run_update import RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import FailureClass, Outcome, Party, RunState
from intertie.model.task import CheckpointOrigin, CheckpointRef, KeepSnapshots, Snapshot
from intertie.model.token import Epoch, Token
from regional.domain import metering_records
from regional.domain.effects import UsagePending
from regional.domain.events import AdjustUsage, CreateNative, EvictRun, ImportEnded
from regional.domain.runs.run import RegionRank
from serverlib.model.agent_session import (
    AckRun,
    AckUsage,
    AgentRunUpdate,
    CheckpointVerdict,
    StartRun,
    StopRun,
)
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import CancelRun
from serverlib.runtime.effects import Fail, Reply
from serverlib.scheduling.blame import repeated_signature
from tests.support.regional import (
    Region,
    message_types,
    move_spec,
    present,
    sent,
)

LONG_ENOUGH_MS = 10_000
"""Reported run time is limited to the time that has passed on the region's clock."""
NATIVE = "projects/eu/tasks/03-01890000-0000-7000-8000-00000000ffff"


@pytest.fixture
def running(connected: Region, spec: TaskSpec) -> tuple[Region, str, StartRun]:
    """The region, task and start command of a running run."""
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.advance_ms(LONG_ENOUGH_MS)
    return connected, task, start


def _native(region: Region, spec: TaskSpec, correlation_id: int = 1) -> list[object]:
    event = CreateNative(
        correlation_id=correlation_id,
        task=NATIVE,
        spec=spec,
        principal="op-1",
        request_id="r1",
        request_digest="d",
    )
    return region.handle(event)


def test_an_end_is_written_with_its_record_and_then_acknowledged(
    running: tuple[Region, str, StartRun],
) -> None:
    region, task, start = running
    region.sample("n1", start, 1, final=True)
    out = region.report_ended("n1", start)
    assert message_types(out) == ["RunUpdate", "AckRun"]
    assert any(isinstance(effect, UsagePending) for effect in out)
    (end,) = region.records("run_end")
    assert (end["outcome"], end["useful_ms"], end["complete"]) == ("SUCCEEDED", 1_000, True)
    assert end["task"] == task.rpartition("/")[2]


def test_repeated_end_is_acknowledged_and_recorded_once(
    running: tuple[Region, str, StartRun],
) -> None:
    region, _, start = running
    region.report_ended("n1", start)
    out = region.report_ended("n1", start, exit_code=3)
    assert [ack.token for ack in sent(out, AckRun)] == [start.token]
    assert len(region.records("run_end")) == 1


def test_samples_are_metered_once_and_in_order(running: tuple[Region, str, StartRun]) -> None:
    region, _, start = running
    (ack,) = sent(region.sample("n1", start, 1), AckUsage)
    assert ack.interval == 1
    before = region.records("usage")
    assert sent(region.sample("n1", start, 1, ms=9_000), AckUsage)
    assert region.records("usage") == before
    assert sent(region.sample("n1", start, 3), AckUsage) == []
    assert region.records("usage") == before
    assert sent(region.sample("n1", start, 2, final=True), AckUsage)
    assert len(region.records("usage")) == 2 * len(before)


def test_meters_count_allocated_resources_by_the_boot_clock(
    running: tuple[Region, str, StartRun],
) -> None:
    region, _, start = running
    region.sample("n1", start, 1, ms=2_000)
    quantities = {r["meter"]: r["quantity"] for r in region.records("usage")}
    assert quantities == {
        "cpu.held_core_ms": 2_000,
        "mem.held_mib_ms": 512 * 2_000,
        "cpu.used_core_ms": 1_000,
        "mem.used_mib_ms": 2_000,
    }


def test_usage_without_a_final_sample_is_incomplete(
    running: tuple[Region, str, StartRun],
) -> None:
    region, _, start = running
    region.sample("n1", start, 1)
    region.report_ended("n1", start, boot_ms=5_000)
    (end,) = region.records("run_end")
    assert end["complete"] is False
    assert end["useful_ms"] == 5_000


def test_failure_loses_the_time_after_the_last_checkpoint(
    running: tuple[Region, str, StartRun],
) -> None:
    region, task, start = running
    out = region.checkpoint("n1", start, step=7, at_ms=3_000)
    (verdict,) = sent(out, CheckpointVerdict)
    assert verdict.committed
    region.report_ended("n1", start, exit_code=1, boot_ms=10_000)
    run = region.run(task)
    assert (run.run_ms, run.billing.lost_ms, run.billing.reclaimed_ms) == (10_000, 7_000, 0)
    (end,) = region.records("run_end")
    assert (end["useful_ms"], end["lost_ms"], end["checkpoint"]) == (3_000, 7_000, "ab" * 32)


def test_eviction_counts_lost_time_as_reclaimed(
    running: tuple[Region, str, StartRun],
) -> None:
    region, task, start = running
    region.checkpoint("n1", start, step=1, at_ms=4_000)
    event = EvictRun(
        correlation_id=5, task=task, reason="power", request_id="e", request_digest="d"
    )
    region.handle(event)
    region.report_ended(
        "n1", start, exit_code=None, signal=15, boot_ms=6_000, evidence={Evidence.STOPPED: "x"}
    )
    run = region.run(task)
    assert (run.result.outcome, run.cause) == (Outcome.EVICTED, Party.OWNER)
    assert (run.billing.lost_ms, run.billing.reclaimed_ms) == (2_000, 2_000)


def test_a_cancel_by_the_submitter_loses_nothing(running: tuple[Region, str, StartRun]) -> None:
    region, task, start = running
    region.from_federation(CancelRun(task=task, epoch=Epoch(1, 1), reason="enough"))
    region.report_ended(
        "n1", start, exit_code=None, signal=15, boot_ms=6_000, evidence={Evidence.STOPPED: "x"}
    )
    run = region.run(task)
    assert (run.result.outcome, run.billing.lost_ms) == (Outcome.CANCELLED, 0)


def test_success_before_the_stop_arrives_stays_a_success(
    running: tuple[Region, str, StartRun],
) -> None:
    region, task, start = running
    region.from_federation(CancelRun(task=task, epoch=Epoch(1, 1), reason="enough"))
    region.report_ended("n1", start)
    assert region.run(task).result.outcome is Outcome.SUCCEEDED


def test_time_of_a_lost_placement_counts_as_lost(connected: Region) -> None:
    task, out = connected.assign(move_spec())
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.sample("n1", start, 1, ms=4_000)
    connected.checkpoint("n1", start, step=3, at_ms=1_500)
    out = connected.attach("n2")
    deadline = connected.report_ended(
        "n1", start, exit_code=None, signal=9, boot_ms=4_000, evidence={Evidence.DEADLINE: "1"}
    )
    (retry,) = sent(deadline, StartRun)
    assert present(retry.checkpoint).step == 3
    connected.report_running(
        "n1" if retry.task in str(connected.core.pool.allocations["n1"].runs) else "n2", retry
    )
    node = connected.run(task).node
    connected.sample(node, retry, 1, ms=2_000, final=True)
    connected.report_ended(node, retry, boot_ms=2_000)
    (end,) = connected.records("run_end")
    assert (end["useful_ms"], end["lost_ms"], end["run"]) == (3_500, 2_500, "1-1.2")
    assert {r["run"] for r in connected.records("placement")} == {"1-1.1", "1-1.2"}


def test_checkpoints_are_committed_by_compare_and_swap(
    running: tuple[Region, str, StartRun],
) -> None:
    region, task, start = running
    region.checkpoint("n1", start, step=5)
    (older,) = sent(region.checkpoint("n1", start, step=4), CheckpointVerdict)
    assert older.committed
    assert present(region.run(task).checkpoint).step == 5
    stale = changed(start, token=Token(Epoch(1, 1), 9))
    (refused,) = sent(region.checkpoint("n1", stale, step=6), CheckpointVerdict)
    assert (refused.committed, refused.reason) == (False, "STALE_TOKEN")
    region.report_ended("n1", start)
    (late,) = sent(region.checkpoint("n1", start, step=9), CheckpointVerdict)
    assert late.reason == "STALE_TOKEN"
    assert present(region.run(task).checkpoint).step == 5


def test_a_node_may_delete_snapshots_only_if_the_federation_has_the_newest(
    running: tuple[Region, str, StartRun],
) -> None:
    region, task, start = running
    region.checkpoint("n1", start, step=5)
    kept = KeepSnapshots(
        task=task, token=start.token, written_by=start.token, manifests=("ab" * 32,)
    )
    (passed_on,) = sent(region.from_federation(kept), KeepSnapshots)
    assert passed_on.offered_step == 5
    for stale in (changed(kept, manifests=("cd" * 32,)), changed(kept, token=start.token.next())):
        assert not sent(region.from_federation(stale), KeepSnapshots)


def test_checkpoint_of_a_later_run_is_kept(connected: Region) -> None:
    """An old run must not replace the checkpoint of a newer one (simulator seed 9554)."""
    later = CheckpointRef(
        step=13, manifest="cd" * 32, size=1, token=Token(Epoch(1, 2), 1), committed_ms=1
    )
    task, out = connected.assign(move_spec(), checkpoint=later)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    assert sent(connected.checkpoint("n1", start, step=11), CheckpointVerdict)
    assert connected.run(task).checkpoint == later


KILL_FAILED = {"unkillable": "1", "lost": "1"}


def test_hardware_failure_excludes_the_node_and_retries(connected: Region) -> None:
    region = connected
    task, out = region.assign(move_spec())
    (start,) = sent(out, StartRun)
    region.report_running("n1", start)
    region.attach("n2")
    out = region.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
    assert len(sent(out, StartRun, "n2")) == 1
    assert region.run(task).attempts.excluded == ("n1",)
    (update, *_) = sent(out, RunUpdate)
    assert (update.state, update.excluded) == (RunState.QUEUED, ("n1",))


def test_a_report_of_an_earlier_state_changes_nothing(
    running: tuple[Region, str, StartRun],
) -> None:
    region, task, start = running
    late = AgentRunUpdate(task=task, token=start.token, state=RunState.STARTING)
    assert region.from_node("n1", late) == []
    assert region.run(task).state is RunState.RUNNING


def test_ended_run_reports_the_excluded_node(connected: Region) -> None:
    task, out = connected.assign(move_spec(), retries=0)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    out = connected.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
    assert not connected.run(task).is_live
    (update, *_) = sent(out, RunUpdate)
    assert update.excluded == ("n1",)


def test_missing_usage_of_an_earlier_placement_marks_the_end_incomplete(connected: Region) -> None:
    _, out = connected.assign(move_spec())
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.attach("n2")
    connected.sample("n1", start, 1)
    out = connected.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
    (retry,) = sent(out, StartRun, "n2")
    connected.report_running("n2", retry)
    connected.sample("n2", retry, 1, final=True)
    connected.report_ended("n2", retry)
    (end,) = connected.records("run_end")
    assert end["complete"] is False


# --- caps -----------------------------------------------------------------------------------------


def _billed(region: Region, meter: str) -> list[int]:
    return [r["quantity"] for r in region.records("usage") if r["meter"] == meter]


def test_earlier_placements_count_against_the_cap(connected: Region) -> None:
    task, out = connected.assign(move_spec(), budget_ms=30_000)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.sample("n1", start, 1, ms=2_000)
    out = connected.report_ended(
        "n1", start, exit_code=None, signal=9, evidence={Evidence.LOST: "1"}
    )
    (retry,) = sent(out, StartRun)
    connected.report_running("n1", retry)
    connected.sample("n1", retry, 1, ms=29_000)
    assert _billed(connected, "cpu.held_core_ms") == [2_000, 28_000]
    assert connected.run(task).billing.billed["cpu.held_core_ms"] == 30_000


def test_native_run_has_no_cap(connected: Region, spec: TaskSpec) -> None:
    (start,) = sent(_native(connected, spec), StartRun)
    connected.report_running("n1", start)
    assert sent(connected.sample("n1", start, 1, ms=3_000_000), StopRun) == []
    assert _billed(connected, "cpu.held_core_ms") == [3_000_000]


# --- native runs and operator requests ---


def test_native_run_needs_no_federation_and_is_not_reported(region: Region, spec: TaskSpec) -> None:
    region.attach("n1")
    out = _native(region, spec)
    assert [type(e) for e in out if isinstance(e, Reply)] == [Reply]
    (start,) = sent(out, StartRun)
    region.connect_federation()
    region.report_running("n1", start)
    out = region.report_ended("n1", start)
    assert sent(out, RunUpdate) == []
    assert region.core.runs.by_key == {}
    (end,) = region.records("run_end")
    assert (end["payer"], end["project"]) == ("eu", "eu")
    assert "grant_sha256" not in end


def test_an_evicted_guest_returns_to_the_federation(running: tuple[Region, str, StartRun]) -> None:
    region, task, start = running
    out = region.handle(
        EvictRun(correlation_id=5, task=task, reason="p", request_id="e", request_digest="d")
    )
    (stop,) = sent(out, StopRun)
    assert stop.outcome is Outcome.EVICTED
    out = region.report_ended(
        "n1", start, exit_code=None, signal=15, evidence={Evidence.STOPPED: "x"}
    )
    assert sent(out, StartRun) == []
    assert sent(out, RunUpdate)[0].outcome is Outcome.EVICTED


def test_eviction_of_an_unknown_task_is_not_found(connected: Region) -> None:
    event = EvictRun(correlation_id=5, task=NATIVE, reason="p", request_id="e", request_digest="d")
    (fail,) = [e for e in connected.handle(event) if isinstance(e, Fail)]
    assert fail.error.reason is Reason.NOT_FOUND


def adjust(
    region: Region, body: dict[str, Any], quantity: int, closed: RegionRank | None = None
) -> tuple[object, IntertieError | None]:
    """Adjust a usage record. Return the new record ID, or the error."""
    leaf = metering_records.seal(body, seq=17, recorded_ms=1, salt="0" * 32)
    n = 1 + len(region.records("adjustment"))
    event = AdjustUsage(
        correlation_id=3,
        original=leaf,
        run=f"projects/{body['project']}/tasks/{body['task']}@{body['run'].partition('.')[0]}",
        closed=closed,
        n=n,
        quantity=quantity,
        reason="agreed",
        request_id=f"a{n}",
        request_digest="d",
    )
    out = region.handle(event)
    created = [e.value for e in out if isinstance(e, Reply)]
    refused = [e.error for e in out if isinstance(e, Fail)]
    return created[0] if created else None, refused[0] if refused else None


def cpu_held(region: Region) -> dict[str, Any]:
    return next(r for r in region.records("usage") if r["meter"] == "cpu.held_core_ms")


def test_adjustment_cites_the_leaf_and_updates_the_billed_total(
    running: tuple[Region, str, StartRun],
) -> None:
    region, _, start = running
    region.sample("n1", start, 1)
    body = cpu_held(region)
    created, _ = adjust(region, body, -500)
    (adjustment,) = region.records("adjustment")
    assert created == adjustment["rid"] == f"{body['rid']}/adj/1"
    assert (adjustment["quantity"], adjustment["adjusts"]["seq"]) == (-500, 17)
    (run,) = region.core.runs.values()
    assert run.billing.billed["cpu.held_core_ms"] == body["quantity"] - 500


def test_adjustment_below_zero_or_above_the_cap_is_rejected(
    running: tuple[Region, str, StartRun],
) -> None:
    region, _, start = running
    region.sample("n1", start, 1)
    body = cpu_held(region)
    (run,) = region.core.runs.values()
    headroom = with_tolerance(region.now.utc_ms - run.request.queued_ms) - body["quantity"]
    for quantity, what in (
        (-body["quantity"] - 1, "more than the"),
        (headroom + 1, "its grant allows"),
    ):
        created, refused = adjust(region, body, quantity)
        assert created is None
        assert present(refused).reason is Reason.INVALID_FIELD
        assert what in str(refused)
    assert region.records("adjustment") == []
    assert adjust(region, body, -body["quantity"])[0]
    created, refused = adjust(region, body, -1)
    assert created is None
    assert "leaves -1 of cpu.held_core_ms" in str(refused)
    assert adjust(region, body, headroom)[0]


def test_metering_continues_after_a_negative_adjustment(
    running: tuple[Region, str, StartRun],
) -> None:
    region, _, start = running
    region.sample("n1", start, 1)
    body = cpu_held(region)
    assert adjust(region, body, -body["quantity"])[0]
    region.sample("n1", start, 2)
    (after,) = region.core.runs.values()
    assert after.billing.billed["cpu.held_core_ms"] == body["quantity"]


def test_adjustment_updates_the_row_of_a_closed_run(running: tuple[Region, str, StartRun]) -> None:
    region, _, start = running
    region.sample("n1", start, 1)
    body = cpu_held(region)
    (run,) = region.core.runs.values()
    del region.rows["run", run.key]
    region.restart()
    assert present(adjust(region, body, -1)[1]).reason is Reason.NOT_FOUND
    assert adjust(region, body, -7, closed=run)[0]
    assert (
        region.row(RegionRank, "done", run.key).billing.billed["cpu.held_core_ms"]
        == body["quantity"] - 7
    )


def test_adjustment_of_an_informational_meter_leaves_the_run_unchanged(
    running: tuple[Region, str, StartRun],
) -> None:
    region, _, start = running
    region.sample("n1", start, 1)
    (before,) = region.core.runs.values()
    used = next(r for r in region.records("usage") if r["meter"] == "mem.used_mib_ms")
    assert adjust(region, used, 10**15)[0]
    assert list(region.core.runs.values()) == [before]


def test_failure_classes_reach_the_federation(running: tuple[Region, str, StartRun]) -> None:
    region, _, start = running
    out = region.report_ended("n1", start, exit_code=None, signal=9, evidence={Evidence.OOM: "1"})
    (update,) = sent(out, RunUpdate)
    assert update.failure_class is FailureClass.OOM_HOST


def test_storage_and_egress_are_measured_and_capped_by_the_grant(connected: Region) -> None:
    caps = {"net.egress_bytes": 1_000, "storage.held_mib_ms": 1_024_000}
    (start,) = sent(connected.assign(move_spec(), caps=caps, budget_ms=60_000)[1], StartRun)
    connected.report_running("n1", start)
    for interval, disk_mib in enumerate((10, 1 << 20, 0), start=1):
        connected.sample("n1", start, interval, disk_bytes=disk_mib << 20, egress_total_bytes=2_500)
    usage = connected.records("usage")
    billed = {meter: [r["quantity"] for r in usage if r["meter"] == meter] for meter in caps}
    assert billed["net.egress_bytes"] == [1_000, 1_000, 500]
    assert billed["storage.held_mib_ms"] == [10_000, (start.disk >> 20) * 1_000]


@pytest.mark.parametrize(
    "evidence",
    [{Evidence.OOM: "node"}, start_evidence(StartFailure("hook", "EIO", "error executing hook"))],
)
def test_a_fault_of_the_node_that_a_tenant_can_cause_is_neither_blamed_nor_credited(
    connected: Region, evidence: dict[Evidence, str]
) -> None:
    (start,) = sent(connected.assign(move_spec(), retries=0)[1], StartRun)
    run_ms = 4_000 if Evidence.OOM in evidence else 0
    if run_ms:
        connected.report_running("n1", start)
        connected.sample("n1", start, 1, ms=run_ms, final=True)
    connected.report_ended("n1", start, exit_code=None, boot_ms=run_ms, evidence=evidence)
    run = connected.run(start.task)
    (failure,) = run.attempts.failures
    assert (failure.failure_class, failure.is_node_fault) == (FailureClass.ENVIRONMENT, True)
    assert run.billing.hardware_ms == 0


@pytest.mark.parametrize(
    ("evidence", "credit_ms"),
    [
        ({Evidence.NODE_DISK: "NO_SPACE"}, 2_000),
        ({Evidence.SELF_TEST: "no task can write"}, 2_000),
        ({Evidence.NODE_DISK: "NO_SPACE", Evidence.DISK: "over its limit"}, 0),
        ({Evidence.STAGING_SPACE: "its files do not fit"}, 0),
    ],
)
def test_a_full_disk_is_credited_unless_the_task_may_have_filled_it(
    connected: Region, evidence: dict[Evidence, str], credit_ms: int
) -> None:
    (start,) = sent(connected.assign(move_spec(), retries=0)[1], StartRun)
    connected.report_running("n1", start)
    connected.sample("n1", start, 1, ms=4_000, final=True)
    connected.report_ended("n1", start, exit_code=1, boot_ms=4_000, evidence=evidence)
    (end,) = connected.records("run_end")
    assert end.get("hardware_ms", 0) == credit_ms
    assert not connected.core.health.store.records


@pytest.mark.parametrize(
    "evidence", [Evidence.VOLUME, Evidence.SELF_TEST, Evidence.NODE_DISK, Evidence.STAGING_SPACE]
)
def test_a_fault_that_nodes_share_does_not_blame_the_task(
    connected: Region, evidence: Evidence
) -> None:
    (start,) = sent(connected.assign(move_spec(), retries=0)[1], StartRun)
    out = connected.report_ended("n1", start, exit_code=None, evidence={evidence: "down"})
    (failure,) = sent(out, RunUpdate)[-1].failures
    assert not repeated_signature([failure, changed(failure, node="n2")])
    assert not connected.core.health.store.records


def test_an_unavailable_volume_keeps_no_other_run_off_the_node(connected: Region) -> None:
    for _ in range(3):
        (start,) = sent(connected.assign(move_spec(), retries=0)[1], StartRun)
        connected.report_ended("n1", start, exit_code=None, evidence={Evidence.VOLUME: "down"})
    assert not connected.core.pool.backoffs.projects("n1")


@pytest.mark.parametrize(
    ("source", "hardware_ms"), [(EvidenceSource.DEVICE, 3_000), (EvidenceSource.LOG, 0)]
)
def test_only_a_verified_hardware_failure_is_credited(
    connected: Region, source: EvidenceSource, hardware_ms: int
) -> None:
    (start,) = sent(connected.assign(move_spec(), retries=0)[1], StartRun)
    connected.report_running("n1", start)
    connected.sample("n1", start, 1, ms=4_000, final=True)
    connected.checkpoint("n1", start, step=1, at_ms=1_000)
    found = Diagnosis(
        failure_class=FailureClass.HARDWARE, confidence=1, source=source, summary="ECC"
    )
    connected.report_ended("n1", start, exit_code=1, boot_ms=4_000, diagnosis=found)
    (end,) = connected.records("run_end")
    assert (end["lost_ms"], end.get("hardware_ms", 0)) == (3_000, hardware_ms)
    assert "unbilled_ms" not in end


@pytest.mark.parametrize(
    ("origin", "steps", "resumed_step", "fallback"),
    [
        ("eu", (5, 4), 0, "cd"),
        ("us", (5, 4), 5, "cd"),
        ("us", (5, 4), 4, "ef"),
        ("us", (5, 4), 0, None),
        ("us", (5, 0), 0, None),
        ("us", (5, 5), 5, None),
    ],
)
def test_snapshot_of_another_region_is_the_fallback_only_if_it_was_restored(
    connected: Region, origin: str, steps: tuple[int, int], resumed_step: int, fallback: str | None
) -> None:
    ref = CheckpointRef(
        step=steps[0],
        manifest="cd" * 32,
        size=1,
        token=Token(Epoch(1, 1), 1),
        committed_ms=1,
        previous=Snapshot(step=steps[1], manifests=("ef" * 32,), size=1),
    )
    source = CheckpointOrigin(task="", run=1, region=origin)
    task, out = connected.assign(
        move_spec(), epoch=Epoch(1, 2), checkpoint=ref, checkpoint_origin=source
    )
    out += connected.handle(ImportEnded(key=connected.run(task).key, snapshot=ref.snapshots[0]))
    (start,) = sent(out, StartRun)
    running = AgentRunUpdate(
        task=task,
        token=start.token,
        state=RunState.RUNNING,
        started_ms=connected.now.utc_ms,
        resumed_step=resumed_step,
    )
    connected.from_node("n1", running)
    connected.checkpoint("n1", start, step=6)
    previous = present(connected.run(task).checkpoint).previous
    assert (previous.manifests[0][:2] if previous else None) == fallback
