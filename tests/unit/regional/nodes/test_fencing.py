"""An abandoned placement keeps its resources until it is confirmed dead.

See docs/internals/guarantees.md, C3.
"""

import pytest

from intertie.base.values import changed
from intertie.formats.run_status import format_status
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome, RunState
from serverlib.model.agent_session import AckRun, AgentLease, AgentRunUpdate, StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import CancelRun, Offer, OfferRequest
from serverlib.runtime.effects import Tick
from tests.support.regional import CAPABILITY, Region, gpu_spec, gpus, move_spec, sent

KILL_FAILED = {Evidence.UNKILLABLE: "1", Evidence.LOST: "1"}
LEASE_EXPIRY_MS = 8_000


def _unfenced(region: Region) -> list[str]:
    return [key for kind, key in region.rows if kind == "unfenced"]


def _free(region: Region, node: str = "n1") -> int:
    free: int = region.core.pool.nodes[node].available().cpu
    return free


@pytest.fixture
def unreachable(connected: Region) -> tuple[Region, StartRun]:
    """A `move` run that was rescheduled after the lease of its unreachable node expired."""
    _, out = connected.assign(move_spec())
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.attach("n2")
    connected.detach("n1")
    connected.advance_ms(LEASE_EXPIRY_MS)
    connected.renew()
    assert len(sent(connected.handle(Tick()), StartRun, "n2")) == 1
    return connected, start


def test_unkillable_move_run_is_rescheduled_and_keeps_its_resources(connected: Region) -> None:
    task, out = connected.assign(move_spec())
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    before = _free(connected)
    connected.attach("n2")
    out = connected.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
    assert len(sent(out, StartRun, "n2")) == 1, "the run is rescheduled"
    assert connected.run(task).attempts.excluded == ("n1",)
    assert _free(connected) == before
    assert len(connected.core.pool.nodes["n1"].allocation.unfenced) == 1


def test_lease_is_withheld_until_the_abandoned_run_has_ended(
    unreachable: tuple[Region, StartRun],
) -> None:
    region, start = unreachable
    region.attach("n1", runs=[start])
    out = region.heartbeat("n1")
    assert not sent(out, AgentLease, "n1"), "the stop command may have been lost"
    assert [stop.token for stop in sent(out, StopRun, "n1")] == [start.token]
    region.report_ended("n1", start, signal=15, exit_code=None, evidence={Evidence.STOPPED: "1"})
    assert len(sent(region.heartbeat("n1"), AgentLease, "n1")) == 1


def test_unkillable_run_does_not_block_the_lease(unreachable: tuple[Region, StartRun]) -> None:
    region, start = unreachable
    region.attach("n1", runs=[start])
    stuck = AgentRunUpdate(
        task=start.task,
        token=start.token,
        state=RunState.STOPPING,
        evidence={Evidence.UNKILLABLE: "1"},
    )
    region.from_node("n1", stuck)
    assert len(sent(region.heartbeat("n1"), AgentLease, "n1")) == 1
    assert _unfenced(region), "its resources stay allocated"


def test_slowly_killed_run_frees_its_resources(connected: Region, spec: TaskSpec) -> None:
    (start,) = sent(connected.assign(spec)[1], StartRun)
    connected.report_running("n1", start)
    stopping = AgentRunUpdate(
        task=start.task,
        token=start.token,
        state=RunState.RUNNING,
        evidence={Evidence.UNKILLABLE: "1"},
    )
    connected.from_node("n1", stopping)
    assert connected.run(start.task).placement.unkillable
    connected.report_ended(
        "n1", start, exit_code=None, signal=9, evidence={Evidence.UNKILLABLE: "1"}
    )
    assert _unfenced(connected) == []
    assert _free(connected) == 4_000


def test_slow_exit_fails_no_task_and_no_device(region: Region) -> None:
    """A GPU's driver holds a helper process for 45 s after the program has succeeded."""
    region.attach("n1", capability=changed(CAPABILITY, devices=gpus(1)))
    region.connect_federation()
    task, out = region.assign(gpu_spec(1))
    (start,) = sent(out, StartRun)
    region.report_running("n1", start)
    waiting, _ = region.assign(gpu_spec(1))
    slow = {Evidence.UNKILLABLE: "1"}
    update = AgentRunUpdate(task=task, token=start.token, state=RunState.RUNNING, evidence=slow)
    region.from_node("n1", update)
    for _ in range(45):
        region.advance_ms(1_000)
        region.renew()
        region.heartbeat("n1")
        region.handle(Tick())

    out = region.report_ended("n1", start, exit_code=0, evidence=slow | {Evidence.LEFTOVERS: "1"})

    assert region.run(task).result.outcome is Outcome.SUCCEEDED
    assert [each.task for each in sent(out, StartRun, "n1")] == [waiting]


def test_unfenced_placement_survives_a_restart(connected: Region) -> None:
    (start,) = sent(connected.assign(move_spec())[1], StartRun)
    connected.report_running("n1", start)
    connected.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
    before = _free(connected)
    connected.restart()
    connected.connect_federation()
    out = connected.attach("n1")
    assert sent(out, StopRun) == [], "an unkillable run is not probed"
    assert _free(connected) == before < 4_000


def test_unkillable_stay_run_is_not_rescheduled_until_dead(
    connected: Region, spec: TaskSpec
) -> None:
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.attach("n2")
    for _ in range(2):  # The node repeats the report on each new session.
        out = connected.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
        assert sent(out, StartRun) == []
        assert sent(out, AckRun) == [], "the node must keep its record"
    run = connected.run(task)
    assert run.is_live
    assert "until it is confirmed dead" in format_status(run.conditions, None)
    out = connected.report_ended(
        "n1", start, exit_code=None, signal=9, evidence={Evidence.UNKILLABLE: "1"}
    )
    assert sent(out, AckRun)
    assert not connected.run(task).is_live


