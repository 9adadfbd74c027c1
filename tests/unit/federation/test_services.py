"""The service controller in the federation's core, with scripted regions."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import pytest

from federation.domain.events import ChangeService, CreateDrain, PlanTask, PolicyChanged, SetProject
from federation.domain.routing.latency import KnownLatencies, Measured
from federation.domain.routing.scheduling_class import SchedulingClasses
from federation.domain.services.in_place import replicas_to_stop
from federation.domain.services.scaling.store import LOAD_DAY, SCALER
from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.errors import Reason
from intertie.formats.policy_file import parse_policy
from intertie.model.members import MemberRole
from intertie.model.money import Money
from intertie.model.project import ProjectSettings, Quotas
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.services import (
    ReplicaState,
    RevisionState,
    ScalingReason,
    ScalingRule,
    Service,
    ServiceKey,
)
from intertie.model.spec import (
    Accelerators,
    Budget,
    Kind,
    Readiness,
    RegionReplicas,
    Replicas,
    Residency,
    Resources,
    ServiceProtocol,
    ServiceSpec,
    TaskSpec,
    Tolerance,
)
from intertie.model.states import (
    FailureClass,
    OnDisconnect,
    Outcome,
    Party,
    RunState,
    TaskState,
    WaitReason,
)
from intertie.model.task import Plan, Task, Wait
from intertie.wire.tasks import SERVICE, SPEC
from serverlib.model.federation_session import OfferRequest, StartMove
from serverlib.model.service_routes import ServiceLoad, ServiceLoadReport, ServiceRoutes
from serverlib.runtime.effects import Fail
from tests.support.federation import (
    CoreHarness,
    make_gpu_class,
    make_node_class,
    make_spec,
    messages,
    one,
    present,
    reply,
)
from tests.support.scaling import GOAL, ScaledService

PLACES = {"edge": "CN/CN-JS/park", "core": "CN/CN-JS/hall", "far": "DE/DE-HE/fra1"}
TAGS = {"services": "true", "task_network": "filtered"}
NODES = (make_node_class(tags=TAGS), changed(make_gpu_class(), tags=TAGS))
PATH = "demo/web"
PRICES = PriceList("p1", "EUR", 2, {"cpu.held_core_ms": Money("EUR", 3_600)})
STEP_S = 0.5
EDGE_AND_CORE = (RegionReplicas(name="edge", min=1, max=1), RegionReplicas(name="core", max=3))


def service_spec(within: str = "", budget: Budget | None = None, **settings: Any) -> TaskSpec:
    section = ServiceSpec(**{"concurrency": 2, "scale_down_after": 30_000, **settings})
    residency = Residency(within=(within,) if within else ())
    return make_spec(
        name="web", kind=Kind.SERVICE, service=section, residency=residency, budget=budget
    )


@dataclass
class World:
    """Three regions that run what they are assigned, as far as they have slots."""

    harness: CoreHarness = field(default_factory=lambda: CoreHarness(serves=True))
    slots: dict[str, int] = field(default_factory=lambda: dict.fromkeys(PLACES, 100))
    load: dict[str, dict[str, Any]] = field(default_factory=dict)
    crashing: set[str] = field(default_factory=set)
    unready: set[str] = field(default_factory=set)
    """Like `crashing`, the IDs of revisions."""
    refusing: set[str] = field(default_factory=set)
    ignores_cancel: bool = False
    ready_counts: list[int] = field(default_factory=list)
    live_counts: list[int] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.connect()

    def connect(self) -> None:
        for region, place in PLACES.items():
            self.harness.connect(region, jurisdiction=place, classes=NODES)

    def deploy(self, spec: TaskSpec, seconds: float = 0) -> Task:
        revision = self.harness.submit(spec)
        self.run(seconds)
        return revision

    def change(self, **changes: Any) -> list[object]:
        return self.harness.handle(ChangeService(path=PATH, **changes))

    def run(self, seconds: float) -> None:
        self.ready_counts, self.live_counts = [], []
        for _ in range(round(seconds / STEP_S)):
            for region in list(self.harness.sessions):
                self._step(region)
            self.harness.advance(STEP_S)
            self.harness.check_invariants()
            self.ready_counts.append(len(self.tasks(TaskState.RUNNING, is_healthy=True)))
            self.live_counts.append(len(self.tasks()))

    def _step(self, region: str) -> None:
        harness = self.harness
        harness.send_summary(region, jurisdiction=PLACES[region], classes=NODES)
        harness.place(region)
        for task in [task for task in self.tasks() if task.region == region]:
            running = sum(t.region == region for t in self.tasks(TaskState.RUNNING))
            if task.state is TaskState.CANCELLING and not self.ignores_cancel:
                harness.end(task, Outcome.CANCELLED, region=region)
            elif task.state is TaskState.RUNNING and task.group in self.crashing:
                harness.end(task, Outcome.FAILED, FailureClass.USER, region=region, message="boom")
            elif task.state is TaskState.ASSIGNED and region in self.refusing:
                harness.reject(task, "INTERNAL", region)
            elif task.state in (TaskState.ASSIGNED, TaskState.UNKNOWN):
                has_slot = running < self.slots[region]
                harness.update(task, RunState.RUNNING if has_slot else RunState.QUEUED, region)
        ready = tuple(str(task.name) for task in self.tasks(TaskState.RUNNING, is_healthy=True))
        load = ServiceLoad(project="demo", name="web", ready=ready, **self.load.get(region, {}))
        harness.receive(ServiceLoadReport(services=(load,)), region)

    def tasks(self, state: TaskState | None = None, *, is_healthy: bool = False) -> list[Task]:
        return [
            task
            for task in self.harness.core.tasks.live.values()
            if task.group and state in (None, task.state)
            if not (is_healthy and task.group in self.unready | self.crashing)
        ]

    @property
    def service(self) -> Service:
        core = self.harness.core
        return core.services.describe(core.catalog.get(PATH))

    @property
    def states(self) -> list[RevisionState]:
        return [revision.state for revision in self.service.revisions]

    @property
    def ready(self) -> dict[str, int]:
        return Counter(r.region for r in self.service.replicas if r.state is ReplicaState.READY)

    @property
    def peers(self) -> dict[str, tuple[str, ...]]:
        """The peers in the last routes of each region that has a route."""
        last = dict(messages(self.harness.effects, ServiceRoutes))
        return {region: sent.routes[0].peers for region, sent in last.items() if sent.routes}


@pytest.fixture
def world() -> World:
    return World()


def test_the_service_of_a_removed_member_gets_new_replicas_only_with_consent(world: World) -> None:
    revision = world.deploy(service_spec(), 3)
    world.harness.set_role("ann", MemberRole.REMOVED)
    world.change(replicas=Replicas(min=2))
    world.run(20)
    assert set(world.ready_counts) == {1}
    assert f"task retry {revision.id}" in world.service.revisions[0].message
    world.harness.retry(revision, actor="spiffe://example/admin/root")
    world.run(3)
    assert world.ready_counts[-1] == 2


def test_a_rolling_update_never_lowers_the_ready_count_and_can_be_rolled_back(world: World) -> None:
    spec = service_spec(replicas=Replicas(min=4))
    first = world.deploy(spec, 6)
    second = world.deploy(spec, 40)
    assert min(world.ready_counts) >= 4
    assert max(world.live_counts) == 5
    assert [task.group for task in world.tasks()] == [second.id] * 4
    assert world.service.settled

    world.change(rollback_to=1)
    world.run(40)
    assert min(world.ready_counts) >= 4
    assert [task.group for task in world.tasks()] == [first.id] * 4
    assert world.states == [RevisionState.SERVING, RevisionState.RETIRED]


@pytest.mark.parametrize(
    ("fault", "why"),
    [
        (lambda world: world.crashing, "3 replicas failed, the last in core: boom"),
        (lambda world: world.unready, "not ready after 20s"),
    ],
)
def test_a_bad_update_leaves_the_old_replicas_alone(
    world: World, fault: Callable[[World], set[str]], why: str
) -> None:
    spec = service_spec(replicas=Replicas(min=2), readiness=Readiness(timeout=20_000))
    world.deploy(spec, 6)
    before = world.tasks()
    fault(world).add(world.deploy(spec).id)
    world.run(30)
    assert world.tasks() == before
    assert world.states == [RevisionState.SERVING, RevisionState.FAILED]
    assert why in world.service.revisions[-1].message


def test_a_serving_revision_that_crashes_is_restarted_with_backoff(world: World) -> None:
    revision = world.deploy(service_spec(), 6)
    world.crashing.add(revision.id)
    world.run(60)
    assert 5 <= len(world.harness.members(revision)) <= 7
    world.crashing.clear()
    world.run(70)
    assert world.service.settled


def test_an_update_in_a_full_region_frees_a_node_once_another_replica_is_ready() -> None:
    world = World(slots={"edge": 1, "core": 5, "far": 0})
    spec = service_spec(replicas=Replicas(regions=EDGE_AND_CORE))
    world.deploy(spec, 6)
    second = world.deploy(spec, 100)
    assert min(world.ready_counts) >= 1
    assert [(task.group, task.region) for task in world.tasks()] == [(second.id, "edge")]


def test_scales_to_zero_wakes_and_grows_at_the_peer_of_a_full_region(world: World) -> None:
    regions = (RegionReplicas(name="edge", max=1), RegionReplicas(name="core", max=3))
    world.deploy(service_spec(replicas=Replicas(min=0, regions=regions)), 20)
    assert world.ready == {"edge": 1}
    world.run(20)
    assert world.tasks() == []
    assert world.peers == {"edge": ("core",), "core": ("edge",)}

    world.load = {"edge": {"queued": 1}}
    world.run(1.5)
    assert world.ready == {"edge": 1}
    world.load = {"edge": {"in_flight": 2, "queued": 4}}
    world.run(6)
    assert world.ready == {"edge": 1, "core": 2}
    world.load = {"edge": {"in_flight": 1}}
    world.run(25)
    assert world.ready == {"edge": 1, "core": 2}
    world.run(15)
    assert world.ready == {"edge": 1}


def test_false_load_reports_cannot_exceed_the_maximum(world: World) -> None:
    world.deploy(service_spec(replicas=Replicas(min=1, max=3), scale_down_after=1), 6)
    world.ignores_cancel = True
    for requests in (2**31 - 1, 0) * 4:
        world.load = {"far": {"in_flight": requests, "queued": requests}}
        world.run(8)
        assert max(world.live_counts) == 3


def test_an_exhausted_budget_stops_the_service() -> None:
    world = World(CoreHarness(serves=True, price_list=PRICES))
    world.deploy(service_spec(budget=Budget(total=Money("EUR", 0, 1))), 10)
    assert world.states == [RevisionState.FAILED]
    assert "budget.total" in world.service.revisions[0].message
    assert world.harness.core.tasks.live == {}


def test_a_replica_that_ignores_its_stop_is_billed_only_for_its_drain(world: World) -> None:
    revision = world.deploy(service_spec(request_timeout=300_000), 6)
    (replica,) = world.tasks()
    world.harness.cancel(revision)
    (reservation,) = world.harness.core.ledger.open_at(replica.region)
    assert reservation.cutoff_ms == world.harness.clock.now().utc_ms + 900_000


@pytest.mark.parametrize("count", [1, 4])
def test_refused_replicas_start_in_another_region(world: World, count: int) -> None:
    world.refusing = {"core"}
    world.deploy(service_spec(replicas=Replicas(min=count)), 8)
    assert (world.states, world.ready) == ([RevisionState.SERVING], {"edge": count})


def test_revision_fails_if_all_regions_refuse_it(world: World) -> None:
    world.refusing = set(PLACES)
    world.deploy(service_spec(), 8)
    assert world.states == [RevisionState.FAILED]


def test_routing_error_fails_an_update_and_keeps_the_old_revision(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.deploy(service_spec(), 5)
    monkeypatch.setattr(SchedulingClasses, "of_task", lambda *_: 1 / 0)
    world.deploy(service_spec(concurrency=3), 8)
    assert world.states == [RevisionState.SERVING, RevisionState.FAILED]
    assert set(world.ready_counts) == {1}


def test_crashed_replica_is_replaced_in_its_region(world: World) -> None:
    world.deploy(service_spec(), 6)
    (first,) = world.tasks()
    world.harness.update(first, RunState.STOPPING, first.region)
    world.run(1)
    world.harness.end(first, Outcome.FAILED, FailureClass.USER, region=first.region)
    world.run(20)
    assert {region for region, count in world.ready.items() if count} == {first.region}


def test_reclaimed_and_lost_replicas_are_replaced_elsewhere(world: World) -> None:
    world.deploy(service_spec(), 6)
    (first,) = world.tasks()
    world.harness.update(first, RunState.STOPPING, first.region, cause=Party.OWNER)
    world.run(2)
    (second,) = set(world.ready) - {first.region}
    world.harness.end(first, Outcome.RECLAIMED, region=first.region)
    world.harness.disconnect(second)
    del world.harness.sessions[second]
    world.run(70)
    assert sum(world.ready.values()) == 1
    assert second not in world.ready

    world.connect()
    world.run(10)
    assert len(world.tasks()) == 1


@pytest.mark.parametrize(("low", "count"), [(1, 1), (0, 1), (1, 3)])
def test_a_reclaimed_replica_is_released_when_its_replacement_is_ready(
    world: World, low: int, count: int
) -> None:
    world.load = {"core": {"in_flight": 2 * count}}
    world.deploy(service_spec(replicas=Replicas(min=low, max=count)), 10)
    old = world.tasks()
    world.slots = dict.fromkeys(PLACES, 0)
    moving = (RunCondition(kind=ConditionKind.MOVING_SOON),)
    for task in old:
        world.harness.update(task, RunState.RUNNING, "core", conditions=moving)
    world.run(2)
    world.slots["edge"] = count
    world.run(2)
    assert not messages(world.harness.effects, StartMove)
    world.run(5)
    released = {move.task for _, move in messages(world.harness.effects, StartMove)}
    assert released == {str(task.name) for task in old}

    for task in old:
        world.harness.end(task, Outcome.RECLAIMED, region="core")
    world.run(10)
    assert world.ready == {"edge": count}
    assert min(world.ready_counts) == len(world.tasks()) == count


@pytest.mark.parametrize("low", [0, 1])
def test_a_drained_region_hands_its_replica_over(world: World, low: int) -> None:
    world.deploy(service_spec(replicas=Replicas(min=low, max=1)), 6)
    (region,) = world.ready
    world.harness.handle(CreateDrain(correlation_id=1, region=region, id="d", reason="", actor="a"))
    world.run(10)
    assert min(world.ready_counts) == 1
    assert [task.region != region for task in world.tasks()] == [True]


def test_a_policy_change_withdraws_routes_and_stops_replicas(world: World) -> None:
    def set_zone(*places: str) -> None:
        policy = parse_policy(f"zones: {{CAMPUS: [{', '.join(places)}]}}".encode())
        world.harness.handle(PolicyChanged(policy=policy))

    set_zone(PLACES["edge"], PLACES["core"])
    regions = (RegionReplicas(name="edge", min=1), RegionReplicas(name="core", min=1))
    world.deploy(service_spec("CAMPUS", replicas=Replicas(regions=regions)), 6)
    assert world.peers == {"edge": ("core",), "core": ("edge",)}
    set_zone(PLACES["edge"])
    world.run(1)
    assert world.peers == {"edge": ()}
    assert [task.region for task in world.tasks()] == ["edge"]


def test_peers_are_within_max_rtt_nearest_first_and_survive_a_restart(world: World) -> None:
    rtts = {("edge", "far"): 2.0, ("edge", "core"): 8.0, ("core", "far"): 90.0}
    pairs = {pair: Measured(ms) for pair, ms in rtts.items()}
    world.harness.core.router.latencies = KnownLatencies(pairs, {})
    world.deploy(service_spec(max_rtt=10, replicas=Replicas(min=0, max=4)))
    world.load = {"core": {"in_flight": 6}}
    world.run(8)
    before, expected = world.tasks(), {"edge": ("far", "core"), "core": (), "far": ()}
    assert world.peers == expected

    world.harness.restart()
    world.harness.effects.clear()
    world.harness.advance(2)
    world.connect()
    world.load = {}
    world.run(10)
    assert world.peers == expected
    assert [task.id for task in world.tasks()] == [task.id for task in before]


def test_keys_reach_regions_and_deletion_ends_everything(world: World) -> None:
    world.deploy(service_spec(), 6)
    world.change(add_key=ServiceKey(id="a", sha256="a" * 64))
    world.change(add_key=ServiceKey(id="b", sha256="b" * 64))
    world.change(revoke_key="a")
    sent = messages(world.harness.advance(0), ServiceRoutes)
    assert {routes.routes[0].key_sha256s for _, routes in sent} == {("b" * 64,)}
    assert one(world.change(revoke_key="a"), Fail).error.reason is Reason.NOT_FOUND

    world.change(delete=True)
    world.run(1)
    assert (world.peers, world.harness.core.tasks.live) == ({}, {})


def test_old_revisions_are_released(world: World) -> None:
    for _ in range(6):
        world.deploy(service_spec(), 10)
    assert [revision.number for revision in world.service.revisions] == [3, 4, 5, 6]
    assert len(world.harness.core.tasks.live) == 5
    assert "available: 3, 4, 5, 6" in str(one(world.change(rollback_to=1), Fail).error)


@pytest.mark.parametrize(
    ("spec", "text"),
    [
        (service_spec("US"), "cannot be served in any region"),
        (service_spec("DE", replicas=Replicas(regions=EDGE_AND_CORE)), "served in edge, core"),
        (service_spec(protocol=ServiceProtocol.GRPC), "must stay http"),
    ],
)
def test_a_deployment_that_cannot_work_is_refused(world: World, spec: TaskSpec, text: str) -> None:
    world.deploy(service_spec())
    assert text in str(one(world.harness.create(spec), Fail).error)
    assert present(world.service.current).number == 1


@pytest.mark.parametrize("wait_cost", [0, 20, 500])
def test_the_wait_cost_crosses_the_protocol(wait_cost: int) -> None:
    spec = service_spec(wait_cost=wait_cost)
    assert SPEC.from_pb(SPEC.to_pb(spec)) == spec


def test_the_start_time_is_measured_and_stored(world: World) -> None:
    revision = world.deploy(service_spec(replicas=Replicas(regions=EDGE_AND_CORE)))
    world.unready.add(revision.id)
    world.run(20)
    assert world.harness.core.scalers.get(PATH, "edge").starts_ms == ()
    world.unready.clear()
    world.run(1)
    world.harness.restart()
    assert world.harness.core.scalers.get(PATH, "edge").starts_ms == pytest.approx([20_000], 0.1)


def deploy_learned(world: World) -> Task:
    """Deploy at most one replica, and restart with a policy that keeps it warm in `core`."""
    regions = (RegionReplicas(name="core", max=1), RegionReplicas(name="edge", max=1))
    replicas = Replicas(min=0, max=1, regions=regions)
    revision = world.deploy(service_spec(replicas=replicas, scale_down_after=5_000), 5)
    earlier = ScaledService(changed(GOAL, max_replicas=1, scale_down_after_ms=5_000))
    earlier.scaler.starts_ms *= 5
    earlier.run_sparse()
    earlier.train()
    world.harness.rows |= earlier.rows
    world.harness.restart()
    world.connect()
    world.run(20)
    assert set(world.live_counts) == {1}
    assert present(world.service.regions[0].scaling).rule is ScalingRule.LEARNED
    assert SERVICE.from_pb(SERVICE.to_pb(world.service)).regions == world.service.regions
    return revision


def test_a_warm_replica_yields_to_a_region_with_requests(world: World) -> None:
    deploy_learned(world)
    world.load["edge"] = {"queued": 1}
    world.run(6)
    assert world.ready == {"edge": 1}
    assert max(world.live_counts) == 1
    world.change(delete=True)
    world.harness.restart()
    world.harness.advance(1)
    assert not {kind for kind, _ in world.harness.rows} & {SCALER, LOAD_DAY}


@pytest.mark.parametrize(("minimum", "max_rtt", "warm"), [(0, 0, 1), (1, 0, 1), (0, 1, 2)])
def test_idle_regions_share_a_warm_replica_if_they_can_spill(
    world: World, minimum: int, max_rtt: int, warm: int
) -> None:
    regions = (RegionReplicas(name="core", min=minimum, max=1), RegionReplicas(name="edge", max=1))
    replicas = Replicas(min=minimum, max=2, regions=regions)
    world.deploy(service_spec(replicas=replicas, scale_down_after=5_000, max_rtt=max_rtt), 5)
    earlier = ScaledService(changed(GOAL, max_replicas=1, scale_down_after_ms=5_000))
    earlier.scaler.starts_ms *= 5
    earlier.run_sparse()
    earlier.train()
    world.harness.rows |= earlier.rows | earlier.rows_for(PATH, "edge")
    world.harness.restart()
    world.connect()
    world.run(15)
    world.run(15)
    assert set(world.ready_counts) == set(world.live_counts) == {warm}

    world.load["edge"] = {"spilled": 1}
    world.run(6)
    assert world.ready["edge"] == 1
    world.load.clear()
    world.run(20)
    assert min(world.ready_counts) == world.live_counts[-1] == warm


def test_a_warm_replica_that_fails_is_not_replaced(world: World) -> None:
    world.crashing.add(deploy_learned(world).id)
    world.run(10)
    assert set(world.live_counts[4:]) == {0}
    assert present(world.service.regions[0].scaling).reason is ScalingReason.REPLICAS_LIMITED


def model_spec(name: str, region: str, *models: str, within: str = "") -> TaskSpec:
    replicas = Replicas(min=0, regions=(RegionReplicas(name=region),))
    return changed(service_spec(within, models=models, replicas=replicas), name=name)


def test_a_model_is_offered_and_started_from_the_regions_of_other_models(world: World) -> None:
    world.deploy(model_spec("web", "core", "a", within="CN"), 60)
    assert (world.ready, world.peers) == ({}, {"core": ()})
    world.deploy(model_spec("near", "edge", "b"))
    world.deploy(model_spec("abroad", "far", "c"), 2)
    assert {s.region: s.peers for s in world.service.regions} == {"core": (), "edge": ("core",)}
    world.load["edge"] = {"queued": 1}
    world.run(6)
    assert world.ready == {"core": 1}

    world.harness.handle(ChangeService(path="demo/near", delete=True))
    world.run(11)
    assert [site.region for site in world.service.regions] == ["core"]


def test_a_model_is_not_offered_outside_its_placement(world: World) -> None:
    spec = model_spec("web", "core", "a")
    world.deploy(changed(spec, placement=changed(spec.placement, only=("core", "far"))), 6)
    world.deploy(model_spec("near", "edge", "b"))
    world.deploy(model_spec("abroad", "far", "c"), 2)
    assert [site.region for site in world.service.regions] == ["core", "far"]


def test_a_model_name_belongs_to_one_service_of_a_project(world: World) -> None:
    check = world.harness.core.catalog.check
    world.deploy(model_spec("web", "core", "a"), 6)
    rival = model_spec("rival", "core", "a")
    assert "web already serves a" in str(check("demo", rival))
    assert "same URL" in str(check("demo", model_spec("v1", "core")))
    assert check("other", rival) is None

    world.deploy(model_spec("web", "core", "b"), 10)
    world.deploy(rival)
    assert "rival already serves a" in str(one(world.change(rollback_to=1), Fail).error)


def test_a_public_service_runs_only_where_it_is_allowed() -> None:
    world = World(CoreHarness(serves=True, public_regions=("core", "far")))
    listed = service_spec(public=True, replicas=Replicas(regions=EDGE_AND_CORE))
    assert "not allowed in edge" in one(world.harness.create(listed), Fail).error.message

    def is_public() -> bool:
        return dict(messages(world.harness.effects, ServiceRoutes))["core"].routes[0].public

    world.deploy(service_spec(public=True), 6)
    assert world.peers == {"core": ("far",), "far": ("core",)}
    assert is_public()
    world.deploy(service_spec(), STEP_S)
    assert world.states == [RevisionState.SERVING, RevisionState.DEPLOYING]
    assert not is_public()


@pytest.mark.parametrize(("sockets", "requests", "replicas"), [(1, 0, 1), (99, 2, 1), (101, 0, 2)])
def test_websockets_scale_by_their_own_limit(
    world: World, sockets: int, requests: int, replicas: int
) -> None:
    world.load["core"] = {"websockets": sockets, "in_flight": requests}
    world.deploy(service_spec(websockets=100, replicas=Replicas(min=0, max=5)), 45)
    assert world.ready == {"core": replicas}


@pytest.mark.parametrize("count", [1, 3])
def test_an_update_without_spare_capacity_stops_an_old_replica_and_says_so(count: int) -> None:
    world = World(slots={"edge": count, "core": 0, "far": 0})
    spec = service_spec(replicas=Replicas(min=count))
    world.deploy(spec, 30)
    second = world.deploy(spec, 28)
    assert min(world.ready_counts) == count
    [notice] = [replica.message for replica in world.service.replicas if replica.revision == 2]
    assert f"1 of {count} old replicas must stop" in notice
    assert ("downtime" in notice) == (count == 1)

    world.run(200)
    assert min(world.ready_counts) == count - 1
    assert [task.group for task in world.tasks(TaskState.RUNNING)] == [second.id] * count


@pytest.mark.parametrize("fault", ["crash", "no node", "rollback"])
def test_the_old_replica_returns_if_an_update_in_its_place_fails(fault: str) -> None:
    world = World(slots={"edge": 1, "core": 0, "far": 0})
    spec = service_spec(replicas=Replicas(regions=EDGE_AND_CORE[:1]))
    first = world.deploy(spec, 6)
    world.crashing.add(world.deploy(spec).id)
    world.slots["edge"] = int(fault == "crash")
    world.run(130 if fault == "no node" else 20)
    assert min(world.ready_counts) == 0
    if fault == "rollback":
        world.change(rollback_to=1)
    world.run(15)
    assert world.states == [RevisionState.SERVING, RevisionState.FAILED]
    world.slots["edge"] = 1
    world.run(5)
    assert [task.group for task in world.tasks(TaskState.RUNNING)] == [first.id]


def test_the_only_replica_stays_while_a_queued_task_could_take_its_place() -> None:
    world = World(slots={"edge": 1, "core": 0, "far": 0})
    spec = service_spec(replicas=Replicas(regions=EDGE_AND_CORE[:1]))
    world.deploy(spec, 6)
    second = world.deploy(spec, 1)
    world.deploy(changed(spec, name="other"), 40)
    assert min(world.ready_counts) == 1
    assert "queued tasks could take" in world.service.replicas[-1].message

    world.slots["edge"] = 2
    world.run(20)
    assert second.id in [task.group for task in world.tasks(TaskState.RUNNING)]


def test_an_update_prefers_spare_capacity_in_the_last_region_to_downtime() -> None:
    world = World(slots={"edge": 0, "core": 1, "far": 1})
    world.deploy(service_spec(), 6)
    second = world.deploy(service_spec(), 60)
    assert min(world.ready_counts) == 1
    assert [task.group for task in world.tasks()] == [second.id]


@pytest.mark.parametrize(
    ("old", "new", "count"),
    [
        (Accelerators(count=1), Accelerators(count=2), 2),
        (Accelerators(count=2), Accelerators(count=1), 1),
        (Accelerators(fraction=250), Accelerators(count=1), 4),
        (Accelerators(), Accelerators(count=1), 0),
        (Accelerators(count=1, model=("A100",)), Accelerators(count=1, model=("H100",)), 0),
    ],
)
def test_only_replicas_with_useful_devices_stop(
    old: Accelerators, new: Accelerators, count: int
) -> None:
    assert replicas_to_stop(Resources(accelerators=old), Resources(accelerators=new)) == count


@pytest.mark.parametrize("is_reclaimed", [True, False])
def test_a_service_returns_if_the_region_with_all_replicas_goes_for_good(
    world: World, is_reclaimed: bool
) -> None:
    world.deploy(service_spec(replicas=Replicas(min=2, max=2)), 6)
    assert world.ready == {"core": 2}
    if is_reclaimed:
        world.slots["core"] = 0
        for task in world.tasks():
            world.harness.end(task, Outcome.RECLAIMED, region="core")
    else:
        world.harness.disconnect("core")
        del world.harness.sessions["core"]
    world.run(10)
    assert world.ready == {"edge": 2}


@pytest.mark.parametrize(("mode", "ready"), [(OnDisconnect.STAY, 0), (OnDisconnect.MOVE, 1)])
def test_a_lost_replica_holds_the_hourly_budget_while_it_may_be_running(
    mode: OnDisconnect, ready: int
) -> None:
    world = World(CoreHarness(serves=True, price_list=PRICES))
    spec = service_spec(budget=Budget(per_hour=Money("EUR", 3_600)))
    world.deploy(changed(spec, tolerance=changed(spec.tolerance, on_disconnect=mode)), 6)
    world.harness.disconnect("core")
    del world.harness.sessions["core"]
    world.run(60)
    assert sum(world.ready.values()) == ready


@pytest.mark.parametrize("lost", ["region", "node"])
@pytest.mark.parametrize("limit", ["budget", "quota", None])
def test_a_lost_replica_is_given_up_after_a_lease_if_it_blocks_its_replacement(
    lost: str, limit: str | None
) -> None:
    harness = CoreHarness(serves=True, price_list=PRICES)
    world = World(harness)
    spec = service_spec(budget=Budget(per_hour=Money("EUR", 3_600)) if limit == "budget" else None)
    spec = changed(spec, tolerance=Tolerance())
    if limit == "quota":
        settings = ProjectSettings(quotas=Quotas(device_millis=1_000))
        harness.handle(SetProject(correlation_id=0, id="demo", create=True, settings=settings))
        spec = changed(spec, resources=Resources(accelerators=Accelerators(count=1)))
    world.deploy(spec, 6)
    (first,) = world.tasks()
    if lost == "region":
        harness.disconnect("core")
        del harness.sessions["core"]
    else:
        harness.update(first, RunState.RUNNING, "core", wait=Wait(reason=WaitReason.STALE))
    half_lease_s = harness.timing.lease_ms / 2000
    world.run(half_lease_s)
    assert bool(world.ready) == (limit is None)
    world.run(half_lease_s + 4)
    assert sum(world.ready.values()) == 1
    is_billed = harness.core.ledger.find("core", first.id, first.epoch) is not None
    assert is_billed == (first.id in harness.core.tasks.live) == (limit is None)


def test_a_replica_that_is_lost_while_it_stops_does_not_count_toward_max(world: World) -> None:
    world.deploy(service_spec(replicas=Replicas(min=1, max=1)), 6)
    world.harness.cancel(world.tasks()[0])
    world.harness.disconnect("core")
    del world.harness.sessions["core"]
    world.run(5)
    assert world.ready == {"edge": 1}


@pytest.mark.parametrize(
    ("regions", "chosen"), [((), "far"), (EDGE_AND_CORE, "edge")], ids=["by-score", "listed"]
)
def test_the_first_replica_goes_where_the_plan_says(
    regions: tuple[RegionReplicas, ...], chosen: str
) -> None:
    world = World()
    harness = world.harness
    fast = changed(NODES[1], model="H100 80GB HBM3")
    slow = changed(NODES[1], model="V100-SXM2-16GB")
    for region, place in PLACES.items():
        harness.send_summary(
            region, jurisdiction=place, classes=(fast if region == "far" else slow,)
        )
    spec = service_spec(replicas=Replicas(regions=regions))
    spec = changed(spec, resources=Resources(accelerators=Accelerators(count=1)))
    effects = harness.handle(PlanTask(correlation_id=99, spec=spec, project="demo"))
    for region, request in messages(effects, OfferRequest):
        effects = harness.offer(request, region)
    assert reply(effects, Plan).chosen == chosen

    revision = harness.submit(spec)
    harness.advance(2)
    assert [each.pinned_region for each in harness.members(revision)] == [chosen]
