"""Admission, routing and the life of tasks that connect to each other."""

from typing import Any

import pytest

from federation.domain.events import ShareTask
from federation.domain.routing.history import HistoryRecord
from federation.domain.routing.latency import KnownLatencies, Measured
from federation.domain.routing.score import assumed_offer
from federation.domain.tasks.link_controller import END_GRACE_S, MAX_ABSENCE_S, REVIEW_S
from intertie.billing.metering.intervals import split_run_time
from intertie.errors import CallerError
from intertie.model.links import ended_with_target
from intertie.model.spec import Gang, Link, Placement, Residency, TaskSpec
from intertie.model.states import FailureClass, Outcome, Party, RunState, TaskState, WaitReason
from intertie.model.task import Task
from intertie.model.validate import validate
from serverlib.model.federation_session import CancelRun
from tests.support.federation import (
    PROJECT,
    CoreHarness,
    make_node_class,
    make_spec,
    messages,
    present,
)

PLACES = {"eu": "DE/DE-HE/fra1", "fr": "FR/FR-IDF/par1", "cn": "CN/CN-JS/wx1"}
NODES = (make_node_class(tags={"links": "true", "task_network": "filtered"}),)
IN_EU = Placement(only=("eu",))


class ThreeRegions(CoreHarness):
    def connect_all(self) -> None:
        for region, path in PLACES.items():
            self.connect(region, jurisdiction=path, classes=NODES)
        pairs = {("fr", "eu"): Measured(10), ("cn", "eu"): Measured(150)}
        self.core.router.latencies = KnownLatencies(pairs | {("cn", "fr"): Measured(160)}, {})

    def route(self, *regions: str) -> None:
        """Let some regions, or all, offer resources for a few seconds, and start what they get."""
        for _ in range(4):
            for region, path in PLACES.items():
                is_open = region in (regions or PLACES)
                self.send_summary(region, jurisdiction=path, classes=NODES, accepting=is_open)
            self.advance(0.9)
            for region in regions or PLACES:
                self.place(region)
        for task in list(self.core.tasks.live.values()):
            if task.state is TaskState.ASSIGNED:
                self.update(task, RunState.RUNNING, task.region, started_ms=1)

    def start(self, spec: TaskSpec, *regions: str) -> Task:
        task = self.submit(spec)
        self.route(*regions)
        return self.task(task)

    def stops(self, seconds: float) -> list[CancelRun]:
        return [message for _, message in messages(self.advance(seconds), CancelRun)]

    def feasible(self, spec: TaskSpec) -> set[str]:
        self.route()
        router = self.core.router
        now = self.clock.now()
        wanted = router.classes.of(spec, (), PROJECT)
        found = {verdict.region for verdict in router.verdicts(wanted, now) if verdict.feasible}
        assert found == {region for region in PLACES if router.is_feasible(wanted, region, now)}
        return found


@pytest.fixture
def fleet() -> ThreeRegions:
    harness = ThreeRegions()
    harness.connect_all()
    return harness


def worker_of(hub: Task, max_rtt: int = 0, *, keep: bool = False, **fields: Any) -> TaskSpec:
    link = Link(task=hub.id, port=9092, max_rtt=max_rtt, keep_running=keep)
    return make_spec(name="worker", connect=(link,), **fields)


def test_a_worker_gets_no_run_until_its_hub_runs_also_after_a_restart(fleet: ThreeRegions) -> None:
    hub = fleet.submit(make_spec(name="hub", placement=IN_EU))
    worker = fleet.start(worker_of(hub), "cn")
    assert present(fleet.wait_of(worker)).detail == "connects to hub (PENDING)"
    fleet.restart()
    fleet.connect_all()
    fleet.route()
    assert not fleet.task(worker).runs
    fleet.route()
    assert fleet.state(worker) is TaskState.RUNNING
    fleet.check_invariants()


def test_a_group_is_spread_and_ends_with_its_hub(fleet: ThreeRegions) -> None:
    hub = fleet.submit(make_spec(placement=IN_EU))
    spread = Placement(spread=True)
    array = fleet.start(worker_of(hub, array=1000, max_parallel=6, placement=spread))
    independent = fleet.start(worker_of(hub, keep=True))
    members = fleet.members(array)
    assert sorted(member.region for member in members) == sorted([*PLACES] * 2)
    fleet.end(hub)
    assert not fleet.stops(END_GRACE_S - 1)
    assert len(fleet.stops(REVIEW_S + 1)) == len(members)
    for member in members:
        fleet.end(member, Outcome.CANCELLED, region=member.region)
    assert ended_with_target(fleet.task(array))
    assert fleet.state(independent) is TaskState.RUNNING
    fleet.check_invariants()


