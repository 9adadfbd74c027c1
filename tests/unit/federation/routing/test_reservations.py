"""What the federation does and says when a region's nodes are reserved or out of service."""

import pytest

from federation.domain.effects import SendAssignment
from intertie.base.values import changed
from intertie.model.pool import LendingTerms, UnavailableNodes
from serverlib.model.federation_session import OfferRequest
from tests.support.federation import (
    PROJECT,
    TIMING,
    CoreHarness,
    all_of,
    make_node_class,
    messages,
    present,
)

REASON = "w1 is quarantined until further notice (bad fan)"


@pytest.mark.parametrize("fits", [True, False])
def test_user_is_told_of_unavailable_nodes_only_if_they_would_fit(
    harness: CoreHarness, fits: bool
) -> None:
    small = changed(make_node_class(), max_cpu=1)
    group = UnavailableNodes(reason=REASON, classes=(make_node_class() if fits else small,))
    harness.connect(classes=(small,), unavailable=(group,))
    task = harness.submit()
    harness.advance(1)
    plan = harness.core.explainer.explain(task, harness.clock.now())
    assert (REASON in plan.remedy, REASON in present(plan.wait).detail) == (fits, fits)


@pytest.mark.parametrize(("holder", "is_asked"), [(PROJECT, True), ("other", False)])
def test_start_of_a_booking_wakes_its_holder_outside_the_lending_hours(
    harness: CoreHarness, holder: str, is_asked: bool
) -> None:
    closed = LendingTerms(open=False)
    harness.connect(lending=closed)
    harness.submit()
    assert not messages(harness.advance(1), OfferRequest)
    effects = harness.send_summary(lending=changed(closed, booked_projects=(holder,)))
    assert bool(messages([*effects, *harness.advance(0.2)], OfferRequest)) is is_asked


def _answer(harness: CoreHarness, effects: list[object], holder: str = "") -> list[str]:
    """Refuse all projects but `holder` because of a reservation. Return the assigned projects."""
    assigned = []
    for _ in range(20):
        for _, request in messages(effects, OfferRequest):
            units = int(request.queue.project == holder)
            reservation = "" if units else "w1 is reserved"
            answer = harness.offer(request, units=units, units_now=units, reservation=reservation)
            assigned += [each.task.project for each in all_of(answer, SendAssignment)]
        effects = harness.advance(0.05)
    return assigned


def test_holder_behind_many_others_is_woken_when_the_reservations_change() -> None:
    harness = CoreHarness(timing=changed(TIMING, sweep_interval_ms=10**9))
    harness.connect(reservations_digest=1)
    for number in range(10):
        harness.submit(project=f"team-{number}")
    assert not _answer(harness, [])
    assert not _answer(harness, harness.send_summary(reservations_digest=1), "team-9")
    assert _answer(harness, harness.send_summary(reservations_digest=2), "team-9") == ["team-9"]
