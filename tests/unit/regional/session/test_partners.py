"""A region lends to a partner with equal names, whose runs are guests under their own lease."""

from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.lending import Lending
from intertie.model.partners import Partner
from intertie.model.pool import Summary
from intertie.model.queueing import QueueInfo
from intertie.model.spec import DataItem, Priority, TaskSpec
from intertie.model.states import Outcome
from intertie.model.units import HOUR_MS
from intertie.model.validate import resource_requests
from intertie.rules.residency.cache_keys import cache_keys
from regional.domain.admission import assignments
from regional.domain.effects import CloseFederationSession
from regional.domain.events import (
    AddPartner,
    FederationConnected,
    FederationMessage,
    LeavePartner,
    RemovePartner,
    RenewalSent,
    SetLending,
)
from serverlib.model.agent_session import AgentLease, Heartbeat, StartRun, StopRun
from serverlib.model.federation_session import (
    AssignAck,
    CancelRun,
    InventoryRequest,
    LeaseGrant,
    Offer,
    OfferRequest,
    RunClosed,
    RunInventory,
)
from serverlib.runtime.effects import Fail, Tick
from tests.support.regional import CAPABILITY, SITE, Region, move_spec, present, sent, task_name

PARTNER_SESSION = 900
OWN_TASK = task_name(1)
PARTNER_TASK = OWN_TASK.replace("/vision/", "/vision.east/")
REQUEST: dict[str, Any] = {"correlation_id": 1, "request_id": "r", "request_digest": "d"}


@pytest.fixture
def lender(connected: Region) -> Region:
    """A region that is `eu` in its own federation, and `west` in its partner `east`."""
    connected.handle(AddPartner(partner=Partner(name="east", region="west"), **REQUEST))
    _connect_partner(connected)
    return connected


def _connect_partner(region: Region) -> list[object]:
    event = FederationConnected(session_id=PARTNER_SESSION, replica="fed-1", federation="east")
    return region.handle(event) + _renew_partner(region)


def _renew_partner(region: Region) -> list[object]:
    region.handle(RenewalSent(seq=1, sent_ns=region.now_ns, federation="east"))
    return _from_partner(region, LeaseGrant(seq=1, lease_ms=20_000, weights={"vision.east": 9}))


def _from_partner(region: Region, message: Any) -> list[object]:
    return region.handle(FederationMessage(session_id=PARTNER_SESSION, message=message))


def _assign(
    region: Region, spec: TaskSpec, task: str = PARTNER_TASK, **changes: Any
) -> list[object]:
    own_session = region.session_id
    region.session_id = PARTNER_SESSION
    _, out = region.assign(spec, task, **changes)
    region.session_id = own_session
    return out


def _summaries(region: Region) -> dict[str, Summary]:
    """Return the next summary for each federation, by the region's ID there."""
    region.advance_ms(2_000)
    effects = region.core.handle(Tick(), region.now)
    return {summary.region: summary for summary in sent(effects, Summary)}


def test_each_federation_hears_only_of_its_own_runs(lender: Region, spec: TaskSpec) -> None:
    lender.assign(spec, OWN_TASK)
    (start,) = sent(_assign(lender, spec), StartRun)
    assert start.execution.env["INTERTIE_TASK"] == OWN_TASK, "the task sees its own name"
    (own,) = sent(lender.from_federation(InventoryRequest(id=1)), RunInventory)
    (partner,) = sent(_from_partner(lender, InventoryRequest(id=1)), RunInventory)
    assert [entry.task for entry in own.entries] == [OWN_TASK]
    assert [entry.task for entry in partner.entries] == [PARTNER_TASK]
    assert lender.run(OWN_TASK).ord != lender.run(PARTNER_TASK).ord


