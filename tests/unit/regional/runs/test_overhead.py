"""Time without a process is billed after an allowance, once, and counts against a run's limits."""

from collections.abc import Sequence

import pytest

from intertie.base.values import changed
from intertie.billing.metering import canonical
from intertie.billing.metering.audit.auditor import Auditor
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Gang, RunSpec, TaskSpec
from intertie.model.states import FailureClass, Outcome, RunState
from intertie.model.task import CheckpointRef
from intertie.model.token import Epoch, Token
from regional.domain.events import CreateNative
from serverlib.model.agent_session import AgentRunUpdate, StartRun, StopRun
from serverlib.model.federation_session import CancelRun, GrantRenewal, GrantRequest
from serverlib.rules.failure.recovery import plan_recovery
from serverlib.runtime.effects import Tick
from tests.support.regional import Backup, Region, move_spec, sent
from tests.unit.regional.restore.test_restore import NATIVE


def wait(region: Region, seconds: int, nodes: Sequence[str] = ("n1",)) -> list[object]:
    """Let time pass, with a heartbeat of each node every second."""
    out: list[object] = []
    for _ in range(seconds):
        region.advance_ms(1_000)
        if region.session_id:
            region.renew()
        for node in nodes:
            out += region.heartbeat(node)
        out += region.handle(Tick())
    return out


def end_unstarted(region: Region, start: StartRun, **evidence: str) -> list[object]:
    region.sample("n1", start, 1, ms=0, final=True)
    return region.report_ended("n1", start, exit_code=None, boot_ms=0, evidence=evidence)


def billed_s(region: Region) -> float:
    """Return the billed seconds of one core, after checking the records as a verifier does."""
    auditor, usage = Auditor("eu"), region.records("usage")
    for seq, body in enumerate([*usage, *region.records("run_end")]):
        sealed = {"seq": seq, "recorded_ms": region.now.utc_ms, "salt": "0" * 32}
        auditor.feed(seq, canonical.encode(body | sealed))
    assert not auditor.finish().listed
    return sum(int(r["quantity"]) for r in usage if r["meter"] == "cpu.held_core_ms") / 1_000


def with_timeout(seconds: int) -> TaskSpec:
    return TaskSpec(run=RunSpec(command=("true",), timeout=seconds * 1_000))


@pytest.mark.parametrize(
    ("staging_s", "upload_s", "overhead_s"), [(50, 5, 0), (135, 0, 75), (50, 25, 15), (70, 9, 19)]
)
def test_staging_and_uploading_share_the_allowance(
    connected: Region, spec: TaskSpec, staging_s: int, upload_s: int, overhead_s: int
) -> None:
    (start,) = sent(connected.assign(spec)[1], StartRun)
    wait(connected, staging_s)
    connected.report_running("n1", start)
    connected.sample("n1", start, 1, ms=3_000, final=True)
    wait(connected, upload_s)
    (update,) = sent(connected.report_ended("n1", start, boot_ms=3_000), RunUpdate)
    assert billed_s(connected) == update.run_ms / 1_000 == 3 + overhead_s
    (end,) = connected.records("run_end")
    assert end["complete"]
    assert end["useful_ms"] == update.useful_ms == 3_000
    assert end.get("staging_ms", 0) == update.billed_staging_ms == overhead_s * 1_000
    assert update.staging_ms >= staging_s * 1_000


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_staging_that_fails_or_is_cancelled_is_billed(
    connected: Region, spec: TaskSpec, is_cancelled: bool
) -> None:
    (start,) = sent(connected.assign(spec)[1], StartRun)
    wait(connected, 77)
    if is_cancelled:
        connected.from_federation(CancelRun(task=start.task, epoch=start.token.epoch, reason="x"))
    end_unstarted(connected, start, staging_user="the build failed")
    assert billed_s(connected) == 17
    assert "hardware_ms" not in connected.records("run_end")[0]


def test_a_timeout_stops_staging(connected: Region) -> None:
    (start,) = sent(connected.assign(with_timeout(5))[1], StartRun)
    assert not sent(wait(connected, 64), StopRun)
    assert sent(wait(connected, 1), StopRun)
    (update,) = sent(end_unstarted(connected, start, stopped="1"), RunUpdate)
    assert (update.outcome, update.failure_class) == (Outcome.TIMED_OUT, FailureClass.TIME_LIMIT)
    assert billed_s(connected) == 5


def test_billed_staging_shortens_the_time_of_the_process(connected: Region) -> None:
    (start,) = sent(connected.assign(with_timeout(30))[1], StartRun)
    wait(connected, 80)
    connected.report_running("n1", start)
    assert not sent(wait(connected, 9), StopRun)
    (stop,) = sent(wait(connected, 1), StopRun)
    assert stop.outcome is Outcome.TIMED_OUT


