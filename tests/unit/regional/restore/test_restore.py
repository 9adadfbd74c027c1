"""A region restored from an older copy: nothing begins or ends twice, what lives goes on."""

import json
from typing import Any

import pytest

from intertie.model.agent_session import AckRun, AckUsage, StartRun, StopRun
from intertie.model.federation_session import CancelRun, RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome, RunState
from intertie.values import changed
from regional.domain.effects import ReconnectNodes, RejectNode
from regional.domain.events import CreateNative, LogReplayed, NoFederation, RestoreDetected
from regional.domain.restore.replay import LogReplay
from regional.domain.restore.status import RestoreMarker
from regional.domain.rows import ONLY, RESTORED, RUN
from tests.support.regional import Ask, Region

MARK = (RESTORED, ONLY)
NATIVE = "projects/eu/tasks/03-01890000-0000-7000-8000-0000000000ff"


class Copies:
    """Makes a copy of a region's store, and restores it."""

    def __init__(self, region: Region) -> None:
        self.region = region
        self.rows = dict(region.rows)

    def restore(self) -> list[dict[str, Any]]:
        """Back to the copy, without links; returns the records that were pending since."""
        region = self.region
        pending = {key: row for key, row in region.rows.items() if key[0] == "pending"}
        since = [json.loads(pending[key]) for key in pending if key not in self.rows]
        region.rows = {**self.rows, MARK: RestoreMarker()}
        region.restart()
        return since

    def read(self, since: list[dict[str, Any]]) -> list[object]:
        """The log is back, with these records."""
        found = LogReplay(self.region.core.runs.values())
        for record in since:
            found.add(record)
        out: list[object] = self.region.do(
            LogReplayed(correlation_id=1, known_runs=found.known_runs())
        )
        return out


@pytest.fixture
def waiting(linked: Region, ask: Ask) -> Any:
    """A region whose only node is full, a run that waits there, and a copy of that."""
    linked.assign(ask.moving())
    linked.detach("n1")
    task, _ = linked.assign(ask.moving())
    return linked, task, Copies(linked)


def test_nothing_begins_before_the_log_was_read_and_the_federation_has_judged(
    waiting: Any, ask: Ask
) -> None:
    region, task, copies = waiting
    copies.restore()
    assert not ask.sent(region.attach("n2"), StartRun)
    region.pass_ms(600_000)
    assert not ask.sent(region.heartbeat("n2"), StartRun)
    assert region.run(task).state is RunState.QUEUED, "nor is it sent back for want of a node"
    assert not ask.sent(region.attach_upward(), StartRun), "the log was not read"
    copies.read([])
    assert MARK in region.rows
    assert any(isinstance(effect, ReconnectNodes) for effect in region.renew())
    assert MARK not in region.rows
    assert ask.sent(region.attach("n2"), StartRun)


def test_a_run_that_has_ended_since_is_closed_without_a_second_end(waiting: Any, ask: Ask) -> None:
    region, task, copies = waiting
    orders = {order.task: order for order in ask.sent(region.attach("n2"), StartRun)}
    region.runs_on("n2", orders[task])
    region.sample("n2", orders[task], 1, final=True)
    region.ends("n2", orders[task])
    since = copies.restore()
    copies.read(since)
    out = region.attach_upward()
    (update,) = [u for u in ask.sent(out, RunUpdate) if u.task == task]
    assert (update.state, update.outcome) == (RunState.ENDED, Outcome.SUCCEEDED)
    assert not region.records("run_end")
    assert not [order for order in ask.sent(region.attach("n2"), StartRun) if order.task == task]


