"""After a restore, no run starts or ends twice, and live runs continue."""

from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.run_update import RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome, RunState
from regional.domain.effects import ReconnectNodes, RejectNode
from regional.domain.events import CreateNative, NoFederation, RestoreDetected
from regional.domain.rows import RESTORED, SINGLETON_KEY
from regional.domain.runs.restore_status import RestoreMarker
from serverlib.model.agent_session import AckRun, AckUsage, StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import CancelRun
from tests.support.regional import (
    Backup,
    Region,
    gpu_spec,
    gpus,
    move_spec,
    sent,
)

MARK = (RESTORED, SINGLETON_KEY)
NATIVE = "projects/eu/tasks/03-01890000-0000-7000-8000-0000000000ff"


@pytest.fixture
def waiting(connected: Region) -> tuple[Region, str, Backup]:
    """A region whose only node is disconnected, a queued run, and a backup of that state."""
    connected.assign(move_spec())
    connected.detach("n1")
    task, _ = connected.assign(move_spec())
    return connected, task, Backup(connected)


def test_no_run_starts_before_replay_and_resync(waiting: tuple[Region, str, Backup]) -> None:
    region, task, backup = waiting
    backup.restore()
    assert not sent(region.attach("n2"), StartRun)
    region.advance_ms(600_000)
    assert not sent(region.heartbeat("n2"), StartRun)
    assert region.run(task).state is RunState.QUEUED, "it is not evicted as unschedulable"
    assert not sent(region.connect_federation(), StartRun), "the log is not replayed yet"
    backup.replay([])
    assert MARK in region.rows
    assert any(isinstance(effect, ReconnectNodes) for effect in region.renew())
    assert MARK not in region.rows
    assert sent(region.attach("n2"), StartRun)


def test_run_that_ended_after_the_backup_gets_no_second_end_record(
    waiting: tuple[Region, str, Backup],
) -> None:
    region, task, backup = waiting
    starts = {start.task: start for start in sent(region.attach("n2"), StartRun)}
    region.report_running("n2", starts[task])
    region.sample("n2", starts[task], 1, final=True)
    region.report_ended("n2", starts[task])
    records = backup.restore()
    backup.replay(records)
    out = region.connect_federation()
    (update,) = [u for u in sent(out, RunUpdate) if u.task == task]
    assert (update.state, update.outcome) == (RunState.ENDED, Outcome.SUCCEEDED)
    assert not region.records("run_end")
    assert not [start for start in sent(region.attach("n2"), StartRun) if start.task == task]


def test_live_run_continues_with_billing_from_the_log(waiting: tuple[Region, str, Backup]) -> None:
    region, task, backup = waiting
    (start,) = [o for o in sent(region.attach("n2"), StartRun) if o.task == task]
    region.report_running("n2", start)
    region.sample("n2", start, 1)
    region.sample("n2", start, 2)
    billed = region.run(task).billing.billed
    records = backup.restore()
    out = region.attach("n2", runs=[start])
    assert not sent(out, StopRun), "it may be newer than the backup"
    assert not region.core.pool.nodes["n2"].is_schedulable, "it has unknown runs"
    backup.replay(records)
    out = region.connect_federation() + region.attach("n2", runs=[start])
    assert not sent(out, StopRun)
    region.sample("n2", start, 2)  # It was not recorded, so the node still has it.
    run = region.run(task)
    assert (run.node, run.token, run.placement.intervals, run.billing.billed) == (
        "n2",
        start.token,
        2,
        billed,
    )
    region.sample("n2", start, 3, final=True)
    region.report_ended("n2", start, boot_ms=3_000)
    assert region.run(task).result.outcome is Outcome.SUCCEEDED
    assert [r["boot_ms"] for r in region.records("run_end")] == [3_000]


def test_recovered_run_is_metered_after_the_runs_that_left_its_node(
    waiting: tuple[Region, str, Backup],
) -> None:
    """Usage records stay in order after a restore, even with a wrong node clock (seed 1336)."""
    region, task, backup = waiting
    other, _ = region.assign(move_spec())
    starts = {start.task: start for start in sent(region.attach("n2"), StartRun)}
    for start in starts.values():
        region.report_running("n2", start)
    region.sample("n2", starts[other], 1, final=True)
    region.report_ended("n2", starts[other])
    records = backup.restore()
    backup.replay(records)
    (until_ms,) = {record["end_ms"] for record in records if record["kind"] == "usage"}
    assert region.run(task).billing.metered_until_ms == until_ms


