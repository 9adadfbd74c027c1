"""A task never gets the volume of another site only because it has the same name."""

from typing import Any

import pytest

from federation.domain.events import SetProjectHome
from intertie.errors import CallerError
from intertie.model.spec import DataItem, Placement, Residency, TaskSpec
from intertie.model.validate import validate
from tests.support.federation import PROJECT, CoreHarness, make_node_class, make_spec


def test_a_volume_name_that_two_regions_use_needs_a_choice() -> None:
    harness = CoreHarness()

    def offer(region: str, country: str, project: str, state: str) -> None:
        node = make_node_class(software={f"volume:corpus@{project}": state})
        harness.connect(region, jurisdiction=country, classes=(node,))

    def check(**fields: Any) -> None:
        spec = make_spec(data=(DataItem(name="in", uri="volume:corpus/a"),), **fields)
        harness.core.admission.with_volume_placement(PROJECT, spec)

    offer("eu", "DE", PROJECT, "rw")
    offer("private", "DE", "other", "rw")
    check()

    offer("us", "US", "*", "unavailable")
    harness.disconnect("us")
    with pytest.raises(CallerError, match=r"placement\.only: is required.*\(eu, us\)"):
        check(placement=Placement(prefer=("eu",)))
    check(placement=Placement(only=("eu", "us")))
    check(placement=Placement(never=("us",)))
    check(residency=Residency(within=("DE",)))
    harness.core.admission.with_volume_placement(PROJECT, make_spec())


WITH_VOLUME = make_node_class(software={"volume:home@*": "rw"})


def _admit_with_home(
    harness: CoreHarness, residency: Residency | None = None, **placement: Any
) -> TaskSpec:
    harness.handle(SetProjectHome(correlation_id=2, id=PROJECT, home="eu"))
    data = (DataItem(name="home", uri="volume:home"),)
    spec = make_spec(
        data=data, residency=residency or Residency(), placement=Placement(**placement)
    )
    return harness.core.admission.with_volume_placement(PROJECT, spec)


@pytest.mark.parametrize("are_nodes_up", [True, False])
def test_a_waiting_task_stays_at_home_when_another_region_takes_the_name(
    are_nodes_up: bool,
) -> None:
    harness = CoreHarness()
    harness.connect("eu", classes=(WITH_VOLUME,) if are_nodes_up else ())
    task = harness.submit(_admit_with_home(harness))
    harness.disconnect("eu")
    harness.connect("us", classes=(WITH_VOLUME,))

    def feasible() -> list[str]:
        plan = harness.core.explainer.explain(task, harness.clock.now())
        return [verdict.region for verdict in plan.verdicts if verdict.feasible]

    assert "us" not in feasible()
    harness.connect("eu", classes=(WITH_VOLUME,))
    assert feasible() == ["eu"]


def test_a_volume_that_only_another_region_offers_needs_a_choice() -> None:
    harness = CoreHarness()
    harness.connect("eu", classes=())
    harness.connect("us", classes=(WITH_VOLUME,))
    with pytest.raises(CallerError, match=r"placement\.only: is required, because us has"):
        _admit_with_home(harness)
    assert _admit_with_home(harness, only=("us",)).placement.only == ("us",)
    assert _admit_with_home(harness, never=("eu",)).placement.only == ("us",)


def test_a_task_that_prefers_another_region_needs_a_choice() -> None:
    harness = CoreHarness()
    harness.connect("eu", classes=(WITH_VOLUME,))
    assert _admit_with_home(harness, prefer=("eu",)).placement.only == ("eu",)
    with pytest.raises(CallerError, match=r"placement.prefer: names another .* home \(eu\)"):
        _admit_with_home(harness, prefer=("us",))


def test_a_task_whose_residency_excludes_its_home_needs_a_choice() -> None:
    harness = CoreHarness()
    harness.connect("eu", jurisdiction="DE", classes=(WITH_VOLUME,))
    assert _admit_with_home(harness, Residency(within=("DE",))).placement.only == ("eu",)
    with pytest.raises(CallerError, match=r"home \(eu\), which its residency does not allow"):
        _admit_with_home(harness, Residency(within=("CN",)))


def _admit_without_home(harness: CoreHarness, **placement: Any) -> TaskSpec:
    data = (DataItem(name="home", uri="volume:home"),)
    spec = make_spec(data=data, placement=Placement(**placement))
    return harness.core.admission.with_volume_placement(PROJECT, spec)


@pytest.mark.parametrize("prefer", [(), ("us",)])
def test_a_waiting_task_without_a_home_keeps_the_volume_that_it_was_submitted_for(
    prefer: tuple[str, ...],
) -> None:
    harness = CoreHarness()
    harness.connect("eu", classes=(WITH_VOLUME,))
    harness.connect("us", classes=())
    spec = _admit_without_home(harness, prefer=prefer)
    validate(spec)
    task = harness.submit(spec)
    harness.connect("us", classes=(WITH_VOLUME,))

    plan = harness.core.explainer.explain(task, harness.clock.now())
    assert [verdict.region for verdict in plan.verdicts if verdict.feasible] == ["eu"]


def test_a_volume_that_no_region_offers_needs_a_choice_if_there_is_one() -> None:
    harness = CoreHarness()
    harness.connect("eu", classes=())
    assert _admit_without_home(harness).placement.only == ("eu",)
    harness.connect("us", classes=())
    with pytest.raises(CallerError, match=r"no region offers .* \(home\)"):
        _admit_without_home(harness)
    assert _admit_without_home(harness, never=("eu",)).placement.only == ("us",)