def test_a_run_that_lives_goes_on_and_is_billed_on_from_what_the_log_has(
    waiting: Any, ask: Ask
) -> None:
    region, task, copies = waiting
    (order,) = [o for o in ask.sent(region.attach("n2"), StartRun) if o.task == task]
    region.runs_on("n2", order)
    region.sample("n2", order, 1)
    region.sample("n2", order, 2)
    billed = region.run(task).billed
    since = copies.restore()
    out = region.attach("n2", runs=[order])
    assert not ask.sent(out, StopRun), "it may be younger than the copy"
    assert not region.core.pool.nodes["n2"].is_schedulable, "nobody knows what it holds"
    copies.read(since)
    out = region.attach_upward() + region.attach("n2", runs=[order])
    assert not ask.sent(out, StopRun)
    run = region.run(task)
    assert (run.node, run.token, run.intervals, run.billed) == ("n2", order.token, 2, billed)
    region.sample("n2", order, 3, final=True)
    region.ends("n2", order, boot_ms=3_000)
    assert region.run(task).outcome is Outcome.SUCCEEDED
    assert [r["boot_ms"] for r in region.records("run_end")] == [3_000]


def test_what_the_federation_gave_to_another_is_stopped_and_never_begins(
    waiting: Any, ask: Ask
) -> None:
    region, task, copies = waiting
    copies.restore()
    copies.read([])
    region.attach_upward(lease_ms=0)
    epoch = region.run(task).token.epoch
    region.said(CancelRun(task=task, epoch=epoch, reason="replaced", superseded=True))
    region.renew()
    assert not [order for order in ask.sent(region.attach("n2"), StartRun) if order.task == task]
    assert region.run(task).outcome is Outcome.SUPERSEDED


