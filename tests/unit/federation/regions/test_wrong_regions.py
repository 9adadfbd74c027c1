"""What a region may not bring about: more than it was asked, or the end of the core."""

import math
from typing import Any

import pytest

from federation.domain.effects import SendAssignment
from federation.server.region.validation import check_message
from intertie.errors import PeerError
from intertie.model.federation_session import (
    Offer,
    OfferRelease,
    OfferRequest,
    RegionHello,
    RunClosed,
    RunUpdate,
)
from intertie.model.pool import LendingTerms, NodeClass, Summary
from intertie.model.spec import Residency
from intertie.model.states import OnDisconnect, Outcome, RunState, TaskState
from intertie.model.task import CheckpointRef, Snapshot
from intertie.model.token import Epoch, Token
from intertie.values import changed
from intertie.wire.tasks import task_to_pb
from tests.support.federation import CoreHarness, all_of, make_spec, messages

PLACE = "DE/DE-HE/fra1"
HELLO = RegionHello(
    region="eu",
    incarnation="eu-1",
    jurisdiction="DE/DE-HE/fra1",
    software="0.1.0",
    protocol_min=1,
    protocol_max=1,
)


def offer(id_: str, region: str, variant: int = 0) -> Offer:
    return Offer(
        id=id_,
        units=256,
        units_now=256,
        expected_wait_ms=0,
        hold_ms=0,
        incarnation=f"{region}-1",
        variant=variant,
    )


def test_a_region_that_was_not_asked_gets_nothing(harness: CoreHarness) -> None:
    harness.connect("eu")
    harness.connect("cn", jurisdiction="CN/CN-JS/park")
    harness.submit(make_spec(residency=Residency(within=("DE",))))
    harness.advance(0.001)
    ((asked, request),) = messages(harness.effects, OfferRequest)
    out = harness.receive(offer(request.id, "cn"), "cn")
    assert asked == "eu"
    assert not all_of(out, SendAssignment)
    assert [to for to, _ in messages(out, OfferRelease)] == ["cn"]


def test_an_offer_for_a_variant_that_does_not_exist_is_no_offer(harness: CoreHarness) -> None:
    harness.connect("eu")
    task = harness.submit()
    harness.advance(0.001)
    ((_, request),) = messages(harness.effects, OfferRequest)
    out = harness.receive(offer(request.id, "eu", variant=7))
    assert not all_of(out, SendAssignment)
    assert harness.state(task) is TaskState.PENDING


def test_a_refused_repetition_of_an_assignment_frees_no_live_run(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec())
    harness.reject(task, "GRANT_INVALID")
    assert harness.state(task) is TaskState.RUNNING


def test_a_summary_with_less_than_nothing_breaks_the_protocol() -> None:
    summary = Summary(
        region="eu",
        incarnation="eu-1",
        revision=1,
        jurisdiction="DE/DE-HE/fra1",
        classes=(NodeClass(architecture="x86_64", nodes=1, free_cpu=-1),),
    )
    with pytest.raises(PeerError, match="negative"):
        check_message(summary, HELLO)


def summary(**changes: Any) -> Summary:
    fields: dict[str, Any] = {"incarnation": "eu-1", "revision": 1, "jurisdiction": PLACE}
    return Summary(region="eu", **(fields | changes))


@pytest.mark.parametrize(
    "changes",
    [
        {"health": math.nan},
        {"health": math.inf},
        {"queued": -1},
        {"revision": -1},
        {"classes": (NodeClass(architecture="x86_64", free_blocks={-4: 1}),)},
        {"classes": (NodeClass(architecture="x86_64", free_blocks={1 << 40: 1}),)},
        {"lending": LendingTerms(left_cpu=-1)},
        {"lending": LendingTerms(closes_in_ms=-5)},
    ],
)
def test_a_summary_with_numbers_that_cannot_be_breaks_the_protocol(changes: Any) -> None:
    with pytest.raises(PeerError, match="summary"):
        check_message(summary(**changes), HELLO)


@pytest.mark.parametrize("field", ["units", "units_now", "expected_wait_ms", "hold_ms"])
def test_an_offer_of_less_than_nothing_breaks_the_protocol(field: str) -> None:
    """Beyond this the core takes it that no wait is shorter than none."""
    less: dict[str, Any] = {field: -1}
    with pytest.raises(PeerError, match="offer"):
        check_message(changed(offer("o1", "eu"), **less), HELLO)


def test_a_summary_that_comes_late_or_from_a_dead_life_changes_nothing(
    harness: CoreHarness,
) -> None:
    harness.connect("eu")
    harness.receive(summary(revision=50, queued=5))
    harness.receive(summary(revision=49, queued=4))
    harness.receive(summary(revision=90, queued=9, incarnation="eu-0"))
    assert harness.core.fleet.members["eu"].summary.queued == 5
    harness.receive(summary(revision=51, queued=6))
    assert harness.core.fleet.members["eu"].summary.queued == 6


