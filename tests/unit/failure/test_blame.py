"""Attribution of failures to tasks and nodes."""

from intertie.model.failure import Failure
from intertie.model.states import FailureClass, Outcome
from serverlib.rules.failure.remedies import remedy
from serverlib.scheduling.blame import repeated_signature


def _failure(node: str, signature: str = "IO exit 1 aa", region: str = "eu") -> Failure:
    return Failure(node=node, region=region, outcome=Outcome.FAILED, signature=signature)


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


def test_every_failure_class_has_a_remedy() -> None:
    assert all(remedy(failure) for failure in (None, *FailureClass))