def test_staging_asks_for_renewals_and_stops_when_the_budget_is_used_up(
    connected: Region, spec: TaskSpec
) -> None:
    (start,) = sent(connected.assign(spec, budget_ms=30_000)[1], StartRun)
    assert sent(wait(connected, 70), GrantRequest)
    connected.from_federation(GrantRenewal(task=start.task, epoch=Epoch(1, 1), budget_ms=50_000))
    assert not sent(wait(connected, 29), StopRun)
    assert sent(wait(connected, 1), StopRun)
    (update,) = sent(end_unstarted(connected, start, stopped="1"), RunUpdate)
    assert (update.failure_class, billed_s(connected)) == (FailureClass.BUDGET, 40)


def test_an_upload_is_stopped_when_the_budget_is_used_up(connected: Region, spec: TaskSpec) -> None:
    (start,) = sent(connected.assign(spec, budget_ms=30_000)[1], StartRun)
    connected.report_running("n1", start)
    connected.sample("n1", start, 1, ms=0, final=True)
    assert sent(wait(connected, 90), StopRun)


@pytest.mark.parametrize(("run", "overhead_s"), [(3, 0), (4, 49)])
def test_only_the_first_runs_of_a_task_get_the_allowance(
    connected: Region, spec: TaskSpec, run: int, overhead_s: int
) -> None:
    (start,) = sent(connected.assign(spec, epoch=Epoch(1, run))[1], StartRun)
    wait(connected, 50)
    end_unstarted(connected, start, staging_transient="timed out")
    assert billed_s(connected) == overhead_s


def test_a_retry_in_the_region_does_not_renew_the_allowance(connected: Region) -> None:
    (first,) = sent(connected.assign(move_spec())[1], StartRun)
    wait(connected, 50)
    (second,) = sent(end_unstarted(connected, first, lost="1"), StartRun)
    wait(connected, 50)
    (update,) = sent(end_unstarted(connected, second, staging_user="the build failed"), RunUpdate)
    assert billed_s(connected) == 40
    assert (update.staging_ms, update.billed_staging_ms, update.lost_ms) == (100_000, 40_000, 0)


@pytest.mark.parametrize("restarts", ["agent", "region"])
def test_billing_continues_after_a_restart_and_skips_the_outage(
    connected: Region, spec: TaskSpec, restarts: str
) -> None:
    (start,) = sent(connected.assign(spec)[1], StartRun)
    wait(connected, 71)
    if restarts == "agent":
        connected.detach("n1")
    else:
        connected.restart()
    connected.advance_ms(4_000)
    connected.connect_federation()
    connected.attach("n1", runs=[start], state=RunState.STAGING)
    wait(connected, 5)
    end_unstarted(connected, start, staging_user="the build failed")
    assert billed_s(connected) == 16


def test_a_restored_region_continues_from_its_log(connected: Region, spec: TaskSpec) -> None:
    (start,) = sent(connected.assign(spec)[1], StartRun)
    wait(connected, 61)
    backup = Backup(connected)
    wait(connected, 20)
    pending = {key: row for key, row in connected.rows.items() if key[0] == "pending"}
    backup.replay(backup.restore())
    connected.rows |= pending
    connected.connect_federation()
    connected.attach("n1", runs=[start], state=RunState.STAGING)
    wait(connected, 5)
    connected.report_running("n1", start)
    connected.sample("n1", start, 1, ms=3_000, final=True)
    connected.report_ended("n1", start, boot_ms=3_000)
    assert billed_s(connected) == connected.run(start.task).run_ms / 1_000 == 29


def test_waiting_for_the_node_is_not_billed(connected: Region, spec: TaskSpec) -> None:
    (start,) = sent(connected.assign(spec)[1], StartRun)
    update = AgentRunUpdate(task=start.task, token=start.token, state=RunState.STARTING)
    connected.from_node("n1", update)
    wait(connected, 100)
    assert billed_s(connected) == 0


def test_waiting_for_an_unreachable_rank_is_not_billed(connected: Region, spec: TaskSpec) -> None:
    connected.attach("n2")
    connected.assign(changed(spec, gang=Gang(nodes=2)))
    wait(connected, 61, ("n1", "n2"))
    connected.detach("n2")
    wait(connected, 100)
    assert billed_s(connected) == 2


def test_the_owner_does_not_pay_for_staging(connected: Region) -> None:
    request = CreateNative(
        correlation_id=1,
        task=NATIVE,
        spec=with_timeout(5),
        principal="p",
        request_id="r",
        request_digest="d",
    )
    assert sent(connected.handle(request), StartRun)
    assert not sent(wait(connected, 100), StopRun)
    assert not connected.records("usage")