def test_superseded_run_never_starts(waiting: tuple[Region, str, Backup]) -> None:
    region, task, backup = waiting
    backup.restore()
    backup.replay([])
    region.connect_federation(lease_ms=0)
    epoch = region.run(task).token.epoch
    region.from_federation(CancelRun(task=task, epoch=epoch, reason="replaced", superseded=True))
    region.renew()
    assert not [start for start in sent(region.attach("n2"), StartRun) if start.task == task]
    assert region.run(task).result.outcome is Outcome.SUPERSEDED


def test_missing_run_is_reconciled_only_after_the_resync(connected: Region, spec: TaskSpec) -> None:
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    backup = Backup(connected)
    backup.restore()
    assert not sent(connected.attach("n1", supervisor="k2"), StartRun)
    assert connected.run(task).state is RunState.RUNNING, "it is not abandoned"
    backup.replay([])
    connected.connect_federation()
    assert sent(connected.attach("n1", supervisor="k2"), StartRun), "the lost run is retried"


def test_end_of_an_unknown_placement_is_not_acknowledged_early(
    waiting: tuple[Region, str, Backup],
) -> None:
    """The node keeps the end until the region has found the run."""
    region, task, backup = waiting
    (start,) = [o for o in sent(region.attach("n2"), StartRun) if o.task == task]
    region.report_running("n2", start)
    records = backup.restore()
    region.attach("n2", runs=[start])
    assert not sent(region.report_ended("n2", start), AckRun)
    backup.replay(records)
    region.connect_federation()
    region.attach("n2", runs=[start], state=RunState.ENDED)
    assert sent(region.report_ended("n2", start), AckRun)
    assert region.run(task).result.outcome is Outcome.SUCCEEDED


def test_samples_wait_on_the_node_until_the_log_was_read(connected: Region, spec: TaskSpec) -> None:
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    backup = Backup(connected)
    connected.sample("n1", start, 1)
    records = backup.restore()
    connected.attach("n1", runs=[start])
    for number in (1, 2):
        assert not sent(connected.sample("n1", start, number), AckUsage)
    assert connected.run(task).placement.intervals == 0
    backup.replay(records)
    assert connected.run(task).placement.intervals == 1
    connected.connect_federation()
    assert MARK not in connected.rows
    assert not sent(connected.sample("n1", start, 3), AckUsage), "sample 2 is still on the node"
    connected.attach("n1", runs=[start])
    for number in (1, 2, 3):
        connected.sample("n1", start, number)
    assert connected.run(task).placement.intervals == 3
    assert not connected.run(task).billing.usage_lost


def submit_native(region: Region, spec: TaskSpec) -> None:
    common: dict[str, Any] = {"principal": "op-1", "request_id": "n", "request_digest": "d"}
    region.handle(CreateNative(correlation_id=1, task=NATIVE, spec=spec, **common))


def test_new_native_runs_start_during_the_restore(connected: Region, spec: TaskSpec) -> None:
    Backup(connected).restore()
    connected.handle(RestoreDetected(correlation_id=1, size=-1))
    connected.confirm_restore()
    submit_native(connected, spec)
    assert sent(connected.attach("n2"), StartRun)


@pytest.mark.parametrize("has_run", [False, True])
def test_native_run_in_the_backup_starts_only_if_it_has_not_run(
    connected: Region, spec: TaskSpec, has_run: bool
) -> None:
    connected.detach("n1")
    submit_native(connected, spec)
    backup = Backup(connected)
    if has_run:
        (start,) = sent(connected.attach("n1"), StartRun)
        connected.report_running("n1", start)
        connected.sample("n1", start, 1, final=True)
        connected.report_ended("n1", start)
    records = backup.restore()
    connected.handle(RestoreDetected(correlation_id=1, size=-1))
    connected.confirm_restore()
    connected.restart()
    assert not sent(connected.attach("n1"), StartRun)
    out = backup.replay(records) + connected.connect_federation() + connected.attach("n1")
    assert bool(sent(out, StartRun)) is not has_run


def test_unmarked_restore_is_detected_from_the_log(waiting: tuple[Region, str, Backup]) -> None:
    region, _, backup = waiting
    backup.restore()
    del region.rows[MARK]
    region.restart()
    region.handle(RestoreDetected(correlation_id=1, size=7))
    region.handle(RestoreDetected(correlation_id=2, size=9))
    marker = region.rows[MARK]
    assert isinstance(marker, RestoreMarker)
    assert marker.size == 7, "the earlier position is kept"
    region.connect_federation()
    assert not sent(region.attach("n2"), StartRun)


