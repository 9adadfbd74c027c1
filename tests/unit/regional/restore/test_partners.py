"""A restored region resyncs with each federation separately, and a dead partner holds no node."""

from dataclasses import dataclass
from typing import Any, cast

import pytest

from intertie.base.values import changed
from intertie.model.lending import Lending
from intertie.model.partners import Partner
from intertie.model.run_update import RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome, RunState
from intertie.model.token import Epoch, Token
from regional.domain.effects import ReconnectNodes
from regional.domain.events import (
    AddPartner,
    FederationConnected,
    FederationMessage,
    LeavePartner,
    LogReplayed,
    RemoveNode,
    RemovePartner,
    RenewalSent,
    RestoreDetected,
    SetLending,
)
from regional.domain.rows import RESTORED
from serverlib.model.agent_session import AckRun, AckUsage, StartRun, StopRun
from serverlib.model.federation_session import LastSeenRun, LeaseGrant, ResyncDone
from serverlib.runtime.effects import Fail, Tick
from tests.support.regional import CAPABILITY, TIMING, Backup, Region, sent, task_name

SESSION = 900
GUEST = task_name(1).replace("/vision/", "/vision.east/")
REQUEST: dict[str, Any] = {"correlation_id": 1, "request_id": "r", "request_digest": "d"}
LOST = {"exit_code": None, "started_ms": 0, "evidence": {"lost": "1"}}


@dataclass
class Lab:
    """A region with one node, and a task that needs all of that node."""

    region: Region
    spec: TaskSpec

    def from_partner(self, message: Any) -> list[object]:
        return self.region.handle(FederationMessage(session_id=SESSION, message=message))

    def connect_partner(self) -> None:
        region = self.region
        region.handle(FederationConnected(session_id=SESSION, replica="fed-1", federation="east"))
        region.handle(RenewalSent(seq=1, sent_ns=region.now_ns, federation="east"))
        self.from_partner(LeaseGrant(seq=1, lease_ms=20_000))

    def assign_guest(self, **changes: Any) -> list[object]:
        own_session = self.region.session_id
        self.region.session_id = SESSION
        _, out = self.region.assign(self.spec, GUEST, **changes)
        self.region.session_id = own_session
        return out

    def start_guest(self) -> StartRun:
        (start,) = sent(self.assign_guest(), StartRun)
        self.region.report_running("n1", start)
        return start

    def restore(self, backup: Backup) -> None:
        backup.restore()
        self.region.handle(RestoreDetected(correlation_id=1, size=-1))
        self.region.confirm_restore()

    def resync_own(self) -> None:
        self.region.handle(LogReplayed(correlation_id=1, known_runs={}))
        self.region.connect_federation()

    def resync_partner(self, lost: StartRun | None = None, node: str = "n1") -> None:
        self.region.handle(LogReplayed(correlation_id=1, known_runs={}, federation="east"))
        self.connect_partner()
        if lost is not None:
            self.assign_guest(last_seen=LastSeenRun(token=lost.token, accepted=True, nodes=(node,)))
        self.from_partner(ResyncDone(inventory_id=0))

    def attach(
        self, start: StartRun | None = None, state: RunState = RunState.RUNNING
    ) -> list[object]:
        return self.region.attach("n1", runs=[start] if start else [], state=state)

    def wait(self, ms: int) -> list[object]:
        self.region.advance_ms(ms)
        return self.region.handle(Tick())

    def starts_own_task(self) -> bool:
        self.region.renew()
        return bool(sent(self.region.assign(self.spec)[1], StartRun))


@pytest.fixture
def lab(connected: Region, spec: TaskSpec) -> Lab:
    connected.handle(AddPartner(partner=Partner(name="east", region="west"), **REQUEST))
    lab = Lab(connected, changed(spec, resources=changed(spec.resources, cpu=CAPABILITY.cpu)))
    lab.connect_partner()
    return lab


def _reconnects(out: list[object]) -> bool:
    return any(isinstance(effect, ReconnectNodes) for effect in out)


def test_newer_guest_is_stopped_only_when_its_partner_is_overdue(lab: Lab) -> None:
    backup = Backup(lab.region)
    start = lab.start_guest()
    lab.restore(backup)
    lab.resync_own()
    assert not _reconnects(lab.wait(TIMING.partner_wait_ms - 1))
    assert not sent(lab.attach(start), StopRun)
    assert _reconnects(lab.wait(1))
    assert sent(lab.attach(start), StopRun)
    out = lab.region.sample("n1", start, 1) + lab.region.report_ended("n1", start)
    assert not sent(out, AckUsage) + sent(out, AckRun), "the partner may return"
    assert lab.starts_own_task()

    lab.resync_partner(start)
    lab.attach(start, RunState.ENDED)
    lab.region.sample("n1", start, 1)
    (*_, update) = sent(lab.region.report_ended("n1", start), RunUpdate)
    assert update.outcome is Outcome.SUCCEEDED
    assert len(lab.region.records("run_end")) == 1