@pytest.mark.parametrize("field", ["region", "jurisdiction"])
def test_a_summary_of_another_place_than_the_hello_breaks_the_protocol(field: str) -> None:
    said: dict[str, Any] = {"region": "eu", "jurisdiction": "DE/DE-HE/fra1", field: "us"}
    summary = Summary(incarnation="eu-1", revision=1, **said)
    with pytest.raises(PeerError, match=f"summary.{field}: us is not"):
        check_message(summary, HELLO)


def test_a_checkpoint_of_a_later_token_breaks_the_protocol() -> None:
    later = CheckpointRef(
        step=1, manifest="ab" * 32, size=1, token=Token(Epoch(10**6, 1), 1), committed_ms=1
    )
    update = RunUpdate(
        task="projects/demo/tasks/01-019b76da-a800-7c21-a29f-6fbed82c07cd",
        token=Token(Epoch(1, 1), 1),
        revision=9,
        state=RunState.ENDED,
        outcome=Outcome.EVICTED,
        checkpoint=later,
    )
    with pytest.raises(PeerError, match="checkpoint"):
        check_message(update, HELLO)


UPDATE = RunUpdate(
    task="projects/demo/tasks/01-019b76da-a800-7c21-a29f-6fbed82c07cd",
    token=Token(Epoch(1, 1), 1),
    revision=9,
    state=RunState.RUNNING,
)
CHECKPOINT = CheckpointRef(step=1, manifest="ab" * 32, size=1, token=UPDATE.token, committed_ms=1)


@pytest.mark.parametrize("value", [-1, 2**62])
@pytest.mark.parametrize(
    "field", ["started_ms", "ended_ms", "run_ms", "useful_ms", "lost_ms", "reclaimed_ms"]
)
def test_a_time_that_the_api_cannot_encode_is_refused(field: str, value: int) -> None:
    with pytest.raises(PeerError, match=field):
        check_message(changed(UPDATE, **{field: value}), HELLO)


@pytest.mark.parametrize(
    "changes",
    [
        {"manifest": "../../key.pem"},
        {"other_ranks": ("",)},
        {"other_ranks": ("ab" * 32,) * 64},
        {"step": -2},
        {"previous": Snapshot(step=1, manifests=(), size=0)},
    ],
)
def test_a_malformed_checkpoint_does_not_reach_another_region(changes: dict[str, Any]) -> None:
    check_message(changed(UPDATE, checkpoint=CHECKPOINT), HELLO)
    with pytest.raises(PeerError, match="checkpoint"):
        check_message(changed(UPDATE, checkpoint=changed(CHECKPOINT, **changes)), HELLO)


def test_a_region_cannot_overflow_the_counters_of_a_task(harness: CoreHarness) -> None:
    task = harness.run_task()
    for _ in range(2):
        checkpoint = changed(CHECKPOINT, step=2**53 - 1)
        harness.end(task, Outcome.EVICTED, placements=2**31 - 1, checkpoint=checkpoint)
        harness.place_after_backoff()
    assert task_to_pb(harness.task(task)).attempts < 1_000
    assert harness.task(task).checkpoint is None


def test_a_word_that_comes_after_a_newer_one_changes_nothing(harness: CoreHarness) -> None:
    task = harness.run_task()

    def tell(state: RunState, revision: int) -> None:
        token = Token(harness.task(task).epoch, 1)
        harness.receive(RunUpdate(task=str(task.name), token=token, revision=revision, state=state))

    tell(RunState.RUNNING, 70)
    tell(RunState.QUEUED, 30)
    assert harness.state(task) is TaskState.RUNNING
    harness.disconnect()
    harness.connect()
    tell(RunState.QUEUED, 30)
    assert harness.state(task) is TaskState.ASSIGNED, (
        "what it says on a new link is its present word"
    )


def test_nodes_that_a_given_up_run_shunned_are_shunned_when_its_region_says_so_late(
    harness: CoreHarness,
) -> None:
    moves = make_spec(on_disconnect=OnDisconnect.MOVE, move_after=1_000)
    task = harness.run_task(moves)
    token = Token(harness.task(task).epoch, 1)
    harness.disconnect()
    harness.advance(2_000)
    assert harness.state(task) is TaskState.PENDING
    harness.connect()
    end = RunUpdate(
        task=str(task.name),
        token=token,
        revision=90,
        state=RunState.ENDED,
        outcome=Outcome.LOST,
        excluded=("n1",),
    )
    out = harness.receive(end)
    assert any(isinstance(getattr(e, "message", None), RunClosed) for e in out)
    assert harness.task(task).runs[0].excluded == ("n1",)
