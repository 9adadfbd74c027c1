"""The limits of tasks that runs submit. One second costs one euro."""

from typing import Any

import pytest

from federation.domain.events import SetProjectTrust
from federation.domain.task_state.descendants import (
    MAX_DEPTH,
    MAX_SUBMITTERS,
    child_spec,
    is_visible,
)
from intertie.api.declared import FROM_RUN
from intertie.base.values import changed
from intertie.billing.metering.grant import parse_grant
from intertie.billing.pricing.prices import PriceList
from intertie.errors import IntertieError
from intertie.model.money import Money
from intertie.model.project import ProjectTrust
from intertie.model.run_identity import CallingRun
from intertie.model.spec import (
    Budget,
    DataItem,
    Kind,
    PayloadRef,
    Placement,
    Priority,
    Residency,
    RunSpec,
    TransferBasis,
    Variant,
    When,
    WorkspaceSpec,
)
from intertie.model.states import FailureClass, Outcome, RunState, TaskState
from intertie.model.task import Task, WorkspaceChanges
from intertie.rules.residency import EMPTY_POLICY
from serverlib.runtime.effects import Fail
from tests.support.federation import PROJECT, CoreHarness, make_node_class, make_spec, one, present

SUBMITTER = make_spec(allow_submit=True)
PARENT = changed(
    SUBMITTER,
    run=RunSpec(command=("true",), secrets=("GIVEN",), secret_scope="a" * 32, network="none"),
    residency=Residency(within=("DE", "FR")),
    placement=Placement(only=("eu", "paris"), never=("us",)),
    data=(DataItem(name="scans", uri="volume:clinic/scans", data_class="health"),),
)


@pytest.fixture
def harness() -> CoreHarness:
    return CoreHarness(
        price_list=PriceList("p", "EUR", 2, {"cpu.held_core_ms": Money("EUR", 3_600)})
    )


def run_of(task: Task, n: int = 1, region: str = "eu") -> CallingRun:
    return CallingRun(task=task.id, n=n, region=region, scheduler="")


def refusal(effects: list[object]) -> str:
    return str(one(effects, Fail).error)


def spend(harness: CoreHarness, task: Task, seconds: int) -> int:
    """Run a pending task for some time. Return the seconds that it was granted."""
    (assigned,) = harness.place_after_backoff()
    harness.update(task, RunState.RUNNING)
    harness.advance(seconds)
    harness.end(task, run_ms=seconds * 1000)
    return round(parse_grant(assigned.grant).budget_ms / 1000)


def test_descendants_share_the_default_limit_across_restarts(harness: CoreHarness) -> None:
    root = harness.run_task(SUBMITTER)
    assert present(root.spec).submit_limit == Money("EUR", 100)
    child = harness.submit(
        changed(SUBMITTER, budget=Budget(total=Money("EUR", 60))), run=run_of(root)
    )
    (first,) = harness.place()
    harness.update(child, RunState.RUNNING)
    grandchild = harness.submit(
        make_spec(budget=Budget(total=Money("EUR", 900))), run=run_of(child)
    )
    (second,) = harness.place()
    harness.update(grandchild, RunState.RUNNING)
    assert [round(parse_grant(a.grant).budget_ms / 1000) for a in (first, second)] == [60, 30]
    harness.advance(20)
    for task in (child, grandchild):
        harness.end(task, run_ms=20_000)
    harness.end(root, Outcome.EVICTED)
    harness.restart()
    harness.connect()
    harness.place_after_backoff()
    harness.update(root, RunState.RUNNING)
    assert spend(harness, harness.submit(run=run_of(root, 2)), 60) == 60
    last = harness.submit(run=run_of(root, 2))
    assert not harness.place_after_backoff()
    assert harness.task(last).failure_class is FailureClass.BUDGET
    assert "submit_limit" in harness.task(last).message
    harness.check_invariants()


def run_workspace(harness: CoreHarness, limit_eur: int) -> Task:
    spec = changed(SUBMITTER, name="lab", kind=Kind.WORKSPACE, workspace=WorkspaceSpec())
    harness.connect(classes=(make_node_class(tags={"task_isolation": "sandbox"}),))
    return harness.run_task(changed(spec, submit_limit=Money("EUR", limit_eur)))


