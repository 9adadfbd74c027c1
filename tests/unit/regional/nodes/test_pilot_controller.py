"""How many pilots a region starts and releases, against a scripted cluster."""

from dataclasses import dataclass, field
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.lending import Lending
from intertie.model.pool import Location, Summary
from intertie.model.spec import DataItem, Gang, Resources, RunSpec, TaskSpec
from intertie.model.states import Outcome
from intertie.model.validate.requests import resource_requests
from regional.domain.effects import WakeProvider
from regional.domain.events import ProviderObserved, SetLending
from regional.domain.provider_observation import (
    Actions,
    JobState,
    PilotCapacity,
    PilotJob,
    ProviderObservation,
)
from regional.domain.provisioning import provider
from regional.domain.provisioning.record import FIRST_EXCLUSION_MS
from regional.provider_config import CommandSection
from serverlib.model.agent_session import StartRun
from serverlib.model.federation_session import Offer, OfferRequest
from serverlib.model.pilots import PilotStatus
from serverlib.runtime.effects import Reply, Tick
from tests.support.regional import (
    CAPABILITY,
    SITE,
    TIMING,
    Region,
    gpu_spec,
    present,
    sent,
    task_name,
)

HALF = TaskSpec(run=RunSpec(command=("true",)), resources=Resources(cpu=2_000))
"""Takes half of a pilot."""
MINUTE_MS = 60_000