def test_node_with_a_newer_guest_gets_no_other_work(lab: Lab) -> None:
    backup = Backup(lab.region)
    start = lab.start_guest()
    lab.restore(backup)
    lab.resync_own()
    lab.attach(start)
    assert not lab.starts_own_task()


def test_partner_that_resyncs_in_time_keeps_its_run_without_the_own_federation(lab: Lab) -> None:
    backup = Backup(lab.region)
    start = lab.start_guest()
    lab.restore(backup)
    lab.attach(start)
    lab.resync_partner(start)
    assert not sent(lab.attach(start), StopRun)
    assert sent(lab.region.report_ended("n1", start), AckRun)
    assert not _reconnects(lab.wait(TIMING.partner_wait_ms))


def test_guest_that_ended_after_the_backup_frees_its_node_without_a_record(lab: Lab) -> None:
    start = lab.start_guest()
    lab.restore(Backup(lab.region))
    lab.resync_own()
    lab.wait(TIMING.partner_wait_ms)
    assert sent(lab.attach(), StopRun)
    lab.region.report_ended("n1", start, **LOST)
    assert lab.starts_own_task()
    assert not lab.region.records("run_end"), "the partner's log may have one"


def test_overdue_partner_can_be_left(lab: Lab) -> None:
    start = lab.start_guest()
    lab.restore(Backup(lab.region))
    lab.resync_own()
    lab.region.handle(LeavePartner(name="east", **REQUEST))
    assert sent(lab.attach(), StopRun)
    lab.region.report_ended("n1", start, **LOST)
    out = lab.region.handle(RemovePartner(name="east", **REQUEST))
    assert not any(isinstance(effect, Fail) for effect in out)
    assert not [kind for kind, _ in lab.region.rows if kind == RESTORED]


def test_guest_of_a_membership_after_the_backup_is_an_orphan(lab: Lab) -> None:
    backup = Backup(lab.region)
    del backup.rows["partner", "east"]
    start = lab.start_guest()
    lab.restore(backup)
    assert sent(lab.attach(start), StopRun)


@pytest.mark.parametrize("node", ["n1", "invented"])
def test_late_partner_brings_no_node_into_the_pool(lab: Lab, node: str) -> None:
    backup = Backup(lab.region)
    start = lab.start_guest()
    lab.restore(backup)
    lab.resync_own()
    lab.region.handle(RemoveNode(node="n1", reason="burnt", **REQUEST))
    lab.resync_partner(start, node)
    assert lab.region.core.removal.is_removed("n1")
    assert not lab.region.core.removal.absent_nodes()


def test_guest_that_cannot_start_without_its_partner_gives_up_its_node(lab: Lab) -> None:
    assert sent(lab.assign_guest(), StartRun)
    lab.region.advance_ms(20_000 + TIMING.partner_wait_ms - 1)
    assert not sent(lab.region.heartbeat(), StopRun)
    lab.region.advance_ms(1)
    assert sent(lab.region.heartbeat(), StopRun)


def _claim_invented_run(lab: Lab, sub: int, **changes: Any) -> list[object]:
    """Restore, and let the overdue partner claim a run that the region has never accepted."""
    lab.restore(Backup(lab.region))
    lab.resync_own()
    lab.wait(TIMING.partner_wait_ms)
    lab.attach()
    lab.region.handle(LogReplayed(correlation_id=1, known_runs={}, federation="east"))
    lab.connect_partner()
    claim = LastSeenRun(token=Token(Epoch(1, 1), sub), accepted=True, nodes=("n1",))
    return lab.assign_guest(last_seen=claim, **changes)


@pytest.mark.parametrize("factor", [1, 100])
def test_invented_placement_does_not_keep_its_node(lab: Lab, factor: int) -> None:
    spec = lab.spec
    lab.spec = changed(spec, resources=changed(spec.resources, cpu=factor * CAPABILITY.cpu))
    (probe,) = sent(_claim_invented_run(lab, 1), StopRun)
    lab.spec = spec
    lab.region.report_ended("n1", cast(StartRun, probe), **LOST)  # It needs the task and token.
    assert lab.starts_own_task()


@pytest.mark.parametrize("reclaimable", [True, False])
def test_claimed_run_must_meet_the_lending_policy(lab: Lab, reclaimable: bool) -> None:
    policy = Lending(home_projects=("vision",))
    lab.region.handle(SetLending(policy=policy, revision=-1, **REQUEST))
    _claim_invented_run(lab, 0, reclaimable=reclaimable)
    out = lab.from_partner(ResyncDone(inventory_id=0)) + lab.attach()
    assert bool(sent(out, StartRun)) is reclaimable