def test_a_lowered_limit_outlasts_its_workspace(harness: CoreHarness) -> None:
    lab = run_workspace(harness, 500)
    child = harness.submit(run=run_of(lab))
    harness.retry(lab, workspace=WorkspaceChanges(submit_limit=Money("EUR", 40)))
    harness.cancel(lab)
    harness.end(lab)
    harness.cancel(lab, discard=True)
    assert harness.task(lab).is_final
    harness.restart()
    harness.connect()
    assert spend(harness, child, 1) == 40


def test_descendants_lose_their_identity_with_their_workspace(harness: CoreHarness) -> None:
    lab = run_workspace(harness, 500)
    child = harness.submit(SUBMITTER, run=run_of(lab))
    harness.place()
    harness.submit(run=run_of(child))
    harness.retry(lab, workspace=WorkspaceChanges(allow_submit=False))
    assert "turned off" in refusal(harness.create(run=run_of(child)))
    harness.retry(lab, workspace=WorkspaceChanges(allow_submit=True))
    harness.submit(run=run_of(child))
    harness.retry(lab, workspace=WorkspaceChanges(allow_submit=False))
    harness.cancel(lab)
    harness.end(lab)
    harness.cancel(lab, discard=True)
    harness.restart()
    assert "turned off" in refusal(harness.create(run=run_of(child)))


def test_a_new_limit_of_a_workspace_applies_to_earlier_descendants(harness: CoreHarness) -> None:
    lab = run_workspace(harness, 0)
    child = harness.submit(run=run_of(lab))
    assert not harness.place()
    dollars = WorkspaceChanges(submit_limit=Money("USD", 50))
    assert "currency" in refusal(harness.retry(lab, workspace=dollars))
    harness.retry(lab, workspace=WorkspaceChanges(submit_limit=Money("EUR", 50)))
    harness.retry(child)
    assert spend(harness, child, 1) == 50
    harness.retry(lab, workspace=WorkspaceChanges(allow_submit=False))
    assert "--allow-submit" in refusal(harness.create(run=run_of(lab)))


def test_an_identity_ends_when_its_run_moves_or_ends(harness: CoreHarness) -> None:
    root = harness.run_task(SUBMITTER)
    assert "ended or moved" in refusal(harness.create(run=run_of(root, region="us")))
    harness.end(root, Outcome.EVICTED)
    assert "ended or moved" in refusal(harness.create(run=run_of(root)))
    harness.place_after_backoff()
    assert "ended or moved" in refusal(harness.create(run=run_of(root)))
    harness.submit(run=run_of(root, 2))
    harness.cancel(root)
    assert "is being stopped" in refusal(harness.create(run=run_of(root, 2)))
    harness.end(root)
    assert "ended or moved" in refusal(harness.create(run=run_of(root, 2)))


def test_tasks_that_submit_themselves_end_even_where_they_are_free() -> None:
    harness = CoreHarness()
    root = task = harness.run_task(SUBMITTER)
    for _ in range(MAX_DEPTH):
        parent = task
        task = harness.submit(SUBMITTER, run=run_of(parent))
        harness.place()
        assert is_visible(task, run_of(root))
        assert not is_visible(parent, run_of(task))
    assert "levels deep" in refusal(harness.create(SUBMITTER, run=run_of(task)))
    wide = harness.submit(changed(SUBMITTER, array=MAX_SUBMITTERS - MAX_DEPTH), run=run_of(root))
    harness.cancel(wide)
    harness.restart()
    assert "submits itself" in refusal(harness.create(SUBMITTER, run=run_of(root)))
    harness.submit(run=run_of(root))


def test_a_task_from_a_region_that_lost_trust_needs_consent(harness: CoreHarness) -> None:
    child = harness.submit(run=run_of(harness.run_task(SUBMITTER)))
    assert child.writers == ("eu",)
    harness.connect("north")
    trust = ProjectTrust(regions=("north",))
    harness.handle(SetProjectTrust(correlation_id=1, id=PROJECT, trust=trust, stop_runs=True))
    assert harness.state(child) is TaskState.HELD
    assert "--accept-writer eu" in harness.task(child).message
    assert "written in eu" in refusal(harness.retry(child, from_start=True))
    harness.retry(child, accept_writers=("eu",))
    assert harness.state(child) is TaskState.PENDING


