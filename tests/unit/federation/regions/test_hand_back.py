"""A lender gets the space of a checkpoint back, and another region keeps it for good."""

import pytest

from federation.domain.events import DataOffered, OfferState, SetProjectHome
from intertie.model.pool import LendingTerms
from intertie.model.spec import CheckpointSpec, Placement
from intertie.model.states import FailureClass, Outcome
from intertie.model.stored_items import ItemKind
from serverlib.model.copies import CopyRequest, ReleaseCopy
from serverlib.runtime.effects import Reply
from tests.support.federation import PROJECT, messages, present
from tests.unit.federation.regions.test_copies import Scene


def offer(scene: Scene) -> object:
    manifest = f"{1:064x}"
    offered = DataOffered(
        correlation_id=77,
        task=scene.current,
        region="eu",
        kind=ItemKind.CHECKPOINT,
        run=1,
        manifest=manifest,
    )
    (reply,) = (each for each in scene.harness.handle(offered) if isinstance(each, Reply))
    return reply.value


@pytest.mark.parametrize("only", [(), ("eu",)])
@pytest.mark.parametrize("outcome", [Outcome.FAILED, Outcome.SUCCEEDED, Outcome.EVICTED])
def test_checkpoint_of_a_task_that_does_not_run_goes_home(
    outcome: Outcome, only: tuple[str, ...]
) -> None:
    scene = Scene(placement=Placement(only=only), checkpoint=CheckpointSpec())
    scene.save(1)
    scene.end(outcome, failure=FailureClass.USER if outcome is Outcome.FAILED else None)
    scene.harness.lending_regions = ("eu",)
    scene.harness.restart()
    scene.harness.connect("eu")
    scene.harness.connect("us", lending=LendingTerms(home_projects=(PROJECT,)))
    scene.harness.handle(SetProjectHome(correlation_id=2, id=PROJECT, home="us"))
    scene.hand_over()
    assert offer(scene) is OfferState.UNDER_WAY

    before = len(scene.harness.effects)
    scene.hand_over()
    assert offer(scene) is OfferState.DONE
    scene.hand_over()

    assert present(scene.current.checkpoint_origin).region == "us"
    assert "us" not in [
        region for region, _ in messages(scene.harness.effects[before:], ReleaseCopy)
    ]
    sent = messages(scene.harness.effects[before:], CopyRequest)
    assert "eu" not in [region for region, request in sent if not request.proof_for]