@pytest.mark.parametrize("size", [0, 1000])
@pytest.mark.parametrize("keep", [False, True])
def test_workers_that_never_ran_fail(fleet: ThreeRegions, size: int, keep: bool) -> None:
    hub = fleet.start(make_spec(), "eu")
    worker = fleet.submit(worker_of(hub, keep=keep, array=size))
    fleet.end(hub)
    fleet.advance(REVIEW_S)
    assert fleet.task(worker).failure_class is FailureClass.UPSTREAM
    assert not fleet.core.tasks.live


def test_a_worker_fails_with_its_hub_and_can_be_retried(fleet: ThreeRegions) -> None:
    hub = fleet.start(make_spec(), "eu")
    worker = fleet.start(worker_of(hub), "eu")
    fleet.end(hub, Outcome.FAILED, FailureClass.USER)
    assert fleet.stops(END_GRACE_S + REVIEW_S)[0].for_task
    fleet.end(worker, Outcome.EVICTED, started_ms=1)
    fleet.advance(REVIEW_S)
    assert f"intertie task retry {hub.id}" in fleet.task(worker).message
    fleet.retry(hub)
    fleet.retry(worker)
    fleet.route()
    fleet.route()
    assert fleet.state(worker) is TaskState.RUNNING


def test_a_new_leader_still_ends_the_group(fleet: ThreeRegions) -> None:
    hub = fleet.start(make_spec(), "eu")
    worker = fleet.start(worker_of(hub))
    fleet.end(hub)
    fleet.restart()
    fleet.advance(END_GRACE_S + REVIEW_S)
    assert fleet.state(worker) is TaskState.CANCELLING


def test_a_worker_gives_up_its_resources_while_its_hub_is_absent(fleet: ThreeRegions) -> None:
    hub = fleet.start(make_spec(placement=IN_EU))
    worker = fleet.start(worker_of(hub), "cn")
    fleet.end(hub, Outcome.RECLAIMED)
    assert not fleet.stops(MAX_ABSENCE_S - 1)
    assert fleet.stops(REVIEW_S + 1)[0].for_task
    fleet.end(worker, Outcome.EVICTED, region="cn")
    fleet.route("cn")
    assert present(fleet.wait_of(worker)).reason is WaitReason.DEPENDENCY
    assert fleet.task(worker).attempts == 0


def test_a_reclaimed_worker_does_not_wait_for_a_safer_region(fleet: ThreeRegions) -> None:
    hub = fleet.start(make_spec(), "eu")
    worker = fleet.start(worker_of(hub), "cn")
    started_ms = fleet.clock.now().utc_ms - 60_000
    fleet.end(
        worker, Outcome.RECLAIMED, region="cn", started_ms=started_ms, ended_ms=started_ms + 60_000
    )
    fleet.route()
    router = fleet.core.router
    router.history.load(HistoryRecord(key="lends/cn", at_ms=fleet.clock.now().utc_ms, bad=4))
    offers = [("cn", assumed_offer(0)), ("fr", assumed_offer(0, wait_ms=9 * 60_000))]
    for spec, region in ((make_spec(), "fr"), (worker_of(hub), "cn")):
        scorer = router.scorer(
            router.classes.of(spec, (), PROJECT), router.facts(fleet.clock.now())
        )
        assert scorer.rank(offers)[0].region == region


def test_the_round_trip_limit_holds_when_the_hub_moves(fleet: ThreeRegions) -> None:
    hub = fleet.start(make_spec(), "eu")
    assert fleet.feasible(worker_of(hub, 50)) == {"eu", "fr"}
    worker = fleet.start(worker_of(hub, 50), "fr")
    fleet.end(hub, Outcome.RECLAIMED)
    assert fleet.core.router.classes.of_task(fleet.task(hub)).placement.prefer == ("eu", "fr")
    fleet.route("cn")
    assert "160.0 ms" in fleet.stops(REVIEW_S)[0].reason
    fleet.end(worker, Outcome.EVICTED, region="fr")
    fleet.route()
    assert fleet.task(worker).region == "cn"
    far = fleet.start(worker_of(hub, 50, placement=IN_EU))
    assert "Raise `max_rtt`" in fleet.core.explainer.explain(far, fleet.clock.now()).remedy


@pytest.mark.parametrize(("allow_relay", "regions"), [(False, {"eu"}), (True, {"eu", "fr"})])
def test_the_residency_of_the_hub_binds_workers_and_the_relay(
    fleet: ThreeRegions, allow_relay: bool, regions: set[str]
) -> None:
    residency = Residency(within=("DE", "FR"), allow_relay=allow_relay)
    hub = fleet.start(make_spec(residency=residency), "eu")
    assert fleet.feasible(worker_of(hub)) == regions