def test_standalone_region_finishes_the_restore_unless_it_has_guests(
    connected: Region, spec: TaskSpec
) -> None:
    Backup(connected).restore()
    connected.handle(NoFederation())
    assert MARK not in connected.rows
    connected.connect_federation()
    connected.assign(spec)
    submit_native(connected, spec)
    Backup(connected).restore()
    connected.handle(RestoreDetected(correlation_id=1, size=-1))
    connected.confirm_restore()
    connected.handle(NoFederation())
    assert MARK in connected.rows, "the backup has guest runs"
    assert [start.task for start in sent(connected.attach("n1"), StartRun)] == [NATIVE]


def test_lost_samples_do_not_block_later_ones(connected: Region, spec: TaskSpec) -> None:
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    backup = Backup(connected)
    connected.sample("n1", start, 1)
    backup.restore()
    backup.replay([])
    connected.connect_federation()
    connected.attach("n1", runs=[start])
    assert sent(connected.sample("n1", start, 2), AckUsage)
    assert connected.run(task).billing.usage_lost
    assert not sent(connected.sample("n1", start, 4), AckUsage), "once only"


def test_sample_of_an_unknown_run_is_not_acknowledged(connected: Region, spec: TaskSpec) -> None:
    backup = Backup(connected)
    (start,) = sent(connected.assign(spec)[1], StartRun)
    backup.restore()
    connected.attach("n1", runs=[start])
    assert not sent(connected.sample("n1", start, 1), AckUsage)


def test_replayed_placement_is_bound_to_the_machine_that_lists_it(
    waiting: tuple[Region, str, Backup],
) -> None:
    region, task, backup = waiting
    (start,) = [o for o in sent(region.attach("n2"), StartRun) if o.task == task]
    backup.replay(backup.restore())
    region.connect_federation()
    region.attach("n2", runs=[start])
    region.detach("n2")
    out = region.attach("n2", boot="b2", machine="m2")
    assert out == [RejectNode(node="n2", session_id=region.sessions["n2"], run=task)]


def test_replayed_placement_blocks_all_devices_of_its_node(connected: Region) -> None:
    capability = changed(connected.core.pool.nodes["n1"].hello.capability, devices=gpus(2))
    connected.assign(gpu_spec(1))
    backup = Backup(connected)
    (start,) = sent(connected.attach("n1", capability=capability), StartRun)
    backup.replay(backup.restore())
    connected.connect_federation()
    connected.attach("n1", capability=capability, runs=[start])
    assert not sent(connected.assign(gpu_spec(1))[1], StartRun)
    assert sent(connected.report_ended("n1", start), StartRun)


def test_placement_reported_after_the_hello_is_adopted(region: Region, spec: TaskSpec) -> None:
    region.connect_federation()
    task, _ = region.assign(spec)
    backup = Backup(region)
    (start,) = sent(region.attach("n2"), StartRun)
    backup.restore()
    backup.replay([])
    region.attach("n1")
    region.attach("n2")
    region.report_running("n2", start)
    assert not sent(region.connect_federation(), StartRun)
    assert region.run(task).node == "n2"


@pytest.mark.parametrize(
    ("evidence", "expected"),
    [({}, [Outcome.CANCELLED]), ({Evidence.UNKILLABLE: "1", Evidence.LOST: "1"}, [])],
)
def test_lost_placement_is_cancelled_only_after_it_is_killed(
    connected: Region, spec: TaskSpec, evidence: dict[Evidence, str], expected: list[Outcome]
) -> None:
    connected.detach()
    task, _ = connected.assign(spec)
    backup = Backup(connected)
    (start,) = sent(connected.attach(), StartRun)
    connected.report_running("n1", start)
    backup.restore()
    backup.replay([])
    connected.connect_federation()
    out = connected.from_federation(CancelRun(task=task, epoch=start.token.epoch, reason="enough"))
    assert not sent(out + connected.attach(runs=[start]), RunUpdate)
    out = connected.report_ended("n1", start, exit_code=None, evidence=evidence)
    assert [update.outcome for update in sent(out, RunUpdate)] == expected


def test_withheld_end_is_reported_once_its_run_is_given_up(
    waiting: tuple[Region, str, Backup],
) -> None:
    """The report names the run's last saves, which have replaced those that the task knows."""
    region, task, backup = waiting
    backup.restore()
    backup.replay([])
    region.connect_federation()
    token = region.run(task).token
    cancel = CancelRun(task=task, epoch=token.epoch, reason="superseded", superseded=True)
    assert not sent(region.from_federation(cancel), RunUpdate)

    (update,) = sent(region.from_federation(cancel), RunUpdate)
    assert (update.task, update.state) == (task, RunState.ENDED)
