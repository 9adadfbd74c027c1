"""A faulty or dishonest region can neither get extra tasks nor crash the core."""

import math
from typing import Any

import pytest

from federation.domain.effects import SendAssignment
from federation.server.region.validation import MAX_RESYNC_RUNS, check_message
from intertie.base.values import changed
from intertie.errors import PeerError
from intertie.model.pool import LendingTerms, NodeClass, Summary
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Residency
from intertie.model.states import OnDisconnect, Outcome, RunState, TaskState
from intertie.model.task import CheckpointRef, Snapshot
from intertie.model.token import Epoch, Token
from intertie.transport.versions import PROTOCOL_MAX
from intertie.wire.tasks import task_to_pb
from regional.adapters.resync import PAGE_ROWS
from serverlib.model.federation_session import (
    Offer,
    OfferRelease,
    OfferRequest,
    RegionHello,
    ResyncPage,
    RunClosed,
)
from tests.support.federation import (
    CoreHarness,
    all_of,
    make_node_class,
    make_spec,
    messages,
    present,
)

PLACE = "DE/DE-HE/fra1"
HELLO = RegionHello(
    region="eu",
    incarnation="eu-1",
    jurisdiction="DE/DE-HE/fra1",
    software="0.1.0",
    protocol_min=PROTOCOL_MAX,
    protocol_max=PROTOCOL_MAX,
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


def test_unrequested_offer_is_released(harness: CoreHarness) -> None:
    harness.connect("eu")
    harness.connect("cn", jurisdiction="CN/CN-JS/park")
    harness.submit(make_spec(residency=Residency(within=("DE",))))
    harness.advance(0.001)
    ((requested, request),) = messages(harness.effects, OfferRequest)
    out = harness.receive(offer(request.id, "cn"), "cn")
    assert requested == "eu"
    assert not all_of(out, SendAssignment)
    assert [to for to, _ in messages(out, OfferRelease)] == ["cn"]


def test_offer_for_unknown_variant_is_ignored(harness: CoreHarness) -> None:
    harness.connect("eu")
    task = harness.submit()
    harness.advance(0.001)
    ((_, request),) = messages(harness.effects, OfferRequest)
    out = harness.receive(offer(request.id, "eu", variant=7))
    assert not all_of(out, SendAssignment)
    assert harness.state(task) is TaskState.PENDING


def test_rejection_of_repeated_assignment_keeps_run(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec())
    harness.reject(task, "GRANT_INVALID")
    assert harness.state(task) is TaskState.RUNNING


def test_summary_with_negative_resources_is_rejected() -> None:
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
        {"classes": (NodeClass(architecture="x86_64", startable=-(10**9)),)},
        {"lending": LendingTerms(left_cpu=-1)},
        {"lending": LendingTerms(closes_in_ms=-5)},
    ],
)
def test_summary_with_invalid_numbers_is_rejected(changes: Any) -> None:
    with pytest.raises(PeerError, match="summary"):
        check_message(summary(**changes), HELLO)


@pytest.mark.parametrize("field", ["units", "units_now", "expected_wait_ms", "hold_ms"])
def test_offer_with_negative_value_is_rejected(field: str) -> None:
    """The core relies on this check and asserts that waits are not negative."""
    less: dict[str, Any] = {field: -1}
    with pytest.raises(PeerError, match="offer"):
        check_message(changed(offer("o1", "eu"), **less), HELLO)


def test_outdated_summary_is_ignored(
    harness: CoreHarness,
) -> None:
    harness.connect("eu")
    harness.receive(summary(revision=50, queued=5))
    harness.receive(summary(revision=49, queued=4))
    harness.receive(summary(revision=90, queued=9, incarnation="eu-0"))
    assert present(harness.core.fleet.members["eu"].summary).queued == 5
    harness.receive(summary(revision=51, queued=6))
    assert present(harness.core.fleet.members["eu"].summary).queued == 6


def test_a_scheduler_that_reloads_its_state_counts_summaries_again(harness: CoreHarness) -> None:
    harness.connect("eu")
    harness.receive(summary(revision=50, queued=5))
    harness.open_session("eu")
    harness.receive(summary(revision=1, queued=6))
    assert present(harness.core.fleet.members["eu"].summary).queued == 6