@pytest.mark.parametrize("boot", ["b1", "b2"])
def test_only_a_reboot_proves_an_unkillable_stay_run_dead(
    connected: Region, spec: TaskSpec, boot: str
) -> None:
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.attach("n2")
    connected.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
    out = connected.attach("n1", supervisor="k2", boot=boot)
    assert [retry.token > start.token for retry in sent(out, StartRun)] == [True] * (boot == "b2")
    assert connected.run(task).placement.unkillable is (boot == "b1")


def test_cancelled_unkillable_run_ends_and_stays_unfenced(
    connected: Region, spec: TaskSpec
) -> None:
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.from_federation(CancelRun(task=task, epoch=start.token.epoch, reason="enough"))
    connected.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
    assert not connected.run(task).is_live
    assert len(_unfenced(connected)) == 1


def test_only_a_reboot_releases_an_unkillable_placement(connected: Region) -> None:
    (start,) = sent(connected.assign(move_spec())[1], StartRun)
    connected.report_running("n1", start)
    connected.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
    connected.attach("n1", supervisor="k2")
    assert len(_unfenced(connected)) == 1
    connected.attach("n1", supervisor="k3", boot="b2")
    assert _unfenced(connected) == []
    assert _free(connected) == 4_000


def test_no_run_waits_for_what_an_unkillable_placement_holds(connected: Region) -> None:
    task, out = connected.assign(move_spec())
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    pool = connected.core.pool
    whole_node = changed(connected.run(task).resources, cpu=4_000)
    assert pool.capacity().fits(whole_node)

    connected.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
    assert not pool.capacity().fits(whole_node)
    asked = OfferRequest(id="o", resource_requests=(whole_node,), count=1, hold_ms=0)
    (offer,) = sent(connected.from_federation(asked), Offer)
    assert "could not be killed" in offer.refusal

    connected.attach("n1", supervisor="k2", boot="b2")
    assert pool.capacity().fits(whole_node)


def test_node_that_has_purged_an_unkillable_run_does_not_release_it(connected: Region) -> None:
    """Seed 326: a stop command crossed the acknowledgement, and a device was allocated twice."""
    (start,) = sent(connected.assign(move_spec())[1], StartRun)
    connected.report_running("n1", start)
    connected.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
    unknown = {Evidence.LOST: "the node has no such run"}
    connected.report_ended("n1", start, exit_code=None, evidence=unknown)
    assert len(_unfenced(connected)) == 1


def test_end_in_a_hello_is_acknowledged_only_with_its_evidence(
    unreachable: tuple[Region, StartRun],
) -> None:
    """An early acknowledgement lets the node delete its record of a live process (seed 6806)."""
    region, start = unreachable
    assert not sent(region.attach("n1", runs=[start], state=RunState.ENDED), AckRun)
    assert sent(region.report_ended("n1", start, exit_code=None, evidence=KILL_FAILED), AckRun)
    assert len(_unfenced(region)) == 1


def test_late_end_report_releases_the_placement(connected: Region) -> None:
    (start,) = sent(connected.assign(move_spec())[1], StartRun)
    connected.report_running("n1", start)
    connected.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
    connected.report_ended("n1", start, exit_code=None, signal=9)
    assert _unfenced(connected) == []


def test_placement_stays_unfenced_until_the_node_reports_its_end(
    unreachable: tuple[Region, StartRun],
) -> None:
    region, start = unreachable
    assert len(_unfenced(region)) == 1
    (stop,) = sent(region.attach("n1", runs=[start]), StopRun, "n1")
    assert stop.outcome is Outcome.SUPERSEDED
    assert _free(region) < 4_000
    region.report_ended("n1", start, exit_code=None, signal=9)
    assert _free(region) == 4_000
    assert _unfenced(region) == []


def test_unlisted_unfenced_placement_is_probed(unreachable: tuple[Region, StartRun]) -> None:
    region, start = unreachable
    (stop,) = sent(region.attach("n1"), StopRun, "n1")
    assert (stop.task, stop.token) == (start.task, start.token)
    assert _free(region) < 4_000
    region.report_ended("n1", start, exit_code=None, evidence={Evidence.LOST: "1"})
    assert _free(region) == 4_000


def test_supervisor_restart_releases_an_unlisted_placement(
    unreachable: tuple[Region, StartRun],
) -> None:
    region, _ = unreachable
    region.attach("n1", supervisor="k2")
    assert _free(region) == 4_000
    assert _unfenced(region) == []


def test_failed_kill_after_reconnect_keeps_the_placement_unfenced(
    unreachable: tuple[Region, StartRun],
) -> None:
    region, start = unreachable
    region.attach("n1", supervisor="k2", runs=[start])
    region.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
    region.attach("n1", supervisor="k3")
    assert len(_unfenced(region)) == 1
    assert _free(region) < 4_000


def test_devices_of_an_unfenced_placement_are_not_allocated(connected: Region) -> None:
    capability = changed(connected.core.pool.nodes["n1"].hello.capability, devices=gpus(1))
    connected.attach("n1", capability=capability)
    spec = gpu_spec(1)
    (start,) = sent(connected.assign(spec, retries=0)[1], StartRun)
    connected.report_running("n1", start)
    connected.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
    assert connected.core.pool.nodes["n1"].free_devices() == []
    task, out = connected.assign(spec)
    assert sent(out, StartRun) == []
    assert connected.run(task).state is RunState.QUEUED