def test_silent_partner_loses_only_its_own_lease(lender: Region) -> None:
    for _ in range(6):
        lender.advance_ms(4_000)
        lender.renew()
        (lease,) = sent(lender.heartbeat(), AgentLease)
    assert lease.lease_ms == 6_000
    assert [(each.partner, each.lease_ms) for each in lease.partners] == [("east", 0)]
    assert not sent(_assign(lender, move_spec()), StartRun)
    assert sent(_renew_partner(lender), StartRun)


def test_projects_of_a_partner_have_one_fair_share(lender: Region, spec: TaskSpec) -> None:
    whole_node = changed(spec, resources=changed(spec.resources, cpu=CAPABILITY.cpu))
    starts: list[StartRun] = []
    for number in range(12):
        invented = task_name(number).replace("/vision/", f"/p{number}.east/")
        starts += sent(_assign(lender, whole_node, invented), StartRun)
        starts += sent(lender.assign(whole_node, task_name(100 + number))[1], StartRun)
    for turn in range(11):
        lender.advance_ms(1_000)
        starts += sent(lender.report_ended("n1", starts[turn]), StartRun)
    assert [".east/" in start.task for start in starts] == [True, False] * 6


def test_usage_of_a_partner_survives_a_restart(lender: Region, spec: TaskSpec) -> None:
    (start,) = sent(_assign(lender, spec), StartRun)
    lender.advance_ms(HOUR_MS)
    lender.report_ended("n1", start)
    (before,) = lender.core.queue_reporter.status().shares
    lender.restart()
    (after,) = lender.core.queue_reporter.status().shares
    assert (after.project, after.usage_ms) == ("*.east", before.usage_ms)
    assert after.usage_ms > 0


def test_partner_cannot_claim_a_home_or_a_better_place(lender: Region, spec: TaskSpec) -> None:
    (ack,) = sent(_assign(lender, spec, at_home=True), AssignAck)
    assert ack.reason == "NOT_LENT"
    _assign(lender, spec, queue=QueueInfo(weight=100, priority=Priority.GUARANTEED))
    queue = lender.run(PARTNER_TASK).request.queue
    assert (queue.weight, queue.priority) == (1, Priority.NORMAL)


def test_partner_must_accept_reclaims_and_gets_no_volume(lender: Region, spec: TaskSpec) -> None:
    policy = Lending(projects=("vision",), home_projects=("vision",))
    lender.handle(SetLending(policy=policy, revision=-1, **REQUEST))
    with_volume = changed(spec, data=(DataItem(name="d", uri="volume:home"),))
    (volume,) = sent(_assign(lender, with_volume, reclaimable=True), AssignAck)
    (silent,) = sent(_assign(lender, spec), AssignAck)
    (accepted,) = sent(_assign(lender, spec, reclaimable=True), AssignAck)
    assert "volumes" in volume.message
    assert "takes machines back" in silent.message
    assert accepted.accepted


def test_summary_names_nothing_of_another_federation(lender: Region, spec: TaskSpec) -> None:
    policy = Lending(projects=("secret", "vision.east"), home_projects=("secret",))
    lender.handle(SetLending(policy=policy, revision=-1, **REQUEST))
    spec = changed(spec, run=changed(spec.run, image="example.org/train"))
    keys = {name: cache_keys(spec, name)["run.image"] for name in ("secret", "vision.east")}
    heartbeat = Heartbeat(seq=99, has_cached=True, cached=dict.fromkeys(keys.values(), 1))
    lender.from_node("n1", heartbeat)
    summaries = _summaries(lender)
    assert "secret" not in repr(summaries["west"])
    assert "east" not in repr(summaries["eu"])
    assert present(summaries["west"].lending).reclaims_for_home
    assert set(summaries["west"].cached) == {cache_keys(spec, "vision")["run.image"]}
    assert set(summaries["eu"].cached) == {keys["secret"]}


