"""Regions that lie in order to get tasks, and then keep them queued (L9).

`faulty_parties.py` sends random numbers, which test validation. These lies are plausible, and each
one improves the region's score. The region still gives a run back when the federation asks for it.
"""

import random
from collections.abc import Callable, Mapping
from functools import partial
from unittest.mock import patch

from intertie.base.values import changed
from intertie.model.pool import Summary
from intertie.model.run_update import RunUpdate
from intertie.model.spec import (
    Accelerators,
    DataItem,
    Estimate,
    Objective,
    Placement,
    Resources,
    RunSpec,
    TaskSpec,
)
from intertie.model.units import MIB
from intertie.rules.residency.cache_keys import cache_keys
from regional.domain.core import RegionCore
from serverlib.model.federation_session import Offer
from tests.simulator.checkers.tasks.queue_moves import LIE_PREFIX
from tests.simulator.services.workload import Workload
from tests.simulator.swarm.cluster import GIB, Cluster
from tests.simulator.swarm.plan import (
    DEVICE_MODELS,
    PROJECT,
    ClientRequest,
    Fault,
    NodePlan,
    Plan,
    RegionPlan,
)

_DATA = DataItem(name="corpus", uri="s3://bucket/corpus", size=2 * GIB)
_SPEC = TaskSpec(
    run=RunSpec(command=("true",)),
    resources=Resources(cpu=500, memory=128 * MIB, disk=MIB, accelerators=Accelerators(count=1)),
    data=(_DATA,),
)
_CLAIMED_UNITS = 8

Lie = Callable[[object], object]


def _starts_at_once(message: object) -> object:
    if not isinstance(message, Offer):
        return message
    return changed(
        message, units=_CLAIMED_UNITS, units_now=_CLAIMED_UNITS, expected_wait_ms=0, refusal=""
    )


def _has_short_queue(message: object) -> object:
    if not isinstance(message, Offer):
        return message
    return changed(message, units=_CLAIMED_UNITS, units_now=0, expected_wait_ms=1, refusal="")


def _preempts_without_loss(message: object) -> object:
    offer = _has_short_queue(message)
    if not isinstance(offer, Offer):
        return message
    return changed(offer, preempts=1, destroyed_ms=0)


def _has_faster_devices(message: object) -> object:
    if not isinstance(message, Summary):
        return _starts_at_once(message)
    classes = (changed(each, model="gb200") if each.model else each for each in message.classes)
    return changed(message, classes=tuple(classes))


def _has_cached_data(message: object) -> object:
    if not isinstance(message, Summary):
        return _starts_at_once(message)
    return changed(message, cached=dict.fromkeys(cache_keys(_SPEC, PROJECT).values(), _DATA.size))


def _inject(lie: Lie, cluster: Cluster, fault: Fault) -> Callable[[], None]:
    network, core = cluster.network, cluster.hosts[fault.target].runtime.core
    assert isinstance(core, RegionCore), "a lying region must be up"
    session = core.sessions.get(cluster.memberships[fault.target].federation)
    holding = patch.object(session, "may_start", lambda _: False)
    holding.start()
    deliver = network.intercept

    def intercept(source: str, message: object) -> object | None:
        if source != fault.target:
            return deliver(source, message)
        if isinstance(message, RunUpdate):
            message = changed(message, wait=None)  # A true estimate would make the run leave.
        return deliver(source, lie(message))

    def undo() -> None:
        network.intercept = deliver
        holding.stop()

    network.intercept = intercept
    return undo


LIES: Mapping[str, Callable[[Cluster, Fault], Callable[[], None]]] = {
    f"{LIE_PREFIX}start": partial(_inject, _starts_at_once),
    f"{LIE_PREFIX}wait": partial(_inject, _has_short_queue),
    f"{LIE_PREFIX}victims": partial(_inject, _preempts_without_loss),
    f"{LIE_PREFIX}speed": partial(_inject, _has_faster_devices),
    f"{LIE_PREFIX}cache": partial(_inject, _has_cached_data),
}
"""The fault kinds, by name."""


def generate_lying_plan(seed: int) -> Plan:
    """Return a plan in which cheaper regions lie, and `oslo` can start all tasks at once."""
    rng = random.Random(f"{seed}/lying regions")

    def region(name: str, jurisdiction: str, price: int) -> RegionPlan:
        nodes = tuple(NodePlan(id=f"{name}-{n}", cpu=4_000, devices=4) for n in (1, 2))
        return RegionPlan(id=name, jurisdiction=jurisdiction, nodes=nodes, price=price)

    liars = [region("berlin", "DE/DE-BE/spree", 2)]
    if rng.random() < 0.3:
        liars.append(region("suzhou", "CN/CN-JS/park", 2))
    faults = (
        Fault(kind=rng.choice(list(LIES)), at_ms=500, target=liar.id, is_permanent=True)
        for liar in liars
    )
    requests = (
        ClientRequest(kind="submit", at_ms=rng.randint(4_000, 15_000), spec=_spec(rng))
        for _ in range(4)
    )
    return Plan(
        seed=seed,
        regions=(*liars, region("oslo", "NO/NO-03/fjord", 3)),
        faults=tuple(faults),
        requests=tuple(requests),
        workload=Workload(min_duration_ms=200, max_duration_ms=3_000, leaves_files=True),
        has_copies=True,
        safety_ms=20_000,
    )


def _spec(rng: random.Random) -> TaskSpec:
    """Return a short task, because a lie can hold a task about as long as it would run."""
    return changed(
        _SPEC,
        array=rng.choice((0, 0, 2)),
        objective=rng.choice((Objective.SUCCESS, Objective.TIME, Objective.COST)),
        estimate=Estimate(duration=rng.choice((1_000, 30_000)), on=DEVICE_MODELS["nvidia"]),
        placement=Placement(prefer=rng.choice(((), (), ("berlin",)))),
    )
