"""Placement on devices: topology, shares, models and nodes that change."""

import random
from collections import Counter
from collections.abc import Sequence
from typing import Any

import pytest
from msgspec.structs import asdict

from intertie.base.values import changed
from intertie.model.lending import Lending
from intertie.model.pool import WHOLE, Device, Location, NodeCapability, ResourceRequest
from intertie.model.spec import Accelerators, Resources, TaskSpec
from intertie.model.states import Outcome
from intertie.rules.scheduling.settings import PlacementPolicy
from regional.domain.effects import Alarm
from regional.domain.events import SetLending
from regional.domain.placement.fragmentation import TaskMix
from regional.domain.placement.placer import Placer, RankPlacement
from regional.domain.placement.resources import Claim, Hardware, NodeResources
from serverlib.model.agent_session import StartRun, StopRun
from serverlib.rules.capability.simulated import simulated_devices
from tests.support.configs import region_site
from tests.support.regional import CAPABILITY, Region, gpu_spec, gpus, sent

GIB = 1 << 30


def _node(devices: str = "H100:8", cpu: int = 64_000, **location: str) -> NodeCapability:
    found = simulated_devices(devices)
    return changed(CAPABILITY, cpu=cpu, devices=found, location=Location(**location))


def _placer(*nodes: NodeCapability, mix: TaskMix | None = None, **policy: Any) -> Placer:
    mix = mix or TaskMix()
    placer = Placer(PlacementPolicy(**policy), mix)
    for number, node in enumerate(nodes):
        placer.put(f"n{number}", NodeResources(Hardware.of(f"n{number}", node, {})))
        mix.count_node(placer.nodes[f"n{number}"], 1)
    return placer


def _request(devices: int = 1, **fields: Any) -> ResourceRequest:
    return ResourceRequest(**{"cpu": 1_000, "memory": 1, "disk": 1, "devices": devices, **fields})


def _share(fraction: int, sharing: str = "none", **fields: Any) -> ResourceRequest:
    return _request(fraction=fraction, sharing=sharing, **fields)


def _place(placer: Placer, request: ResourceRequest, project: str = "p") -> list[RankPlacement]:
    ranks = placer.find(request, project)
    for rank in ranks:
        claim = Claim(request, project, rank.devices, rank.share)
        placer.put(rank.node, placer.nodes[rank.node].plus(claim))
    return list(ranks)


def test_small_runs_leave_switches_and_numa_nodes_whole() -> None:
    placer = _placer(_node())
    chosen = [_place(placer, _request(count))[0].devices for count in (1, 2, 4, 1)]
    assert chosen == [(0,), (2, 3), (4, 5, 6, 7), (1,)]


def test_pair_goes_to_the_node_where_it_is_linked() -> None:
    placer = _placer(_node("A30:4"), _node("A30:4"))
    placer.put("n0", placer.nodes["n0"].plus(Claim(_request(2), "p", (0, 2))))
    assert [(rank.node, rank.devices) for rank in _place(placer, _request(2))] == [("n1", (0, 1))]
    assert not placer.fits(_request(2, link_bandwidth=300))
    assert placer.count(_request(2, link_bandwidth=200), 9) == 1
    assert placer.count(_request(2), 9) == 2


def test_gang_takes_the_smallest_domain_that_fits() -> None:
    racks = [("a", "x")] * 3 + [("b", "x")] * 2 + [("c", "y")] * 4
    placer = _placer(*(_node(rack=rack, block=block) for rack, block in racks))

    def racks_of(nodes: int, **fields: Any) -> str:
        ranks = placer.find(_request(8, nodes=nodes, **fields))
        return "".join(sorted(placer.nodes[rank.node].hardware.location.rack for rank in ranks))

    assert [racks_of(n) for n in (2, 3, 4, 5, 6)] == ["bb", "aaa", "cccc", "aaabb", "bbcccc"]
    assert racks_of(5, topology="rack") == racks_of(6, topology="block") == ""
    assert racks_of(5, preferred_topology="rack") == "aaabb"


def test_gang_gets_one_model_and_one_fabric() -> None:
    placer = _placer(_node(fabric="a"), _node("A100:8", fabric="a"), _node(fabric="b"))
    assert {rank.node for rank in placer.find(_request(nodes=2))} == {"n0", "n2"}
    assert not placer.find(_request(nodes=3))
    assert not placer.find(_request(nodes=2, rdma=True))
    assert len(placer.find(_request(0, nodes=2, rdma=True))) == 2


@pytest.mark.parametrize(
    ("first", "second", "operator", "is_shared"),
    [
        ("soft", "soft", True, True),
        ("soft", "soft", False, False),
        ("none", "soft", True, False),
        ("soft", "none", True, False),
    ],
)
def test_projects_share_a_device_only_if_everyone_accepts(
    first: str, second: str, operator: bool, is_shared: bool
) -> None:
    placer = _placer(_node("T4:1"), share_across_projects=operator)
    assert _place(placer, _share(300, first), "a")
    assert bool(_place(placer, _share(300, second), "b")) is is_shared
    assert bool(_place(placer, _share(300), "a")) is not is_shared


def test_mig_instance_has_one_run_and_is_no_whole_device() -> None:
    placer = _placer(_node("A100:1/2"))
    assert not placer.fits(_request())
    assert not placer.fits(_share(600))
    placed = [_place(placer, _share(100, "hw"), project) for project in "abc"]
    assert [[rank.devices for rank in ranks] for ranks in placed] == [[(0,)], [(1,)], []]