def test_a_child_inherits_the_limits_of_its_parent() -> None:
    asked = changed(
        SUBMITTER,
        run=RunSpec(secrets=("GIVEN",), secret_scope="b" * 32),
        residency=Residency(within=("DE", "US")),
        placement=Placement(only=("eu", "us", "oslo")),
        data=(DataItem(name="some", uri="volume:clinic/scans/2026"),),
    )
    child = child_spec(asked, PARENT, EMPTY_POLICY)
    assert child.residency == Residency(within=("DE",), data_class="health")
    assert child.placement == Placement(only=("eu",), never=("us",))
    assert (child.run.network, child.run.secret_scope) == ("none", "a" * 32)


def test_a_restricted_parent_passes_on_its_volume() -> None:
    volume = DataItem(name="all", uri="volume:clinic", mode="write")
    parent = changed(SUBMITTER, data=(volume,), payload=PayloadRef(sha256="a" * 64))
    for item in (volume, changed(volume, mode="")):
        assert child_spec(changed(SUBMITTER, data=(item,)), parent, EMPTY_POLICY).data == (item,)


def test_a_registry_password_is_only_for_the_images_of_the_parent() -> None:
    run = RunSpec(image="registry.example/app:1", image_pull_secret="LOGIN")
    parent = changed(SUBMITTER, run=run)
    assert child_spec(parent, parent, EMPTY_POLICY).run == run
    elsewhere = changed(parent, run=changed(run, image="thief.example/app:1"))
    variant = Variant(when=When(), image="thief.example/app:1")
    in_variant = changed(parent, run=changed(run, variants=(variant,)))
    hidden = changed(parent, run=changed(run, image="withheld"), payload=PayloadRef())
    for child, above in ((elsewhere, parent), (in_variant, parent), (hidden, hidden)):
        with pytest.raises(IntertieError, match="image_pull_secret"):
            child_spec(child, above, EMPTY_POLICY)
    reader = changed(parent, run=changed(run, secrets=("LOGIN",)))
    assert child_spec(elsewhere, reader, EMPTY_POLICY).run == elsewhere.run


@pytest.mark.parametrize(
    "fields",
    [
        {"kind": Kind.SERVICE},
        {"kind": Kind.WORKSPACE},
        {"workspace": WorkspaceSpec()},
        {"submit_limit": Money("EUR", 1_000)},
        {"accept_writers": ("us",)},
        {"run": RunSpec(secrets=("OTHER",))},
        {"run": RunSpec(image_pull_secret="OTHER")},
        {"run": RunSpec(network="filtered")},
        {"data": (DataItem(name="rw", uri="volume:clinic/scans", mode="write"),)},
        {"model_weights": (DataItem(name="near", uri="volume:clinic2/scans"),)},
        {"priority": Priority.GUARANTEED},
        {"placement": Placement(only=("oslo",))},
        {"placement": Placement(never=("eu", "paris"))},
        {"residency": Residency(within=("US",))},
        {"residency": Residency(allow_relay=True)},
        {"residency": Residency(data_class="public")},
        {"residency": Residency(transfer_basis=TransferBasis(basis="consent"))},
    ],
)
def test_a_child_gets_nothing_that_its_parent_lacks(fields: dict[str, Any]) -> None:
    with pytest.raises(IntertieError) as refused:
        child_spec(changed(SUBMITTER, **fields), PARENT, EMPTY_POLICY)
    assert refused.value.message.startswith(tuple(fields))


def test_an_unlisted_field_is_refused_at_any_depth(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(FROM_RUN, "When", [])
    run = RunSpec(variants=(Variant(when=When(vendor=("amd",))),))
    with pytest.raises(IntertieError, match=r"run\.variants\.when\.vendor"):
        child_spec(changed(SUBMITTER, run=run), SUBMITTER, EMPTY_POLICY)
