"""What a region may not bring about: more than it was asked, or the end of the core."""

import math
from typing import Any

import pytest

from federation.domain.events import SendAssignment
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
from tests.support.federation import Room, make_spec, sends, some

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


def test_a_region_that_was_not_asked_gets_nothing(room: Room) -> None:
    room.attach("eu")
    room.attach("cn", jurisdiction="CN/CN-JS/park")
    room.submit(make_spec(residency=Residency(within=("DE",))))
    room.wait(0.001)
    ((asked, request),) = sends(room.said, OfferRequest)
    out = room.hear(offer(request.id, "cn"), "cn")
    assert asked == "eu"
    assert not some(out, SendAssignment)
    assert [to for to, _ in sends(out, OfferRelease)] == ["cn"]


def test_an_offer_for_a_variant_that_does_not_exist_is_no_offer(room: Room) -> None:
    room.attach("eu")
    task = room.submit()
    room.wait(0.001)
    ((_, request),) = sends(room.said, OfferRequest)
    out = room.hear(offer(request.id, "eu", variant=7))
    assert not some(out, SendAssignment)
    assert room.state(task) is TaskState.PENDING


def test_a_refused_repetition_of_an_assignment_frees_no_live_run(room: Room) -> None:
    task = room.running(make_spec())
    room.reject(task, "GRANT_INVALID")
    assert room.state(task) is TaskState.RUNNING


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


def test_a_summary_that_comes_late_or_from_a_dead_life_changes_nothing(room: Room) -> None:
    room.attach("eu")
    room.hear(summary(revision=50, queued=5))
    room.hear(summary(revision=49, queued=4))
    room.hear(summary(revision=90, queued=9, incarnation="eu-0"))
    assert room.core.fleet.members["eu"].summary.queued == 5
    room.hear(summary(revision=51, queued=6))
    assert room.core.fleet.members["eu"].summary.queued == 6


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


def test_a_region_cannot_overflow_the_counters_of_a_task(room: Room) -> None:
    task = room.running()
    for _ in range(2):
        checkpoint = changed(CHECKPOINT, step=2**53 - 1)
        room.end(task, Outcome.EVICTED, placements=2**31 - 1, checkpoint=checkpoint)
        room.place_again()
    assert task_to_pb(room.task(task)).attempts < 1_000
    assert room.task(task).checkpoint is None


def test_a_word_that_comes_after_a_newer_one_changes_nothing(room: Room) -> None:
    task = room.running()

    def tell(state: RunState, revision: int) -> None:
        token = Token(room.task(task).epoch, 1)
        room.hear(RunUpdate(task=str(task.name), token=token, revision=revision, state=state))

    tell(RunState.RUNNING, 70)
    tell(RunState.QUEUED, 30)
    assert room.state(task) is TaskState.RUNNING
    room.lose()
    room.attach()
    tell(RunState.QUEUED, 30)
    assert room.state(task) is TaskState.ASSIGNED, "what it says on a new link is its present word"


def test_nodes_that_a_given_up_run_shunned_are_shunned_when_its_region_says_so_late(
    room: Room,
) -> None:
    moves = make_spec(on_disconnect=OnDisconnect.MOVE, move_after=1_000)
    task = room.running(moves)
    token = Token(room.task(task).epoch, 1)
    room.lose()
    room.wait(2_000)
    assert room.state(task) is TaskState.PENDING
    room.attach()
    end = RunUpdate(
        task=str(task.name),
        token=token,
        revision=90,
        state=RunState.ENDED,
        outcome=Outcome.LOST,
        excluded=("n1",),
    )
    out = room.hear(end)
    assert any(isinstance(getattr(e, "message", None), RunClosed) for e in out)
    assert room.task(task).runs[0].excluded == ("n1",)
