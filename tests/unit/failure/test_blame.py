"""Attribution of failures to tasks and nodes."""

from collections.abc import Sequence

from hypothesis import given
from hypothesis import strategies as st

from intertie.failure.blame import (
    WINDOW_MS,
    NodeFailure,
    failures_blamed_on_node,
    repeated_signature,
)
from intertie.failure.remedies import remedy
from intertie.model.failure import Failure
from intertie.model.states import FailureClass, Outcome

NOW_MS = 10 * WINDOW_MS


def _failure(node: str, signature: str = "IO exit 1 aa", region: str = "eu") -> Failure:
    return Failure(node=node, region=region, outcome=Outcome.FAILED, signature=signature)


def _node_failure(kind: str, signature: str = "IO 1", at_ms: int = NOW_MS - 1) -> NodeFailure:
    return NodeFailure(kind=kind, signature=signature, at_ms=at_ms)


def test_same_signature_on_two_nodes_blames_task() -> None:
    assert repeated_signature([_failure("n1"), _failure("n2")]) == "IO exit 1 aa"


def test_same_node_name_in_two_regions_counts_twice() -> None:
    assert repeated_signature([_failure("n1"), _failure("n1", region="us")])


def test_same_signature_on_one_node_does_not_blame_task() -> None:
    assert repeated_signature([_failure("n1"), _failure("n1")]) == ""


def test_different_signatures_do_not_blame_task() -> None:
    assert repeated_signature([_failure("n1"), _failure("n2", "IO exit 2 bb")]) == ""


def test_lost_runs_do_not_blame_task() -> None:
    assert repeated_signature([_failure("n1", ""), _failure("n2", "")]) == ""


def test_different_tasks_failing_on_one_node_blame_node() -> None:
    history = [_node_failure("a"), _node_failure("b"), _node_failure("c")]
    assert len(failures_blamed_on_node("n1", {"n1": history}, NOW_MS)) == 3


def test_one_task_failing_repeatedly_does_not_blame_node() -> None:
    assert not failures_blamed_on_node("n1", {"n1": [_node_failure("a")] * 9}, NOW_MS)


def test_task_failing_elsewhere_does_not_count_against_node() -> None:
    histories = {
        "n1": [_node_failure("a"), _node_failure("b"), _node_failure("c")],
        "n2": [_node_failure("c")],
    }
    assert not failures_blamed_on_node("n1", histories, NOW_MS)


def test_old_failures_are_ignored() -> None:
    old = _node_failure("a", at_ms=NOW_MS - WINDOW_MS)
    assert not failures_blamed_on_node(
        "n1", {"n1": [old, _node_failure("b"), _node_failure("c")]}, NOW_MS
    )


_HISTORY = st.lists(
    st.builds(
        _node_failure, st.sampled_from("abcd"), st.sampled_from("xy"), st.integers(0, NOW_MS)
    ),
    max_size=12,
)


@given(_HISTORY, _HISTORY)
def test_blamed_node_has_three_failures_seen_nowhere_else(
    history: Sequence[NodeFailure], others: Sequence[NodeFailure]
) -> None:
    blamed = failures_blamed_on_node("n1", {"n1": history, "n2": others}, NOW_MS)
    assert not blamed or len({failure.kind for failure in blamed}) >= 3
    fresh = {(f.kind, f.signature) for f in others if NOW_MS - f.at_ms < WINDOW_MS}
    assert not any((failure.kind, failure.signature) in fresh for failure in blamed)


def test_every_failure_class_has_a_remedy() -> None:
    assert all(remedy(failure) for failure in (None, *FailureClass))