def test_share_avoids_leaving_a_rest_that_no_recent_task_can_use() -> None:
    def device_of(policy: str) -> tuple[int, ...]:
        mix = TaskMix()
        placer = _placer(_node("T4:2"), mix=mix, policy=policy)
        claims = (Claim(_share(used), "p", (i,), used) for i, used in enumerate((500, 300)))
        placer.put("n0", placer.nodes["n0"].plus(*claims))
        mix.observe(_share(500))
        return placer.find(_share(200), "p")[0].devices

    assert (device_of("best_fit"), device_of("fgd")) == ((0,), (1,))


def test_task_that_accepts_any_model_leaves_the_scarce_one() -> None:
    mix = TaskMix()
    placer = _placer(_node("T4:2"), _node("A10:8"), mix=mix)
    mix.observe(_request(device_models=("T4",)))
    mix.observe(_request())
    assert placer.find(_request())[0].node == "n1"


@pytest.mark.parametrize("policy", ["fgd", "best_fit", "spread", "random"])
def test_index_finds_a_place_exactly_if_a_scan_of_all_nodes_does(policy: str) -> None:
    rng, mix = random.Random(1), TaskMix()
    kinds = ("H100:8", "A30:4", "T4:2", "A100:1/4")
    nodes = (_node(rng.choice(kinds), 16_000, rack=rng.choice("abc")) for _ in range(12))
    placer = _placer(*nodes, mix=mix, policy=policy, share_across_projects=True)
    outcomes = Counter[bool]()
    for _ in range(400):
        sizes = {"cpu": rng.choice((500, 6_000)), "memory": rng.choice((1, 3 * GIB))}
        request = rng.choice(
            [
                _request(rng.choice((0, 1, 2, 4)), nodes=rng.choice((1, 2)), **sizes),
                _request(2, link_bandwidth=200, nodes=2, topology="rack", **sizes),
                _share(rng.randrange(100, 900), rng.choice(("none", "soft")), **sizes),
            ]
        )
        project = rng.choice("ab")
        mix.observe(request)
        expected = placer.fits(request, project, only=list(placer.nodes))
        assert bool(_place(placer, request, project)) is expected
        outcomes[expected] += 1
        for node in placer.nodes.values():
            used = Counter[int]()
            for claim in node.claims:
                used.update(dict.fromkeys(claim.devices, claim.share))
            assert max(used.values(), default=0) <= WHOLE
            assert min(node.cpu, node.memory) >= 0
        if (node := rng.choice(list(placer.nodes.values()))).claims and rng.random() < 0.6:
            placer.put(node.id, node.minus(rng.choice(node.claims)))
    assert min(outcomes.values()) > 50


def test_run_is_evicted_if_its_node_returns_with_other_devices(region: Region) -> None:
    region.connect_federation()
    region.attach(capability=changed(CAPABILITY, devices=gpus(2)))
    (start,) = sent(region.assign(gpu_spec(1))[1], StartRun)
    region.report_running("n1", start)
    region.detach()
    renumbered = (changed(gpus(2)[1], index=0), Device(index=1, uuid="x", vendor="a", model="b"))
    out = region.attach(capability=changed(CAPABILITY, devices=renumbered), runs=[start])
    assert {stop.outcome for stop in sent(out, StopRun)} == {Outcome.EVICTED}
    assert not sent(region.assign(gpu_spec(1))[1], StartRun), "the old run may use any device"
    assert sent(region.report_ended("n1", start, exit_code=None, signal=15), StartRun)
    assert sorted(c.is_secondary for c in region.core.pool.classes()) == [False, True]


def test_rack_in_two_blocks_is_ignored_until_it_is_corrected(region: Region) -> None:
    gang = _request(nodes=2, topology="rack")
    region.attach("n1", capability=_node(rack="r", block="a"))
    out = region.attach("n2", capability=_node(rack="r", block="b"))
    (alarm,) = (effect for effect in out if isinstance(effect, Alarm))
    assert "rack r declare the blocks a, b" in alarm.message
    assert not region.core.pool.capacity().fits(gang)
    assert region.core.pool.capacity().fits(changed(gang, topology=""))
    region.attach("n2", capability=_node(rack="r", block="a"))
    assert region.core.pool.capacity().fits(gang)
    assert not region.core.pool.nodes["n1"].topology_error


def test_lending_counts_shares_as_fractions(region: Region, spec: TaskSpec) -> None:
    region.connect_federation()
    region.attach(capability=_node("T4:2"))
    ids: dict[str, Any] = {"correlation_id": 1, "request_id": "r", "request_digest": "d"}
    region.handle(SetLending(**ids, policy=Lending(share=500), revision=-1))
    quarter = changed(spec, resources=Resources(accelerators=Accelerators(fraction=250)))
    started = [len(sent(region.assign(quarter)[1], StartRun)) for _ in range(5)]
    assert started == [1, 1, 1, 1, 0]


def _configured(nodes: Sequence[NodeCapability], *settings: str) -> Placer:
    return _placer(*nodes, **asdict(region_site(*settings).placement))


@pytest.mark.parametrize("allowed", ["true", "false"])
def test_operator_decides_whether_projects_share_a_device(allowed: str) -> None:
    placer = _configured([_node("T4:1")], f"placement.share_across_projects={allowed}")
    assert _place(placer, _share(300, "soft"), "a")
    assert bool(_place(placer, _share(300, "soft"), "b")) is (allowed == "true")
