"""Plans with a faulty region, a faulty node and a tenant with extreme estimates.

These parties never heal. Their messages pass through the production encoding and validation, so a
core receives exactly the false numbers that a server would accept.
"""

import random
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any

import msgspec

from federation.server.region import validation as federation_validation
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.model.money import Money
from intertie.model.pool import Summary
from intertie.model.run_update import RunUpdate
from intertie.model.spec import (
    Accelerators,
    Budget,
    Estimate,
    Objective,
    Placement,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
    Variant,
    When,
)
from intertie.model.units import DAY_MS, HOUR_MS, MIB
from intertie.transport.versions import PROTOCOL_MAX
from regional.server.agent import validation as region_validation
from serverlib.model.agent_session import AgentHello, AgentRunUpdate, UsageSample
from serverlib.model.federation_session import Offer, RegionHello
from serverlib.wire.agent import agent_message_from_pb, agent_message_to_pb
from serverlib.wire.federation_session import region_message_from_pb, region_message_to_pb
from tests.simulator.checkers.isolation import BYSTANDERS
from tests.simulator.engine.history import InternalError
from tests.simulator.services.federation import FEDERATION
from tests.simulator.services.workload import Workload
from tests.simulator.swarm.cluster import Cluster
from tests.simulator.swarm.plan import (
    PROJECT,
    ClientRequest,
    Fault,
    FaultyParties,
    NodePlan,
    Plan,
    RegionPlan,
)

MAX_CALLS_PER_BATCH = 500_000
"""Function calls that a core may make for one batch of events. Healthy ones need far fewer."""
_YEAR_MS = 365 * DAY_MS
_EXTREMES = (0, 1, 1_000, 2**20, 2**31 - 1, 2**40, 2**47, 2**53, 2**63 - 1)
_IDENTIFIERS = frozenset(
    {"token", "revision", "interval", "index", "variant", "exit_code", "signal", "placements"}
)
"""Numbers that name a thing or a result. No one can tell a forged result from a true one."""
_REFUSALS = ("", "", "", "INTERNAL", "INTERNAL", "PAYLOAD_INVALID", "NOT_LENT", "WRONG_STATE")


def generate_faulty_plan(seed: int) -> Plan:
    """Return a plan in which the node `oslo-1` is healthy, and can run every bystander's task."""
    rng = random.Random(f"{seed}/faulty parties")

    def region(name: str, jurisdiction: str, price: int) -> RegionPlan:
        nodes = tuple(NodePlan(id=f"{name}-{n}", cpu=4_000, devices=2) for n in (1, 2))
        return RegionPlan(id=name, jurisdiction=jurisdiction, nodes=nodes, price=price)

    safety_ms = 20_000
    requests = [*_extreme_requests(rng)]
    for _ in range(6):
        at_ms = rng.randint(1_000, safety_ms)
        request = ClientRequest(kind="submit", at_ms=at_ms, spec=_ordinary_spec(rng))
        requests.append(replace(request, project=rng.choice(BYSTANDERS)))
    restart = Fault(kind="crash", at_ms=rng.randint(5_000, 18_000), for_ms=500, target=FEDERATION)
    return Plan(
        seed=seed,
        regions=(region("berlin", "DE/DE-BE/spree", 2), region("oslo", "NO/NO-03/fjord", 3)),
        requests=tuple(requests),
        faults=rng.choice(((), (restart,))),
        workload=Workload(min_duration_ms=200, max_duration_ms=3_000),
        safety_ms=safety_ms,
        faulty=FaultyParties(
            region="berlin",
            node="oslo-2",
            refusal=rng.choice(_REFUSALS),
            failing_nodes=rng.choice(((), (), ("oslo-2",), ("berlin-1", "berlin-2"))),
            false_share=rng.choice((0.05, 0.3, 0.6)),
        ),
    )


def _spec(devices: int, **fields: Any) -> TaskSpec:
    accelerators = Accelerators(count=devices)
    resources = Resources(cpu=500, memory=128 * MIB, disk=MIB, accelerators=accelerators)
    spec = TaskSpec(name="train", run=RunSpec(command=("true",)), resources=resources)
    return changed(spec, **fields)


def _ordinary_spec(rng: random.Random) -> TaskSpec:
    """Return a task whose budget and deadline suit its own estimate, with little to spare."""
    objective = rng.choice((Objective.SUCCESS, Objective.COST))
    array = rng.choice((0, 0, 3))
    has_deadline = objective is Objective.SUCCESS and rng.random() < 0.5
    return _spec(
        rng.choice((0, 1)),
        array=array,
        objective=objective,
        estimate=rng.choice((None, Estimate(duration=HOUR_MS))),
        budget=rng.choice((None, Budget(total=Money("EUR", 4 * max(1, array))))),
        tolerance=Tolerance(deadline=HOUR_MS + 60_000 if has_deadline else 0),
        placement=Placement(prefer=rng.choice(((), ("berlin",)))),
    )


