"""When a worker gets further batches, and when they are revoked."""

import pytest

from intertie.functions.calls import PIPELINE_DEPTH, CallGroup, QueuedCall
from intertie.functions.pipeline import BatchPipeline


def sent(*sizes: int) -> BatchPipeline:
    pipeline = BatchPipeline()
    pipeline.target_s = 0.5
    for size in sizes:
        pipeline.add([QueuedCall(CallGroup("f"))] * size, now=0)
    return pipeline


def test_a_full_pipeline_opens_when_a_whole_batch_is_answered() -> None:
    pipeline = sent(*[2] * PIPELINE_DEPTH)
    assert not pipeline.pop_answered(2 * PIPELINE_DEPTH - 1)
    assert not pipeline.is_open(now=0)
    assert pipeline.pop_answered(2 * PIPELINE_DEPTH - 2)
    assert pipeline.is_open(now=0)


def test_batches_behind_a_slow_one_are_revoked_once() -> None:
    pipeline = sent(1, 2, 3)
    assert [pipeline.start_revoking(now) for now in (0.5, 2, 3)] == [False, True, False]
    assert pipeline.finish_revoking(batches=2, unanswered=6) == 5
    assert not pipeline.start_revoking(now=4)
    assert not pipeline.is_open(now=4)
    assert pipeline.pop_answered(0)
    assert pipeline.is_open(now=4)


@pytest.mark.parametrize(("now", "batches", "unanswered"), [(0, 1, 4), (2, 3, 4), (2, 2, 3)])
def test_a_worker_can_drop_only_revoked_batches_that_have_not_started(
    now: float, batches: int, unanswered: int
) -> None:
    pipeline = sent(2, 2)
    pipeline.start_revoking(now)
    with pytest.raises(ValueError, match="it dropped"):
        pipeline.finish_revoking(batches, unanswered)