def test_a_node_that_lacks_a_run_of_the_copy_is_asked_only_after_the_federation(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    task, out = linked.assign(spec)
    (order,) = ask.sent(out, StartRun)
    linked.runs_on("n1", order)
    copies = Copies(linked)
    copies.restore()
    assert not ask.sent(linked.attach("n1", supervisor="k2"), StartRun)
    assert linked.run(task).state is RunState.RUNNING, "it is not given up"
    copies.read([])
    linked.attach_upward()
    assert ask.sent(linked.attach("n1", supervisor="k2"), StartRun), "it was lost, and goes on"


def test_an_end_that_the_copy_does_not_know_is_not_forgotten(waiting: Any, ask: Ask) -> None:
    """The node keeps it until the region knows again whose it is."""
    region, task, copies = waiting
    (order,) = [o for o in ask.sent(region.attach("n2"), StartRun) if o.task == task]
    region.runs_on("n2", order)
    since = copies.restore()
    region.attach("n2", runs=[order])
    assert not ask.sent(region.ends("n2", order), AckRun)
    copies.read(since)
    region.attach_upward()
    region.attach("n2", runs=[order], state=RunState.ENDED)
    assert ask.sent(region.ends("n2", order), AckRun)
    assert region.run(task).outcome is Outcome.SUCCEEDED


def test_a_node_may_tell_more_while_the_log_is_read(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    task, out = linked.assign(spec)
    (order,) = ask.sent(out, StartRun)
    linked.runs_on("n1", order)
    copies = Copies(linked)
    linked.sample("n1", order, 1)
    found = LogReplay([copies.rows[RUN, linked.run(task).key]])
    for record in copies.restore():
        found.add(record)
    linked.attach("n1", runs=[order])
    linked.sample("n1", order, 1)
    linked.sample("n1", order, 2)
    linked.do(LogReplayed(correlation_id=1, known_runs=found.known_runs()))
    assert linked.run(task).placement.intervals == 2


def test_native_work_goes_on_meanwhile(linked: Region, ask: Ask, spec: TaskSpec) -> None:
    Copies(linked).restore()
    asked = {"principal": "op-1", "request_id": "n", "request_digest": "d"}
    linked.do(CreateNative(correlation_id=1, task=NATIVE, spec=spec, **asked))
    assert ask.sent(linked.attach("n2"), StartRun)


def test_a_copy_that_nobody_marked_is_found_by_its_log(waiting: Any, ask: Ask) -> None:
    region, _, copies = waiting
    copies.restore()
    del region.rows[MARK]
    region.restart()
    region.do(RestoreDetected(correlation_id=1, size=7))
    region.do(RestoreDetected(correlation_id=2, size=9))
    assert region.rows[MARK] == RestoreMarker(size=7), "what was fetched in between is read as well"
    region.attach_upward()
    assert not ask.sent(region.attach("n2"), StartRun)


def test_a_region_without_a_federation_has_nobody_to_wait_for(
    linked: Region, spec: TaskSpec
) -> None:
    Copies(linked).restore()
    linked.do(NoFederation())
    assert MARK not in linked.rows
    linked.attach_upward()
    linked.assign(spec)
    Copies(linked).restore()
    linked.do(NoFederation())
    assert MARK in linked.rows, "guests were there when it was"


def test_samples_that_were_lost_with_the_store_do_not_hold_up_later_ones(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    task, out = linked.assign(spec)
    (order,) = ask.sent(out, StartRun)
    linked.runs_on("n1", order)
    copies = Copies(linked)
    linked.sample("n1", order, 1)
    copies.restore()
    copies.read([])
    linked.attach_upward()
    linked.attach("n1", runs=[order])
    assert ask.sent(linked.sample("n1", order, 2), AckUsage)
    assert linked.run(task).billing.usage_lost
    assert not ask.sent(linked.sample("n1", order, 4), AckUsage), "once only"


def test_a_sample_of_a_run_that_the_copy_lacks_stays_on_its_node(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    copies = Copies(linked)
    (order,) = ask.sent(linked.assign(spec)[1], StartRun)
    copies.restore()
    linked.attach("n1", runs=[order])
    assert not ask.sent(linked.sample("n1", order, 1), AckUsage)


def test_a_run_that_was_placed_since_belongs_to_the_machine_that_lists_it(
    waiting: Any, ask: Ask
) -> None:
    region, task, copies = waiting
    (order,) = [o for o in ask.sent(region.attach("n2"), StartRun) if o.task == task]
    copies.read(copies.restore())
    region.attach_upward()
    region.attach("n2", runs=[order])
    region.detach("n2")
    out = region.attach("n2", boot="b2", machine="m2")
    assert out == [RejectNode(node="n2", session_id=region.links["n2"], run=task)]


def test_a_node_gives_no_device_while_a_forgotten_placement_may_have_any(
    linked: Region, ask: Ask
) -> None:
    capability = changed(linked.core.pool.nodes["n1"].hello.capability, devices=ask.devices(2))
    linked.assign(ask.on_devices(1))
    copies = Copies(linked)
    (order,) = ask.sent(linked.attach("n1", capability=capability), StartRun)
    copies.read(copies.restore())
    linked.attach_upward()
    linked.attach("n1", capability=capability, runs=[order])
    assert not ask.sent(linked.assign(ask.on_devices(1))[1], StartRun)
    assert ask.sent(linked.ends("n1", order), StartRun)


def test_a_forgotten_placement_counts_though_its_node_tells_of_it_after_its_hello(
    region: Region, ask: Ask, spec: TaskSpec
) -> None:
    region.attach_upward()
    task, _ = region.assign(spec)
    copies = Copies(region)
    (order,) = ask.sent(region.attach("n2"), StartRun)
    copies.restore()
    copies.read([])
    region.attach("n1")
    region.attach("n2")
    region.runs_on("n2", order)
    assert not ask.sent(region.attach_upward(), StartRun)
    assert region.run(task).node == "n2"


@pytest.mark.parametrize(
    ("evidence", "told"), [({}, [Outcome.CANCELLED]), ({"unkillable": "1", "lost": "1"}, [])]
)
def test_a_forgotten_placement_is_cancelled_only_when_its_node_has_killed_it(
    linked: Region, ask: Ask, spec: TaskSpec, evidence: dict[str, str], told: list[Outcome]
) -> None:
    linked.detach()
    task, _ = linked.assign(spec)
    copies = Copies(linked)
    (order,) = ask.sent(linked.attach(), StartRun)
    linked.runs_on("n1", order)
    copies.restore()
    copies.read([])
    linked.attach_upward()
    out = linked.said(CancelRun(task=task, epoch=order.token.epoch, reason="enough"))
    assert not ask.sent(out + linked.attach(runs=[order]), RunUpdate)
    out = linked.ends("n1", order, exit_code=None, evidence=evidence)
    assert [update.outcome for update in ask.sent(out, RunUpdate)] == told
