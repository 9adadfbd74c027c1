"""More ways to save a training on two nodes. test_gang_programs.py has the Hugging Face Trainer."""

import pytest

from tests.e2e.test_gang_programs import check_interrupted_training
from tests.support.large_model import ML_PYTHON

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900)]


@pytest.mark.skipif(not ML_PYTHON, reason="INTERTIE_TEST_ML_PYTHON is not set")
@pytest.mark.parametrize(
    "name", ["accelerate", "lightning", "dcp_best", "dcp_async", "zero_safetensors", "fabric"]
)
async def test_an_interrupted_training_has_the_same_weights(cluster, user, name):
    await check_interrupted_training(cluster, user, name)
