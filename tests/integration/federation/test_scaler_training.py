"""A federation trains scalers in a child process."""

import pytest

from federation.adapters import scaler_training
from intertie.model.services import ScalingReason, ScalingRule
from tests.support.scaling import ScaledService


@pytest.mark.timeout(600)  # The trainer has a low priority, so other tests can starve it.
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
