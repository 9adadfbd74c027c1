"""Idempotency: a repeated request_id returns the first result, or fails if the payload differs."""

from collections.abc import Callable, Mapping, Sequence

from intertie.errors import IntertieError, Reason
from serverlib.model.store import NameClaim
from serverlib.runtime.effects import Replayed, Request
from tests.support.bank import ACCOUNT, SPACE, Account, Move, digest_of
from tests.support.runtime import RuntimeStepper

FIRST = Replayed("m1 of 5")


def test_a_batch_looks_up_each_name_once(stepper: RuntimeStepper) -> None:
    stepper.move(1, 5, "m1")
    stepper.move(2, 5, "m2")
    stepper.move(3, 5, "m1")
    stepper.move(4, 5)
    assert stepper.runtime.begin_batch() == [(SPACE, "m1"), (SPACE, "m2")]


def test_retry_after_the_commit_returns_the_first_result(
    stepper: RuntimeStepper, replies: Callable[[Sequence[object]], Mapping[int, object]]
) -> None:
    stepper.move(1, 5, "m1")
    stepper.run_batch()
    stepper.move(2, 5, "m1")
    assert not stepper.decide()
    assert replies(stepper.confirm().effects) == {2: FIRST}
    assert stepper.runtime.view.get(ACCOUNT, "bob") == Account("bob", 5, 1)


def test_retry_in_the_same_batch_returns_the_first_result(
    stepper: RuntimeStepper, replies: Callable[[Sequence[object]], Mapping[int, object]]
) -> None:
    for correlation_id in (1, 2, 3):
        stepper.move(correlation_id, 5, "m1")
    assert replies(stepper.run_batch().effects) == {1: 5, 2: FIRST, 3: FIRST}
    assert stepper.runtime.view.get(ACCOUNT, "bob") == Account("bob", 5, 1)
    assert stepper.runtime.backlog == 0


def test_another_payload_under_the_same_name_is_refused(
    stepper: RuntimeStepper, replies: Callable[[Sequence[object]], Mapping[int, object]]
) -> None:
    stepper.move(1, 5, "m1")
    stepper.move(2, 6, "m1")
    stepper.run_batch()
    stepper.move(3, 7, "m1")
    by_id = replies(stepper.run_batch().effects)
    assert isinstance(by_id[3], IntertieError)
    assert by_id[3].reason is Reason.REQUEST_ID_REUSED
    assert by_id[3].metadata == {"request_id": "m1", "result": "m1 of 5"}


def test_another_payload_in_the_same_batch_is_refused(
    stepper: RuntimeStepper, replies: Callable[[Sequence[object]], Mapping[int, object]]
) -> None:
    stepper.move(1, 5, "m1")
    stepper.move(2, 6, "m1")
    by_id = replies(stepper.run_batch().effects)
    assert by_id[1] == 5
    assert isinstance(by_id[2], IntertieError)
    assert by_id[2].reason is Reason.REQUEST_ID_REUSED


def test_rejected_request_does_not_reserve_its_id(
    stepper: RuntimeStepper, replies: Callable[[Sequence[object]], Mapping[int, object]]
) -> None:
    stepper.move(1, -5, "m1")
    stepper.move(2, 5, "m1")
    by_id = replies(stepper.run_batch().effects)
    assert isinstance(by_id[1], IntertieError)
    assert by_id[1].reason is Reason.INVALID_FIELD
    assert by_id[2] == 5


def test_claim_is_committed_with_its_changes(stepper: RuntimeStepper) -> None:
    stepper.move(1, 5, "m1")
    claims = [c for commit in stepper.decide() for c in commit.changes if isinstance(c, NameClaim)]
    move = Move(1, "ann", "bob", 5, "m1")
    assert claims == [NameClaim(SPACE, "m1", digest_of(move), "m1 of 5", stepper.now.utc_ms)]


def test_retry_of_a_failed_batch_is_handled_as_new(
    stepper: RuntimeStepper, replies: Callable[[Sequence[object]], Mapping[int, object]]
) -> None:
    stepper.move(1, 5, "m1")
    stepper.decide()
    stepper.runtime.on_commit_failed()
    stepper.load()
    stepper.move(2, 5, "m1")
    assert replies(stepper.run_batch().effects) == {2: 5}


def test_same_name_in_another_space_is_not_a_retry(
    stepper: RuntimeStepper, replies: Callable[[Sequence[object]], Mapping[int, object]]
) -> None:
    stepper.move(1, 5, "m1")
    stepper.run_batch()
    event = Move(2, "ann", "bob", 5, "m1-elsewhere")
    stepper.runtime.push(event, Request("elsewhere", "m1", digest_of(event), 2))
    assert replies(stepper.run_batch().effects) == {2: 10}


def test_many_retries_of_one_request_take_one_batch(
    stepper: RuntimeStepper, replies: Callable[[Sequence[object]], Mapping[int, object]]
) -> None:
    for correlation_id in range(1, 1_001):
        stepper.move(correlation_id, 5, "m1")
    by_id = replies(stepper.run_batch().effects)
    assert stepper.runtime.backlog == 0
    assert [by_id[correlation_id] for correlation_id in (1, 2, 1_000)] == [5, FIRST, FIRST]
