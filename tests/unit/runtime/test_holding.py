"""How shards are taken: every epoch is bumped before anything is read, none from a successor."""

from intertie.ports import FencedError, ShardHead, StoreUnavailableError
from intertie.runtime.ownership import AcquireShards, ReadRows, ShardOwnership


def take_all(holding: ShardOwnership, epoch: int) -> list[AcquireShards | ReadRows]:
    steps = []
    for step in holding.load_steps():
        steps.append(step)
        if isinstance(step, AcquireShards):
            for shard in step.expected_epochs:
                holding.on_acquired(ShardHead(shard, epoch, 0))
    return steps


def test_rows_are_read_only_when_every_shard_is_taken() -> None:
    holding = ShardOwnership(range(3), yields_to_leader=True)
    assert take_all(holding, 4) == [AcquireShards({0: 0, 1: 0, 2: 0}), ReadRows()]
    assert {head.epoch for head in holding.heads.values()} == {4}


def test_whoever_shares_a_store_takes_its_shards_anew_only_from_itself() -> None:
    holding = ShardOwnership(range(2), yields_to_leader=True)
    take_all(holding, 4)
    holding.on_acquired(ShardHead(0, 5, 0))  # of a try that failed at the other shard
    assert next(iter(holding.load_steps())) == AcquireShards({0: 5, 1: 4})


def test_whoever_is_alone_takes_its_shards_from_anybody() -> None:
    holding = ShardOwnership((0,), yields_to_leader=False)
    take_all(holding, 4)
    assert next(iter(holding.load_steps())) == AcquireShards({0: 0})
    assert not holding.is_lost(FencedError())


def test_only_a_fence_ends_the_hold_and_never_silence() -> None:
    holding = ShardOwnership((0,), yields_to_leader=True)
    assert holding.is_lost(FencedError())
    assert not holding.is_lost(StoreUnavailableError())


def test_pauses_grow_until_a_commit_passes() -> None:
    holding = ShardOwnership((0,), yields_to_leader=False)
    assert [holding.next_backoff_ms() for _ in range(8)] == [
        0,
        200,
        400,
        800,
        1600,
        3200,
        5000,
        5000,
    ]
    holding.on_committed()
    assert holding.next_backoff_ms() == 0