def test_waiting_for_an_unreachable_input_is_not_billed(connected: Region, spec: TaskSpec) -> None:
    (start,) = sent(connected.assign(spec)[1], StartRun)
    wait(connected, 70)
    progress = StagingProgress(ProgressStep.WAITING_FOR_INPUT, "data[0]")
    staging = AgentRunUpdate(
        task=start.task, token=start.token, state=RunState.STAGING, progress=progress
    )
    connected.from_node("n1", staging)
    wait(connected, 15)
    (update,) = sent(end_unstarted(connected, start, input="west is unreachable"), RunUpdate)
    assert (update.outcome, update.failure_class) == (Outcome.EVICTED, FailureClass.UPSTREAM)
    assert billed_s(connected) == 10


@pytest.mark.parametrize(
    ("number", "uncounted", "follows_reclaim", "expected_s"),
    [
        (3, 2, True, 0),
        (4, 0, False, 49),
        (4, 2, False, 0),
        (6, 2, False, 49),
        (4, 3, True, 20),
        (100, 31, True, 20),
        (101, 31, True, 49),
    ],
)
def test_a_reclaim_renews_the_allowance_but_not_for_builds_or_forever(
    connected: Region,
    spec: TaskSpec,
    number: int,
    uncounted: int,
    follows_reclaim: bool,
    expected_s: int,
) -> None:
    _, out = connected.assign(
        spec, epoch=Epoch(1, number), follows_reclaim=follows_reclaim, uncounted_runs=uncounted
    )
    (start,) = sent(out, StartRun)
    staging = AgentRunUpdate(task=start.task, token=start.token, state=RunState.STAGING)
    for step, seconds in ((ProgressStep.BUILDING, 20), (ProgressStep.DOWNLOADING, 30)):
        connected.from_node("n1", changed(staging, progress=StagingProgress(step)))
        wait(connected, seconds)
    end_unstarted(connected, start, staging_user="an input is missing")
    assert billed_s(connected) == expected_s


@pytest.mark.parametrize(
    ("number", "evidence", "credited_s"),
    [
        (1, {"site_network": "the proxy is down"}, 20),
        (1, {"site_network": "the proxy is down", "build_ms": "15000"}, 5),
        (4, {"site_network": "the proxy is down"}, 0),
        (1, {"staging_transient": "the task's server is down"}, 0),
    ],
)
def test_an_outage_of_the_site_is_credited_but_not_for_builds_or_forever(
    connected: Region, spec: TaskSpec, number: int, evidence: dict[str, str], credited_s: int
) -> None:
    (start,) = sent(connected.assign(spec, epoch=Epoch(1, number))[1], StartRun)
    wait(connected, 80)
    end_unstarted(connected, start, **evidence)
    assert billed_s(connected) >= 20
    (end,) = connected.records("run_end")
    assert end.get("hardware_ms", 0) == credited_s * 1_000


@pytest.mark.parametrize(("number", "credited_ms"), [(1, 4_000), (4, 0)])
def test_a_command_that_fails_in_an_outage_is_free(
    connected: Region, spec: TaskSpec, number: int, credited_ms: int
) -> None:
    (start,) = sent(connected.assign(spec, epoch=Epoch(1, number))[1], StartRun)
    connected.report_running("n1", start)
    connected.sample("n1", start, 1, ms=4_000, final=True)
    evidence = {"site_network": "the proxy is down"}
    connected.report_ended("n1", start, exit_code=1, boot_ms=4_000, evidence=evidence)
    (end,) = connected.records("run_end")
    assert end.get("hardware_ms", 0) == credited_ms
    (failure,) = connected.run(start.task).attempts.failures
    recovery = plan_recovery(failure, spec, 0, lambda _: False)
    assert recovery.is_free
    assert recovery.spec == changed(spec, requires=("reaches_proxy",))


@pytest.mark.parametrize(
    ("size", "field", "follows_reclaim", "expected_s"),
    [
        (1 << 30, "checkpoint", True, 20),
        (1 << 29, "checkpoint", True, 80),
        (1 << 40, "checkpoint", True, 20),  # The disk has 1 GiB.
        (1 << 30, "data[0]", True, 140),
        (1 << 30, "checkpoint", False, 140),
    ],
)
def test_the_restore_after_a_reclaim_is_free_within_a_cap(
    connected: Region, spec: TaskSpec, size: int, field: str, follows_reclaim: bool, expected_s: int
) -> None:
    saved = CheckpointRef(
        step=1, manifest="ab" * 32, size=size, token=Token(Epoch(1, 1), 1), committed_ms=1
    )
    _, out = connected.assign(
        spec, epoch=Epoch(1, 2), follows_reclaim=follows_reclaim, checkpoint=saved
    )
    (start,) = sent(out, StartRun)
    staging = AgentRunUpdate(task=start.task, token=start.token, state=RunState.STAGING)
    progress = StagingProgress(ProgressStep.DOWNLOADING, field)
    connected.from_node("n1", changed(staging, progress=progress))
    wait(connected, 200)
    end_unstarted(connected, start, staging_user="an input is missing")
    assert billed_s(connected) == expected_s