def test_the_residency_of_a_worker_binds_its_hub(fleet: ThreeRegions) -> None:
    hub = fleet.submit(make_spec())
    fleet.start(worker_of(hub, residency=Residency(within=("FR",))), "eu", "cn")
    assert fleet.state(hub) is TaskState.PENDING
    fleet.route()
    assert fleet.task(hub).region == "fr"


def test_many_workers_do_not_hide_the_limits_of_another(fleet: ThreeRegions) -> None:
    hub = fleet.start(make_spec(), "eu")
    for _ in range(70):
        fleet.submit(worker_of(hub, placement=Placement(only=("absent",))))
    fleet.start(worker_of(hub, 50), "fr")
    assert fleet.core.router.classes.of_task(fleet.task(hub)).placement.prefer == ("eu", "fr")


def test_a_hub_avoids_regions_that_need_a_forbidden_relay(fleet: ThreeRegions) -> None:
    hub = fleet.start(make_spec(), "eu")
    fleet.start(worker_of(hub, residency=Residency(within=("DE", "FR"))), "eu")
    assert fleet.core.router.classes.of_task(fleet.task(hub)).placement.prefer == ("eu",)


@pytest.mark.parametrize(
    "tags", [{"task_network": "filtered"}, {"links": "true", "task_network": "host"}]
)
def test_a_node_without_links_or_with_a_shared_loopback_gets_no_worker(
    fleet: ThreeRegions, tags: dict[str, str]
) -> None:
    hub = fleet.start(make_spec(), "eu")
    fleet.send_summary("eu", classes=(make_node_class(tags=tags),))
    worker = fleet.submit(worker_of(hub, placement=IN_EU))
    assert not fleet.place("eu")
    assert present(fleet.wait_of(worker)).reason is WaitReason.NO_MATCHING_REGION


def test_a_tenant_earns_no_credit_by_stopping_its_hub() -> None:
    assert split_run_time(10, 10, Outcome.EVICTED, Party.SUBMITTER).reclaimed_ms == 0
    assert split_run_time(10, 10, Outcome.EVICTED, Party.FEDERATION).reclaimed_ms == 10


def test_links_that_can_never_work_are_refused(fleet: ThreeRegions) -> None:
    def refusal(spec: TaskSpec, project: str = PROJECT) -> str:
        return present(
            fleet.core.admission.check(project, "ann", spec, 1, must_match=False)
        ).message

    hub = fleet.start(make_spec(residency=Residency(within=("DE", "FR"))), "eu")
    assert "not the ID of a task of other" in refusal(worker_of(hub), "other")
    for residency in (Residency(within=("CN",)), Residency(not_within=("DE", "FR"))):
        assert "no place satisfies" in refusal(worker_of(hub, residency=residency))
    assert "runs in DE" in refusal(worker_of(hub, residency=Residency(within=("FR",))))
    assert "is an array" in refusal(worker_of(fleet.submit(make_spec(array=2))))
    fleet.end(hub)
    assert "has ended" in refusal(worker_of(hub))


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"connect": (Link(task="a", port=1), Link(task="b", port=1))}, "already uses port 1"),
        ({"connect": (Link(task="a", port=0),)}, "port: 0 is not between"),
        ({"connect": (Link(task="a", port=1, local_port=70_000),)}, "local_port"),
        ({"depends_on": ("a",)}, "also waits for its end"),
        ({"gang": Gang(nodes=2, rdma=True)}, "other tenants"),
        ({"placement": Placement(spread=True)}, "needs array"),
    ],
)
def test_invalid_links(fields: dict[str, Any], message: str) -> None:
    with pytest.raises(CallerError, match=message):
        validate(make_spec(**{"connect": (Link(task="a", port=1),), **fields}))


def test_the_workers_of_a_colleague_end_when_the_hub_becomes_private(fleet: ThreeRegions) -> None:
    def share(*users: str) -> None:
        fleet.handle(
            ShareTask(
                correlation_id=0,
                id=hub.id,
                project=PROJECT,
                reason="",
                actor="ann",
                request_id="",
                request_digest="",
                users=users,
            )
        )

    hub = fleet.start(make_spec(), "eu")
    share("bob", "chen")
    running = fleet.submit(worker_of(hub, keep=True), actor="bob")
    failed = fleet.submit(worker_of(hub), actor="bob")
    still_allowed = fleet.submit(worker_of(hub), actor="chen")
    fleet.route("eu")
    fleet.end(failed, Outcome.FAILED, FailureClass.USER)
    share("chen")
    fleet.retry(failed)
    fleet.route("eu")
    fleet.advance(REVIEW_S)
    assert fleet.state(running) is TaskState.CANCELLING
    assert fleet.state(failed) is TaskState.CANCELLED
    assert len(fleet.task(failed).runs) == 1
    assert fleet.state(still_allowed) is TaskState.RUNNING
    fleet.check_invariants()
