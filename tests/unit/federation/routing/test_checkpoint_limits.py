"""`plan` names the limits that a large checkpoint will meet."""

from typing import Any

import pytest

from federation.domain.events import PlanTask
from federation.domain.routing.checkpoint_limits import checkpoint_warnings
from intertie.base.values import changed
from intertie.model.checkpoint_rates import CheckpointRates
from intertie.model.spec import CheckpointSpec, Gang, Placement, Resources
from intertie.model.states import Outcome
from intertie.model.task import CheckpointRef, Plan
from serverlib.model.federation_session import OfferRequest
from tests.support.federation import CoreHarness, make_spec, messages, reply

GIB, TIB = 1 << 30, 1 << 40
LARGE = CheckpointSpec(size=TIB, write_time=180_000)


@pytest.mark.parametrize(
    ("disk", "fields", "expected"),
    [
        (300 * GIB, {}, []),
        (200 * GIB, {}, ["resources.disk"]),
        (300 * GIB, {"write_time": 900_000}, ["checkpoint.write_time"]),
    ],
)
def test_limits_of_the_task(disk: int, fields: dict[str, Any], expected: list[str]) -> None:
    spec = changed(
        make_spec(),
        gang=Gang(nodes=8, shared=()),
        resources=Resources(disk=disk),
        checkpoint=changed(LARGE, **fields),
    )
    assert [warning.partition(":")[0] for warning in checkpoint_warnings(spec)] == expected


@pytest.mark.parametrize(
    ("fields", "limits", "expected"),
    [
        ({}, {"notice_ms": 10_000}, ""),
        ({"write_time": 0}, {"notice_ms": 10_000}, "gets 10s to save"),
        ({}, {"pilot_grace_ms": 30_000}, "10s for the last upload"),
    ],
)
def test_limits_of_a_region(
    harness: CoreHarness, fields: dict[str, Any], limits: dict[str, int], expected: str
) -> None:
    harness.connect("eu")
    spec = changed(make_spec(), checkpoint=changed(LARGE, **fields))
    effects = harness.handle(PlanTask(correlation_id=99, spec=spec))
    for region, request in messages(effects, OfferRequest):
        effects = harness.offer(request, region, **limits)
    warnings = reply(effects, Plan).warnings
    assert len(warnings) == bool(expected)
    assert all(each.startswith("in eu: ") and expected in each for each in warnings)


@pytest.mark.parametrize(
    ("space", "uri", "fits"),
    [(3 * TIB, "", True), (3 * TIB - 1, "", False), (GIB, "s3://bucket/run", True)],
)
def test_region_needs_space_for_three_snapshots(space: int, uri: str, fits: bool) -> None:
    harness = CoreHarness(max_project_bytes=space)
    harness.connect("eu")
    spec = make_spec(checkpoint=changed(LARGE, uri=uri))
    if not fits:
        plan = reply(harness.handle(PlanTask(correlation_id=99, spec=spec)), Plan)
        assert not plan.verdicts[0].feasible
        assert "`checkpoint.size` does not fit into eu" in plan.remedy
        harness.max_project_bytes = 3 * TIB
        harness.connect("large")
    harness.submit(spec)
    harness.advance(1)
    assert set(dict(messages(harness.effects, OfferRequest))) == {"eu" if fits else "large"}


def test_plan_gives_the_pause_at_the_measured_rates(harness: CoreHarness) -> None:
    harness.connect("eu", checkpoint_rates=CheckpointRates(upload=GIB // 4))
    harness.connect("near", checkpoint_rates=CheckpointRates(fetch={"eu": GIB // 2}))
    harness.connect("far", checkpoint_rates=CheckpointRates(restore=1, fetch={"eu": -1}))
    checkpoint = CheckpointSpec(size=4 * GIB, write_time=5_000)
    spec = make_spec(checkpoint=checkpoint, placement=Placement(prefer=("eu",)))
    effects = harness.handle(PlanTask(correlation_id=99, spec=spec))
    for region, request in messages(effects, OfferRequest):
        effects = harness.offer(request, region, pilot_grace_ms=30_000)
    plan = reply(effects, Plan)
    assert all(verdict.feasible for verdict in plan.verdicts)
    assert "from eu to near would pause it for about 29s" in plan.move_pause
    assert "save 5s, upload 16s, transfer 8s, restore 4s (assumed)" in plan.move_pause
    assert [warning.partition(":")[0] for warning in plan.warnings] == ["in eu"]


@pytest.mark.parametrize("fast", ["a", "b"])
def test_a_task_moves_to_where_its_checkpoint_arrives_first(
    harness: CoreHarness, fast: str
) -> None:
    task = harness.run_task(make_spec(), "west")
    for region in "ab":
        rates = CheckpointRates(fetch={"west": GIB if region == fast else GIB // 100})
        harness.connect(region, checkpoint_rates=rates)
    harness.send_summary("west", accepting=False)
    now_ms = harness.clock.now().utc_ms
    saved = CheckpointRef(
        step=1, manifest="ab" * 32, size=20 * GIB, token=task.runs[0].token, committed_ms=now_ms
    )
    harness.end(task, Outcome.RECLAIMED, region="west", started_ms=now_ms, checkpoint=saved)
    harness.advance(0.01)
    for region, request in messages(harness.effects, OfferRequest)[-2:]:
        harness.offer(request, region)
    assert harness.core.tasks.live[task.id].region == fast