def test_older_agent_gets_no_run_of_a_partner(lender: Region, spec: TaskSpec) -> None:
    lender.attach("n1", capability=changed(CAPABILITY, features=()))
    request = OfferRequest(
        id="o",
        resource_requests=tuple(resource_requests(spec)),
        count=1,
        hold_ms=0,
        queue=QueueInfo(project="vision.east"),
    )
    assert not sent(_from_partner(lender, request), Offer)[0].units
    assert not _summaries(lender)["west"].classes
    assert not sent(_assign(lender, spec), StartRun)
    assert not sent(lender.heartbeat(), AgentLease)[0].partners


def test_leaving_stops_only_the_partners_runs(lender: Region, spec: TaskSpec) -> None:
    lender.assign(spec, OWN_TASK)
    (start,) = sent(_assign(lender, spec), StartRun)
    lender.report_running("n1", start)
    (stop,) = sent(lender.handle(LeavePartner(name="east", **REQUEST)), StopRun)
    assert (stop.task, stop.outcome, stop.notice_ms) == (PARTNER_TASK, Outcome.RECLAIMED, 60_000)
    assert {name: each.accepting for name, each in _summaries(lender).items()} == {
        "eu": True,
        "west": False,
    }
    remove = RemovePartner(name="east", **REQUEST)
    assert any(isinstance(effect, Fail) for effect in lender.handle(remove))
    lender.report_ended("n1", start)
    assert any(isinstance(effect, CloseFederationSession) for effect in lender.handle(remove))
    assert [run.task for run in lender.live()] == [OWN_TASK]
    lender.restart()
    lender.handle(Tick())
    assert isinstance(_connect_partner(lender)[0], CloseFederationSession)


def _is_accepted(region: Region, spec: TaskSpec, number: int, project: str) -> bool:
    task = task_name(number).replace("/vision/", f"/{project}/")
    return sent(_assign(region, spec, task), AssignAck)[0].accepted


def test_partners_holds_count_only_against_itself(lender: Region, spec: TaskSpec) -> None:
    whole_node = changed(spec, resources=changed(spec.resources, cpu=CAPABILITY.cpu))

    def request(offer_id: str, project: str) -> OfferRequest:
        return OfferRequest(
            id=offer_id,
            resource_requests=tuple(resource_requests(whole_node)),
            count=1,
            hold_ms=5_000,
            queue=QueueInfo(project=project),
        )

    assert sent(_from_partner(lender, request("a", "vision.east")), Offer)[0].units_now
    assert not sent(_from_partner(lender, request("b", "other.east")), Offer)[0].units_now
    assert sent(lender.from_federation(request("c", "vision")), Offer)[0].units_now


def test_invented_projects_do_not_fill_the_queue_for_others(lender: Region, spec: TaskSpec) -> None:
    lender.restart(site=changed(SITE, max_queue=2))
    lender.connect_federation()
    _connect_partner(lender)
    too_large = changed(spec, resources=changed(spec.resources, cpu=2 * CAPABILITY.cpu))
    accepted = [_is_accepted(lender, too_large, n, f"p{n}.east") for n in range(4)]
    assert accepted == [True, True, False, False]
    assert sent(lender.assign(too_large, OWN_TASK)[1], AssignAck)[0].accepted


def test_partner_must_close_its_ended_runs(
    lender: Region, spec: TaskSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(assignments, "MAX_UNCLOSED_RANKS", 1)
    too_large = changed(spec, resources=changed(spec.resources, cpu=2 * CAPABILITY.cpu))
    _assign(lender, too_large)
    token = lender.run(PARTNER_TASK).token
    _from_partner(lender, CancelRun(task=PARTNER_TASK, epoch=token.epoch, reason="cancelled"))
    assert not _is_accepted(lender, spec, 2, "vision.east")
    assert sent(lender.assign(spec, OWN_TASK)[1], AssignAck)[0].accepted
    _from_partner(lender, RunClosed(task=PARTNER_TASK, token=token))
    assert _is_accepted(lender, spec, 2, "vision.east")