def _extreme_requests(rng: random.Random) -> Iterator[ClientRequest]:
    for at_ms in (500, 4_000, 8_000, 12_000):
        variant = Variant(when=When(), name="only", speed=rng.choice((1, 1_000_000)))
        spec = _spec(
            1,
            run=RunSpec(command=("true",), variants=rng.choice(((), (variant,)))),
            estimate=rng.choice((None, Estimate(duration=1), Estimate(duration=_YEAR_MS))),
            objective=rng.choice([each for each in Objective if each is not Objective.LATENCY]),
            tolerance=Tolerance(deadline=rng.choice((0, 0, _YEAR_MS))),
        )
        yield ClientRequest(kind="submit", at_ms=at_ms, project=PROJECT, spec=spec)


class FaultyPartyInjector:
    """Makes the parties of `cluster.plan.faulty` misbehave, and limits the work of the servers."""

    def __init__(self, cluster: Cluster, faulty: FaultyParties) -> None:
        self._cluster = cluster
        self._faulty = faulty
        self._rng = random.Random(f"{cluster.plan.seed}/false numbers")
        cluster.memberships[faulty.region].refusal = faulty.refusal
        for node in faulty.failing_nodes:
            cluster.machines[node].agent.staging_failure_rate = 1.0
        for name in (FEDERATION, *cluster.regions):
            cluster.hosts[name].max_calls = MAX_CALLS_PER_BATCH
        cluster.network.intercept = self._intercept

    def _intercept(self, source: str, message: object) -> object | None:
        """Return a message as its receiver's core gets it, or None if the receiver refuses it."""
        try:
            if isinstance(message, Summary | Offer | RunUpdate):
                return self._from_region(source, message)
            if source == self._faulty.node and isinstance(
                message, AgentHello | AgentRunUpdate | UsageSample
            ):
                return self._from_faulty_node(message)
        except (IntertieError, ValueError) as error:
            if source not in (self._faulty.region, self._faulty.node):
                text = f"a healthy region's {type(message).__name__} is invalid: {error!r}"
                self._cluster.recorder.add(InternalError(self._cluster.loop.now_ms, source, text))
            return None
        return message

    def _from_region(self, region: str, message: Any) -> object:
        if region == self._faulty.region:
            message = self._falsify(message, region_message_to_pb)
        message = region_message_from_pb(region_message_to_pb(message))
        hello = RegionHello(
            region=region,
            incarnation="-",
            jurisdiction=self._cluster.memberships[region].service.jurisdiction,
            software="1",
            protocol_min=1,
            protocol_max=1,
        )
        federation_validation.check_message(message, hello)
        return message

    def _from_faulty_node(self, message: Any) -> object:
        message = self._falsify(message, agent_message_to_pb)
        message = agent_message_from_pb(agent_message_to_pb(message))
        if isinstance(message, AgentHello):
            peer = Identity(None, Role.NODE, None, None, message.node, "1", 0, 0)
            hello = changed(message, protocol_min=PROTOCOL_MAX, protocol_max=PROTOCOL_MAX)
            region_validation.check_hello(hello, peer, message.site)
        else:
            region_validation.check_message(message)
        return message

    def _falsify(self, message: Any, encode: Callable[[Any], object]) -> Any:
        """Sometimes replace a few numbers with extreme ones that the protocol can carry."""
        if self._rng.random() >= self._faulty.false_share:
            return message
        for _ in range(self._rng.choice((1, 2, 6))):
            with suppress(IntertieError, ValueError, AssertionError):
                path = self._rng.choice(list(_number_paths(message)))
                false = _with_number(message, path, self._rng.choice(_EXTREMES))
                encode(false)
                message = false
        return message


def _number_paths(value: object) -> Iterator[tuple[Any, ...]]:
    """Yield the field names, indexes and keys that lead to each quantity in a message."""
    children: dict[Any, object] = {}
    if type(value) is int:
        yield ()
    elif isinstance(value, msgspec.Struct):
        children = msgspec.structs.asdict(value)
    elif isinstance(value, tuple):
        children = dict(enumerate(value))
    elif isinstance(value, dict):
        children = value
    for key, child in children.items():
        if key not in _IDENTIFIERS:
            yield from ((key, *path) for path in _number_paths(child))


def _with_number(value: Any, path: tuple[Any, ...], number: int) -> Any:
    if not path:
        return number
    key = path[0]
    if isinstance(value, msgspec.Struct):
        return changed(value, **{key: _with_number(getattr(value, key), path[1:], number)})
    child = _with_number(value[key], path[1:], number)
    if isinstance(value, dict):
        return {**value, key: child}
    return (*value[:key], child, *value[key + 1 :])
