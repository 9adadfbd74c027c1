"""The region enforces the newest residency policy that it has received."""

from dataclasses import replace

import pytest

from intertie.base.codec import decoder, encode
from intertie.base.values import changed
from intertie.model.pool import ResourceRequest
from intertie.model.run_update import RunUpdate
from intertie.model.spec import DataItem, Residency, TaskSpec
from intertie.model.states import Outcome
from intertie.rules.residency import NO_POLICY, OnDeny, Policy, TransferRule, Zone
from intertie.rules.residency.parser import decode_policy
from regional.domain.events import CreateNative, PolicyReceived
from regional.domain.lending.residency import KnownPolicy
from regional.domain.rows import POLICY, SINGLETON_KEY
from serverlib.model.agent_session import StartRun, StopRun
from serverlib.model.federation_session import AssignAck, Offer, OfferRequest
from tests.support.regional import (
    Region,
    sent,
)

EU = Policy(zones=(Zone("EU", ("DE", "FR")),), data_classes=(("personal", ""),))
WITHOUT_DE = Policy(zones=(Zone("EU", ("FR",)),))
BOUND = Residency(within=("EU",))


def test_zone_applies_once_the_policy_is_received(connected: Region, spec: TaskSpec) -> None:
    bound = changed(spec, residency=BOUND)
    _, out = connected.assign(bound)
    (ack,) = sent(out, AssignAck)
    assert (ack.accepted, ack.reason) == (False, "RESIDENCY_VIOLATION")
    connected.handle(PolicyReceived(revision=1, policy=EU))
    _, out = connected.assign(bound)
    assert [ack.accepted for ack in sent(out, AssignAck)] == [True]
    (start,) = sent(out, StartRun)
    assert start.within == ("DE", "FR"), "zones are expanded for the agent"


def test_newest_policy_applies_and_rejection_names_the_rule(
    connected: Region, spec: TaskSpec
) -> None:
    connected.handle(PolicyReceived(revision=2, policy=WITHOUT_DE))
    connected.handle(PolicyReceived(revision=1, policy=EU))
    _, out = connected.assign(changed(spec, residency=BOUND))
    (ack,) = sent(out, AssignAck)
    assert ack.reason == "RESIDENCY_VIOLATION"
    assert ack.message.startswith("within EU: DE/DE-HE/fra1 is not within EU")


def test_a_placement_record_cites_the_policy_and_the_rule(
    connected: Region, spec: TaskSpec
) -> None:
    connected.handle(PolicyReceived(revision=1, policy=EU))
    connected.assign(changed(spec, residency=BOUND))
    (record,) = connected.records("placement")
    assert record["policy_sha256"] == EU.sha256
    assert record["verdict"] == "allowed: within EU"
    assert record["jurisdiction"] == "DE/DE-HE/fra1"


def test_without_a_policy_a_placement_cites_none(connected: Region, spec: TaskSpec) -> None:
    connected.assign(spec)
    (record,) = connected.records("placement")
    assert (record["policy_sha256"], record["verdict"]) == (NO_POLICY, "allowed: any")


def test_new_policy_rejects_queued_runs_and_keeps_running_ones(
    connected: Region, spec: TaskSpec
) -> None:
    connected.handle(PolicyReceived(revision=1, policy=EU))
    bound = changed(spec, residency=BOUND)
    running, out = connected.assign(bound)
    assert sent(out, StartRun)
    tasks = [connected.assign(bound) for _ in range(8)]
    waiting = [task for task, out in tasks if not sent(out, StartRun)]
    assert waiting
    out = connected.handle(PolicyReceived(revision=2, policy=WITHOUT_DE))
    updates = {update.task: update for update in sent(out, RunUpdate)}
    assert {update.outcome for update in updates.values()} == {Outcome.REJECTED}
    assert set(updates) == set(waiting)
    assert "within EU" in updates[waiting[0]].message
    assert connected.run(running).is_live


@pytest.mark.parametrize(("on_deny", "notice_ms"), [(OnDeny.MOVE, 10_000), (OnDeny.STOP, 0)])
def test_on_deny_move_or_stop_evicts_running_runs(
    connected: Region, spec: TaskSpec, on_deny: OnDeny, notice_ms: int
) -> None:
    connected.handle(PolicyReceived(revision=1, policy=EU))
    _, out = connected.assign(changed(spec, residency=BOUND))
    (start,) = sent(out, StartRun)
    free, _ = connected.assign(spec)
    connected.report_running("n1", start)
    out = connected.handle(PolicyReceived(revision=2, policy=replace(WITHOUT_DE, on_deny=on_deny)))
    (stop,) = sent(out, StopRun)
    assert (stop.task, stop.outcome) == (start.task, Outcome.EVICTED)
    assert stop.notice_ms == notice_ms
    assert "RESIDENCY_VIOLATION by within EU" in stop.reason
    assert connected.run(free).stop is None
    connected.report_ended("n1", start, exit_code=None, signal=15)
    assert connected.run(start.task).result.outcome is Outcome.EVICTED, (
        "the federation routes it again"
    )


def test_new_policy_does_not_stop_native_runs(connected: Region, spec: TaskSpec) -> None:
    native = CreateNative(
        correlation_id=1,
        task="projects/eu/tasks/00-0197c3a0-0000-7000-8000-00000000ffff",
        spec=changed(spec, residency=BOUND),
        principal="op",
        request_id="n1",
        request_digest="d",
    )
    connected.handle(PolicyReceived(revision=1, policy=EU))
    assert sent(connected.handle(native), StartRun)
    out = connected.handle(
        PolicyReceived(revision=2, policy=replace(WITHOUT_DE, on_deny=OnDeny.STOP))
    )
    assert not sent(out, StopRun)


def test_classified_data_needs_a_transfer_rule(connected: Region, spec: TaskSpec) -> None:
    rule = TransferRule(name="eu", data_classes=("personal",), source=("EU",), to=("EU",))
    connected.handle(PolicyReceived(revision=1, policy=replace(EU, rules=(rule,))))

    def answer(place: str) -> tuple[bool, str]:
        items = (DataItem(name="d", at=(place,)),)
        with_data = changed(spec, residency=Residency(data_class="personal"), data=items)
        (ack,) = sent(connected.assign(with_data)[1], AssignAck)
        return ack.accepted, ack.message

    assert answer("FR") == (True, "")
    assert answer("US")[1].startswith("no transfer rule: input d: personal data may not move")
    assert answer("eu")[0], "a local copy is allowed"
    assert not answer("elsewhere")[0]


def test_offer_is_checked_against_zones(connected: Region) -> None:
    connected.handle(PolicyReceived(revision=1, policy=WITHOUT_DE))
    resources = ResourceRequest(cpu=1_000, memory=1 << 30, disk=1 << 30)
    request = OfferRequest(
        id="o1", resource_requests=(resources,), count=1, hold_ms=0, within=("EU",)
    )
    (offer,) = sent(connected.from_federation(request), Offer)
    assert offer.refusal.startswith("residency")


def test_stored_policy_round_trips(connected: Region) -> None:
    connected.handle(PolicyReceived(revision=3, policy=EU))
    row = connected.rows[POLICY, SINGLETON_KEY]
    back = decoder(KnownPolicy)(encode(row))
    assert (back.revision, decode_policy(back.body)) == (3, EU)
