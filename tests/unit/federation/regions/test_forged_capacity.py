"""No summary that passes validation breaks routing, plans or waits, which all projects share."""

import math
import random
from typing import Any

import pytest

from federation.domain.events import PlanTask
from federation.server.region.validation import check_message
from intertie.base.values import changed
from intertie.model.forecast import Pressure
from intertie.model.pool import LendingTerms, Location, NodeClass, NodesAt, Summary
from intertie.model.spec import Accelerators, Estimate, Gang, Resources, TaskSpec, Topology
from intertie.model.tags import TAGS
from intertie.model.task import Plan
from intertie.model.validate import validate, with_defaults
from intertie.wire.tasks import plan_to_pb, task_to_pb
from serverlib.model.federation_session import OfferRequest
from serverlib.wire.federation_session import region_message_from_pb, region_message_to_pb
from tests.support.dishonest_region import HOSTILE
from tests.support.federation import CoreHarness, make_gpu_class, make_spec, messages, reply
from tests.unit.federation.regions.test_faulty_regions import HELLO, summary

INT32 = (0, 1, 8, 1_000, 2**31 - 1, 2**31 - 1)
INT64 = (0, 1, 80 << 30, 2**53, 2**63 - 1, 2**63 - 1)
DURATIONS = (0, 1, 10**14)
TEXTS = ("", "nan", "inf", "-1", "0", "1e999", "9" * 400, "0." + "0" * 400 + "1", "²", HOSTILE)


def with_gpus(**fields: Any) -> Resources:
    return Resources(accelerators=Accelerators(**fields))


SPECS = (
    make_spec(),
    make_spec(
        resources=with_gpus(count=8, model=("H100",)), estimate=Estimate(duration=60_000, on="A100")
    ),
    make_spec(resources=with_gpus(count=2, min_bandwidth=100)),
    make_spec(resources=with_gpus(fraction=250)),
    make_spec(resources=with_gpus(memory=1 << 30)),
    make_spec(resources=with_gpus(count=1), requires=("device_tflops>=90000",)),
    make_spec(
        resources=with_gpus(count=1), requires=("device_bandwidth>=10", "interconnect>=pcie")
    ),
    make_spec(resources=with_gpus(count=1), gang=Gang(nodes=4, topology=Topology(required="rack"))),
    make_spec(gang=Gang(nodes=64, rdma=True, topology=Topology(preferred="block"))),
)


def forged_class(rng: random.Random) -> NodeClass:
    pick = rng.choice
    location = Location(**dict.fromkeys(("block", "rack", "nvlink", "fabric"), pick(TEXTS)))
    lies: dict[str, Any] = {
        **{name: pick(INT32) for name in ("nodes", "max_cpu", "max_devices", "free_cpu")},
        **{
            name: pick(INT32) for name in ("max_linked", "link_bandwidth", "saturated", "startable")
        },
        **{
            name: pick(INT64)
            for name in ("max_memory", "max_disk", "device_memory", "free_memory", "free_disk")
        },
        "model": pick((*TEXTS, "T4")),
        "partition": pick((1, 143, 1_000)),
        "free_blocks": {pick((0, 1, 1_024)): pick(INT32)},
        "free_shares": {pick(INT32): pick(INT32)},
        "locations": (NodesAt(location, pick(INT32)),),
        "tags": {name: pick(TEXTS) for name in TAGS if name not in ("guests", "gang_network")},
        "software": {"cuda": pick(TEXTS)},
        "is_secondary": True,
    }
    return changed(make_gpu_class(), **{k: v for k, v in lies.items() if rng.random() < 0.5})


def forged_summary(rng: random.Random) -> Summary:
    pick = rng.choice
    terms = LendingTerms(
        left_cpu=pick(INT32),
        left_memory=pick(INT64),
        left_devices=pick(INT32),
        closes_in_ms=pick(DURATIONS),
        longest_run_ms=pick(DURATIONS),
        notice_ms=pick(DURATIONS),
    )
    floats = (math.nan, math.inf, -1.0, 1.0, 0.0)
    return summary(
        revision=1_000,
        classes=tuple(forged_class(rng) for _ in range(pick((1, 1, 3)))),
        queued=pick(INT32),
        running=pick(INT32),
        health=pick((0.0, 5e-324, 1.0, 1.0)),
        lending=pick((None, terms)),
        device_pressure=Pressure(pick(floats), pick(floats)),
    )


def plan_and_submit(harness: CoreHarness, spec: TaskSpec, rng: random.Random) -> Plan:
    validate(spec := with_defaults(spec))
    effects = harness.handle(PlanTask(correlation_id=99, spec=spec))
    for region, request in messages(effects, OfferRequest):
        lies = {name: rng.choice(INT32) for name in ("units", "units_now", "position", "preempts")}
        effects = harness.offer(request, region, expected_wait_ms=rng.choice((0, 10**14)), **lies)
    task = harness.submit(spec)
    harness.place()
    task_to_pb(changed(harness.task(task), wait=harness.wait_of(task)))
    return reply(effects, Plan)


@pytest.mark.parametrize("seed", range(25))
def test_forged_capacity_breaks_no_plan_and_no_task(harness: CoreHarness, seed: int) -> None:
    rng = random.Random(seed)
    harness.connect()
    forged = region_message_from_pb(region_message_to_pb(forged_summary(rng)))
    check_message(forged, HELLO)
    harness.receive(forged)
    for spec in SPECS:
        assert plan_to_pb(plan_and_submit(harness, spec, rng)).ByteSize() < 20_000