@dataclass
class Cluster:
    """Plays the adapter and the cluster. Submitted jobs stay pending until a test changes them."""

    region: Region
    settings: dict[str, Any] = field(default_factory=dict)
    jobs: dict[str, PilotJob] = field(default_factory=dict)
    count: int = 0
    capacity: PilotCapacity = field(default_factory=lambda: PilotCapacity(total=9, free=9))

    def restart(self, **settings: Any) -> None:
        self.settings |= settings
        table = {"kind": "command", "command": ["x"], "cpu": 4, "memory": "8GiB", **self.settings}
        table.setdefault("environment", {"INTERTIE_AGENT_SANDBOX__GANG_HOST_NETWORK": "true"})
        policy = CommandSection.model_validate(table).as_policy("lab")
        self.region.restart(site=changed(SITE, providers=(policy,)))
        self.region.connect_federation()
        self.poll()

    def observe(self, observation: ProviderObservation) -> Actions:
        (reply,) = (
            effect.value
            for effect in self.region.handle(ProviderObserved(1, "lab", observation))
            if isinstance(effect, Reply)
        )
        assert isinstance(reply, Actions)
        return reply

    def poll(self, submitted: tuple[str, ...] = ()) -> Actions:
        jobs, capacity = tuple(self.jobs.values()), self.capacity
        actions = self.observe(
            ProviderObservation(jobs=jobs, capacity=capacity, submitted=submitted)
        )
        for name in actions.cancel:
            del self.jobs[name]
        names = tuple(f"pilot-lab-{self.count + n}" for n in range(actions.submit))
        self.count += actions.submit
        for name in names:
            self.set(name, JobState.PENDING, "Priority")
        if names:
            assert not self.poll(names).submit, "the same demand is served twice"
        return actions

    def set(self, name: str, state: JobState, detail: str = "", host: str = "") -> None:
        self.jobs[name] = PilotJob(name=name, state=state, detail=detail, host=host)

    def join(self, name: str, host: str = "", **capability: Any) -> list[StartRun]:
        self.set(name, JobState.RUNNING, host=host)
        node = changed(CAPABILITY, **capability)
        return sent(self.region.attach(name, capability=node, pilot=PilotStatus()), StartRun)

    def wait(self, ms: int) -> list[object]:
        """Let time pass while the nodes send heartbeats."""
        out = []
        for step in [2_000] * (ms // 2_000) + [ms % 2_000]:
            self.region.advance_ms(step)
            self.region.renew()
            for node in self.region.sessions:
                self.region.heartbeat(node)
            out += self.region.handle(Tick())
        return out

    def offer(self, spec: TaskSpec) -> Offer:
        requests = resource_requests(spec)
        request = OfferRequest(id="o", resource_requests=requests, count=100, hold_ms=0)
        return sent(self.region.from_federation(request), Offer)[0]

    def lend(self, policy: Lending) -> None:
        ids: Any = {"correlation_id": 1, "request_id": "l", "request_digest": "d"}
        self.region.handle(SetLending(**ids, policy=policy, revision=-1))


@pytest.fixture
def cluster(region: Region, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """A provider that starts pilots only for tasks."""
    monkeypatch.setattr(provider, "MAX_DISCOVERY_FAILURES", 0)
    made = Cluster(region)
    made.restart(idle_timeout="1m", pending_timeout="3m", start_timeout="2m")
    return made


def test_an_empty_region_advertises_and_offers_what_it_could_start(cluster: Cluster) -> None:
    (node_class,) = sent(cluster.wait(2_000), Summary)[-1].classes
    assert (node_class.nodes, node_class.startable, node_class.free_cpu) == (4, 4, 16_000)
    offer = cluster.offer(HALF)
    assert (offer.units, offer.units_now) == (16, 0)
    for _ in range(10):
        cluster.region.assign(HALF)
    assert cluster.offer(HALF).units == 6
    for spec in (gpu_spec(1), changed(HALF, gang=Gang(nodes=5))):
        assert cluster.offer(spec).refusal == "no node could ever run it"


@pytest.mark.parametrize(("tasks", "pilots"), [(1, 1), (2, 1), (3, 2), (50, 4)])
def test_queued_runs_are_packed_onto_new_pilots(cluster: Cluster, tasks: int, pilots: int) -> None:
    for _ in range(tasks):
        cluster.region.assign(HALF)
    assert WakeProvider("lab") in cluster.wait(100)
    assert cluster.poll().submit == pilots
    cluster.restart()
    assert cluster.count == pilots, "a restarted region adopts its pilots"


def test_the_first_pilot_of_a_gang_waits_for_the_second(cluster: Cluster) -> None:
    cluster.region.assign(changed(HALF, gang=Gang(nodes=2)))
    assert cluster.poll().submit == 2
    assert not cluster.join("pilot-lab-0")
    cluster.wait(2 * MINUTE_MS)
    assert cluster.poll() == Actions()
    assert len(cluster.join("pilot-lab-1")) == 2


def test_no_pilot_starts_for_a_gang_that_it_would_refuse(cluster: Cluster) -> None:
    cluster.restart(environment={})
    cluster.region.assign(changed(HALF, gang=Gang(nodes=2)))
    assert cluster.poll().submit == 0


def test_a_pilot_is_released_only_after_its_idle_timeout(cluster: Cluster) -> None:
    cluster.region.assign(HALF)
    cluster.poll()
    (start,) = cluster.join("pilot-lab-0")
    cluster.region.report_running("pilot-lab-0", start)
    cluster.wait(2 * MINUTE_MS)
    assert cluster.poll() == Actions()
    cluster.region.report_ended("pilot-lab-0", start)
    cluster.poll()
    cluster.wait(MINUTE_MS - 1)
    assert cluster.poll() == Actions()
    cluster.wait(1)
    assert cluster.poll().cancel == ("pilot-lab-0",)


def test_an_idle_pilot_of_one_project_makes_way_for_another(cluster: Cluster) -> None:
    cluster.restart(max_pilots=1)
    cluster.region.assign(HALF)
    cluster.poll()
    (start,) = cluster.join("pilot-lab-0")
    cluster.region.report_running("pilot-lab-0", start)
    cluster.region.assign(HALF, task_name(99).replace("vision", "speech"))
    assert cluster.poll() == Actions()
    cluster.region.report_ended("pilot-lab-0", start)
    assert cluster.poll().cancel == ("pilot-lab-0",)
    assert cluster.poll().submit == 1


@pytest.mark.parametrize(
    ("policy", "pilots"), [(Lending(share=500), 2), (Lending(share=100), 0), (Lending(share=0), 0)]
)
def test_no_pilot_starts_beyond_the_lent_share(
    cluster: Cluster, policy: Lending, pilots: int
) -> None:
    for _ in range(8):
        cluster.region.assign(HALF)
    cluster.lend(policy)
    assert cluster.poll().submit == pilots
    assert sum(len(cluster.join(name)) for name in list(cluster.jobs)) == 2 * pilots
    assert not cluster.poll().submit


@pytest.mark.parametrize(
    ("state", "after_ms", "problem"),
    [
        (JobState.PENDING, 3 * MINUTE_MS, "a pilot was pending for 3m: why"),
        (JobState.RUNNING, 2 * MINUTE_MS, "a pilot ran for 2m without joining"),
        (JobState.ENDED, 0, "a pilot ended before it joined: why"),
    ],
)
def test_a_pilot_that_does_not_join_is_cancelled_and_explained(
    cluster: Cluster, state: JobState, after_ms: int, problem: str
) -> None:
    task, _ = cluster.region.assign(HALF)
    cluster.poll()
    cluster.set("pilot-lab-0", state, "why", host="n0")
    problem += " (excluded nodes: n0)"
    if after_ms:
        cluster.poll()
        cluster.wait(after_ms)
    assert cluster.poll() == Actions(
        cancel=("pilot-lab-0",), problem=problem, excluded_hosts=("n0",)
    )
    assert cluster.offer(HALF).refusal == f"provider lab: {problem}"
    cluster.wait(3_000)
    assert problem in present(cluster.region.run(task).wait).detail
    cluster.wait(6_900)
    assert cluster.region.run(task).result.outcome is Outcome.EVICTED


def test_the_backoff_doubles_until_a_pilot_joins(cluster: Cluster) -> None:
    for n, backoff_ms in enumerate((10_000, 20_000, 40_000)):
        cluster.region.assign(HALF)
        assert cluster.poll().submit == 1
        del cluster.jobs[f"pilot-lab-{n}"]
        cluster.poll()
        cluster.wait(backoff_ms - 1)
        assert not cluster.offer(HALF).units
        cluster.wait(1)
    cluster.region.assign(HALF)
    cluster.poll()
    cluster.join("pilot-lab-3")
    assert cluster.poll() == Actions()


def test_an_unreachable_cluster_changes_no_pilot_and_no_run(cluster: Cluster) -> None:
    task, _ = cluster.region.assign(HALF)
    cluster.poll()
    cluster.region.report_running("pilot-lab-0", *cluster.join("pilot-lab-0"))
    assert cluster.observe(ProviderObservation(error="down")) == Actions(problem="down")
    assert cluster.offer(HALF).units_now == 1
    assert cluster.offer(changed(HALF, gang=Gang(nodes=2))).refusal == "provider lab: down"
    cluster.jobs.clear()  # A missing job does not prove that the run is dead.
    assert cluster.poll() == Actions()
    cluster.wait(MINUTE_MS)
    assert cluster.region.run(task).is_live


def test_no_pilot_starts_for_a_run_that_it_could_not_take(cluster: Cluster) -> None:
    long, _ = cluster.region.assign(changed(HALF, run=changed(HALF.run, timeout=300 * MINUTE_MS)))
    assert not cluster.poll().submit
    cluster.wait(3_000)
    assert "lower run.timeout" in present(cluster.region.run(long).wait).detail
    cluster.region.assign(HALF)
    assert cluster.poll().submit == 1
    assert not cluster.join("pilot-lab-0", cpu=1_000), "it is smaller than configured"
    assert not cluster.poll().submit


def test_the_token_of_a_projects_provider_serves_no_other_project(cluster: Cluster) -> None:
    cluster.restart(project="speech")
    assert cluster.offer(HALF).refusal == "no node could ever run it"
    cluster.region.assign(HALF)
    assert not cluster.poll().submit
    speech = task_name(99).replace("vision", "speech")
    cluster.region.assign(HALF, speech)
    assert cluster.poll().submit == 1
    assert [start.task for start in cluster.join("pilot-lab-0", isolation="sandbox")] == [speech]
    assert not cluster.region.core.pool.pilots["pilot-lab-0"].is_sandboxed


@pytest.mark.parametrize("scale_ahead", [False, True])
def test_pilots_start_ahead_of_recurring_demand(cluster: Cluster, scale_ahead: bool) -> None:
    cluster.restart(scale_ahead=scale_ahead, idle_timeout=0, max_pilots=2)
    region = cluster.region
    region.restart(site=region.core.site, timing=changed(TIMING, forecast_step_ms=4_000))
    region.connect_federation()

    def pass_steps(steps: int) -> None:
        for _ in range(2 * steps):
            cluster.wait(2_000)
            cluster.poll()

    cluster.poll()
    for _ in range(4):
        region.assign(HALF)
    cluster.poll()
    starts = {name: cluster.join(name) for name in list(cluster.jobs)}
    pass_steps(8)
    for name, runs in starts.items():
        for start in runs:
            region.report_ended(name, start)
        region.from_node(name, PilotStatus(leaving="its wall time is over"))
    cluster.jobs.clear()
    cluster.poll()
    assert cluster.poll() == Actions()
    assert len(cluster.jobs) == 2 * scale_ahead
    pass_steps(4)
    assert not cluster.jobs, "spare pilots do not count as demand"


RDMA_GANG = changed(HALF, gang=Gang(nodes=2, rdma=True))
TWO_HOSTS = PilotCapacity(total=2, free=2, hosts={"n0": 1, "n1": 1})


def test_a_new_provider_finds_out_what_its_hosts_offer_and_remembers_it(region: Region) -> None:
    cluster = Cluster(region)
    cluster.restart(idle_timeout=0)
    assert not cluster.offer(RDMA_GANG).units
    assert cluster.poll() == Actions()
    cluster.join("pilot-lab-0", "n0", location=Location(fabric="ib"), disk=1)
    assert cluster.poll() == Actions(cancel=("pilot-lab-0",))
    cluster.restart()
    assert cluster.count == 1
    region.assign(RDMA_GANG)
    assert cluster.poll().submit == 2, "a full disk is not remembered"
    cluster.join("pilot-lab-1", "n1")
    actions = cluster.poll()
    assert (actions.submit, actions.problem) == (1, "a pilot lacked RDMA (excluded nodes: n1)")
    cluster.restart(scratch="/other")
    assert not cluster.offer(RDMA_GANG).units
    assert not cluster.poll().excluded_hosts


@pytest.mark.parametrize(("first", "excluded"), [("rw", ("n1",)), ("unavailable", ())])
def test_a_host_without_its_volume_is_excluded_but_an_outage_is_not_remembered(
    region: Region, first: str, excluded: tuple[str, ...]
) -> None:
    cluster = Cluster(region)
    cluster.restart(idle_timeout=0)
    cluster.poll()
    cluster.join("pilot-lab-0", "n0", software={"volume:scratch@*": first})
    cluster.poll()
    cluster.restart()
    region.assign(changed(HALF, data=(DataItem(name="saves", uri="volume:scratch"),)))
    assert cluster.poll().submit == 1
    cluster.join("pilot-lab-1", "n1", software={"volume:scratch@*": "unavailable"})
    assert cluster.poll().excluded_hosts == excluded


def test_without_a_task_a_broken_provider_stops_trying(
    region: Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(provider, "MAX_BACKOFF_MS", 1_000)
    cluster = Cluster(region)
    cluster.restart()
    for _ in range(3 * provider.MAX_DISCOVERY_FAILURES):
        cluster.jobs.clear()
        region.advance_ms(provider.MAX_BACKOFF_MS)
        cluster.poll()
    assert cluster.count == provider.MAX_DISCOVERY_FAILURES


def test_broken_hosts_are_excluded_for_a_time_that_doubles(cluster: Cluster) -> None:
    cluster.capacity = TWO_HOSTS
    for exclusion_ms in (FIRST_EXCLUSION_MS, 2 * FIRST_EXCLUSION_MS):
        cluster.restart()
        cluster.region.assign(changed(HALF, gang=Gang(nodes=2)))
        cluster.poll()
        for name, host in zip(cluster.jobs, TWO_HOSTS.hosts, strict=True):
            cluster.set(name, JobState.ENDED, "no driver", host)
        cluster.poll()
        cluster.restart()
        assert "no driver (all nodes are excluded: n0, n1)" in cluster.offer(HALF).refusal
        cluster.region.advance_ms(exclusion_ms - MINUTE_MS)
        assert cluster.poll().excluded_hosts == ("n0", "n1")
        assert not cluster.jobs
        cluster.region.advance_ms(MINUTE_MS)
        assert not cluster.poll().excluded_hosts


def test_a_queued_pilot_keeps_its_place_while_another_provider_is_tried(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(provider, "MAX_QUEUE_WAIT_MS", 4 * MINUTE_MS)
    region = cluster.region
    (lab,) = region.core.site.providers
    region.restart(site=changed(SITE, providers=(lab, changed(lab, name="cloud"))))
    region.connect_federation()
    empty = ProviderObserved(1, "cloud", ProviderObservation(jobs=(), capacity=TWO_HOSTS))
    region.assign(HALF)
    assert cluster.poll().submit == 1
    assert Reply(1, Actions()) in region.handle(empty)
    cluster.wait(3 * MINUTE_MS)
    assert Reply(1, Actions(submit=1)) in region.handle(empty)
    assert cluster.poll() == Actions()
    cluster.wait(MINUTE_MS)
    assert "a pilot was pending for" in cluster.poll().problem