@pytest.mark.parametrize("field", ["region", "jurisdiction"])
def test_summary_that_contradicts_hello_is_rejected(field: str) -> None:
    reported: dict[str, Any] = {"region": "eu", "jurisdiction": "DE/DE-HE/fra1", field: "us"}
    summary = Summary(incarnation="eu-1", revision=1, **reported)
    with pytest.raises(PeerError, match=f"summary.{field}: us differs"):
        check_message(summary, HELLO)


def test_checkpoint_with_future_token_is_rejected() -> None:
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
    "field",
    [
        "started_ms",
        "ended_ms",
        "run_ms",
        "useful_ms",
        "lost_ms",
        "reclaimed_ms",
        "staging_ms",
        "billed_staging_ms",
    ],
)
def test_time_outside_api_range_is_rejected(field: str, value: int) -> None:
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
def test_malformed_checkpoint_is_rejected(changes: dict[str, Any]) -> None:
    check_message(changed(UPDATE, checkpoint=CHECKPOINT), HELLO)
    with pytest.raises(PeerError, match="checkpoint"):
        check_message(changed(UPDATE, checkpoint=changed(CHECKPOINT, **changes)), HELLO)


def test_region_cannot_overflow_task_counters(harness: CoreHarness) -> None:
    task = harness.run_task()
    checkpoint = changed(CHECKPOINT, step=2**53 - 1)
    harness.end(task, Outcome.EVICTED, placements=2**31 - 1, checkpoint=checkpoint)
    assert task_to_pb(harness.task(task)).attempts < 1_000
    assert harness.task(task).checkpoint is None


def test_out_of_order_update_is_ignored(harness: CoreHarness) -> None:
    task = harness.run_task()

    def send_update(state: RunState, revision: int) -> None:
        token = Token(harness.task(task).epoch, 1)
        harness.receive(RunUpdate(task=str(task.name), token=token, revision=revision, state=state))

    send_update(RunState.RUNNING, 70)
    send_update(RunState.QUEUED, 30)
    assert harness.state(task) is TaskState.RUNNING
    harness.disconnect()
    harness.connect()
    send_update(RunState.QUEUED, 30)
    assert harness.state(task) is TaskState.ASSIGNED, "a new session resets the order"


def test_late_update_of_lost_run_adds_node_exclusions(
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


def test_offer_with_an_absurd_wait_is_a_protocol_error() -> None:
    with pytest.raises(PeerError, match="expected_wait_ms"):
        check_message(changed(offer("o1", "eu"), expected_wait_ms=2**63 - 1), HELLO)


def test_a_partition_cannot_exceed_its_device() -> None:
    """Its data sheet would grow with it, and so would the limit on the performance it claims."""
    claimed = make_node_class(vendor="nvidia", model="T4", partition=1_000_000)
    summary = Summary(
        region="eu", incarnation="eu-1", revision=1, jurisdiction=PLACE, classes=(claimed,)
    )
    with pytest.raises(PeerError, match="partition"):
        check_message(summary, HELLO)


@pytest.mark.parametrize("epoch", [Epoch(1, 0), Epoch(1, 1)])
def test_region_cannot_place_a_checkpoint_in_another_region(
    harness: CoreHarness, epoch: Epoch
) -> None:
    task = harness.run_task(region="us")
    harness.end(task, Outcome.EVICTED, region="us")
    harness.disconnect("us")
    harness.connect("eu")
    harness.place_after_backoff("eu")
    forged = CheckpointRef(
        step=9, manifest="ab" * 32, size=1, token=Token(epoch, 1), committed_ms=1
    )
    harness.update(task, RunState.RUNNING, checkpoint=forged)
    after = harness.task(task)
    assert (after.state, after.checkpoint) == (TaskState.RUNNING, None)
    assert "checkpoint was ignored" in present(after.run).message


def test_an_oversized_resync_page_is_a_protocol_error() -> None:
    run: Any = None
    assert PAGE_ROWS <= MAX_RESYNC_RUNS
    with pytest.raises(PeerError, match=r"resync_page\.runs"):
        check_message(ResyncPage(runs=(run,) * (MAX_RESYNC_RUNS + 1)), HELLO)
