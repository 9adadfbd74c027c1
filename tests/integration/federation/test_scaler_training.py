"""A federation trains scalers in a child process."""

import pytest

from federation.adapters import scaler_training
from federation.app import Application
from federation.domain.core import FederationCore
from intertie.model.services import ScalingReason, ScalingRule
from tests.support.federation import present
from tests.support.federation_harness import FederationHarness, make_create
from tests.support.scaling import ScaledService
from tests.support.waiting import eventually


async def test_a_failed_training_is_shown_and_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    service = ScaledService()
    service.run_sparse()
    with monkeypatch.context() as patch:
        patch.setattr(scaler_training, "COMMAND", ("false",))
        await scaler_training.train_next(lambda: service.store, service.store.on_trained)
    assert service.scaler.describe().reason is ScalingReason.TRAINING_FAILED
    assert service.store.next_to_train() is None

    service.run_sparse(2)
    await scaler_training.train_next(lambda: service.store, service.store.on_trained)
    assert service.scaler.describe().rule is ScalingRule.LEARNED


@pytest.mark.heavy
async def test_a_running_federation_trains_what_is_due(
    harness: FederationHarness, replica: Application
) -> None:
    await harness.tasks(replica.address).CreateTask(make_create(1))  # A peer confirms the clock.
    service = ScaledService()
    service.run_sparse()
    core = present(replica._commit_loop).runtime.core
    assert isinstance(core, FederationCore)
    core.scalers = service.store
    await eventually(lambda: service.scaler.policy, 120, what="a training")
    assert service.scaler.describe().rule is ScalingRule.LEARNED
