"""What the federation sends, and what it explains, for homes and their guests."""

import re
from typing import Any

import pytest

from federation.domain.effects import SendAssignment
from federation.domain.events import SetProjectHome
from intertie.base.values import changed
from intertie.cli.workspaces import _changes_of
from intertie.model.features import declared_features
from intertie.model.pool import LendingLimit, LendingTerms
from intertie.model.spec import CheckpointSpec, Kind, Placement, RunSpec, TaskSpec
from intertie.model.states import Outcome, Party, TaskState
from intertie.model.task import CheckpointRef
from intertie.model.token import Token
from intertie.model.units import HOUR_MS
from intertie.model.validate.defaults import with_defaults
from serverlib.model.federation_session import OfferRequest
from tests.support.federation import (
    PROJECT,
    CoreHarness,
    all_of,
    make_node_class,
    make_spec,
    messages,
    present,
)


def terms(**fields: Any) -> LendingTerms:
    return LendingTerms(left_cpu=64_000, left_memory=1 << 40, notice_ms=60_000, **fields)


def test_a_silent_region_does_not_delay_work_at_home(harness: CoreHarness) -> None:
    harness.connect("eu", lending=terms(home_projects=(PROJECT,)))
    harness.connect("away")
    harness.handle(SetProjectHome(correlation_id=2, id=PROJECT, home="eu"))
    task = harness.run_task()
    harness.advance(5)

    assert task.runs[0].at_home
    projects = harness.core.projects
    assert projects.with_usage(projects.get(PROJECT), harness.clock.now().utc_ms).usage_ms == 0


@pytest.mark.parametrize(("project", "is_never"), [(PROJECT, True), ("", True), ("other", False)])
def test_explain_says_that_a_task_above_a_limit_never_runs(
    harness: CoreHarness, project: str, is_never: bool
) -> None:
    limit = LendingLimit(project=project, cpu=1, memory=1 << 40, devices=2)
    harness.connect(lending=terms(limits=(limit,)))
    plan = harness.core.explainer.explain(harness.submit(), harness.clock.now())
    assert ("can never run there" in plan.remedy) == is_never


def test_a_retry_lets_a_task_with_large_losses_borrow_again(harness: CoreHarness) -> None:
    lending = terms(home_projects=("other",), reclaims_for_home=True)
    harness.connect(lending=lending)
    task = harness.run_task()
    harness.clock.advance(25 * 3600)
    harness.end(task, Outcome.PREEMPTED, cause=Party.OWNER, lost_ms=25 * HOUR_MS)
    harness.send_summary(lending=lending)
    harness.advance(2)

    assert not harness.place()
    assert f"intertie task retry {task.id}" in present(harness.wait_of(task)).detail
    harness.retry(harness.task(task))
    assert harness.place()


@pytest.mark.parametrize(
    ("known_wait_s", "min_s", "max_s"), [(0, 0, 20), (3_600, 0, 20), (120, 600, 900)]
)
def test_a_task_waits_for_a_known_end_no_longer_than_its_move_would_take(
    harness: CoreHarness, known_wait_s: int, min_s: int, max_s: int
) -> None:
    task = harness.run_task(make_spec(checkpoint=CheckpointSpec()))
    harness.connect("away")
    saved = CheckpointRef(
        step=1, manifest="a" * 64, size=100 * 10**9, token=Token(task.epoch, 1), committed_ms=1
    )
    harness.end(task, Outcome.PREEMPTED, cause=Party.OWNER, checkpoint=saved)
    answered = len(harness.effects)
    waited_s = 0
    while harness.state(task) is TaskState.PENDING and waited_s <= max_s:
        waited_s += 1
        for region in ("eu", "away"):
            harness.send_summary(region)
        harness.advance(1)
        requests = messages(harness.effects[answered:], OfferRequest)
        answered = len(harness.effects)
        for region, request in requests:
            full = {"units": 0, "units_now": 0, "known_wait_ms": 1000 * known_wait_s}
            harness.offer(request, region, **(full if region == "eu" else {}))

    assert all_of(harness.effects, SendAssignment)[-1].task.region == "away"
    assert min_s <= waited_s <= max_s


def test_a_workspace_borrows_once_it_is_started_with_the_printed_option(
    harness: CoreHarness,
) -> None:
    lending = terms(home_projects=("other",), reclaims_for_home=True)
    harness.connect(
        lending=lending,
        classes=(make_node_class(tags={"task_isolation": "sandbox"}),),
    )
    spec = with_defaults(TaskSpec(name="desk", kind=Kind.WORKSPACE, run=RunSpec(command=("sh",))))
    task = harness.submit(spec)
    assert not harness.place()
    remedy = harness.core.explainer.explain(task, harness.clock.now()).remedy
    path, value = present(re.search("--set (.+?)=(.+?)`", remedy)).groups()

    harness.cancel(task)
    harness.retry(harness.task(task), workspace=_changes_of(spec, {path: value}))

    (assignment,) = harness.place()
    assert assignment.task.runs[-1].reclaimable


def _connect_current(harness: CoreHarness, region: str, lending: LendingTerms | None) -> None:
    features = declared_features()
    classes = (changed(make_node_class(), features=features),)
    harness.connect(region, lending=lending, classes=classes)


@pytest.mark.parametrize(
    ("placement", "feasible"),
    [
        (Placement(only_nodes=("w2",)), ["eu"]),
        (Placement(never_nodes=("w2",)), ["away", "eu"]),
        (Placement(), ["away", "eu", "old"]),
    ],
)
def test_named_nodes_keep_a_task_at_home_and_no_list_reaches_an_old_region(
    harness: CoreHarness, placement: Placement, feasible: list[str]
) -> None:
    _connect_current(harness, "eu", terms(home_projects=(PROJECT,)))
    _connect_current(harness, "away", None)
    harness.connect("old", classes=(changed(make_node_class(), features=()),))
    harness.handle(SetProjectHome(correlation_id=2, id=PROJECT, home="eu"))
    router = harness.core.router
    now = harness.clock.now()
    own = router.classes.of(changed(make_spec(), placement=placement), (), PROJECT)

    assert own.requests[0].never_nodes == placement.never_nodes
    assert [v.region for v in router.verdicts(own, now) if v.feasible] == feasible
    assert [r for r in ("away", "eu", "old") if router.is_feasible(own, r, now)] == feasible


def test_nodes_need_a_home(harness: CoreHarness) -> None:
    spec = changed(make_spec(), placement=Placement(never_nodes=("w2",)))
    refusal = present(harness.core.admission.check(PROJECT, "ann", spec, 1, must_match=False))
    assert "placement.never_nodes" in refusal.message
    assert "has no home" in refusal.message
