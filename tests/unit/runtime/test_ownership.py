"""Shard ownership: all shards are acquired before any read, and never taken from a successor."""

from intertie.base.interfaces import FencedError, StoreUnavailableError
from serverlib.model.store import ShardHead
from serverlib.runtime.ownership import AcquireShards, ReadRows, ShardOwnership


def acquire_all(ownership: ShardOwnership, epoch: int) -> list[AcquireShards | ReadRows]:
    steps = []
    for step in ownership.load_steps():
        steps.append(step)
        if isinstance(step, AcquireShards):
            for shard in step.expected_epochs:
                ownership.on_acquired(ShardHead(shard, epoch, 0))
    return steps


def test_rows_are_read_after_all_shards_are_acquired() -> None:
    ownership = ShardOwnership(range(3), yields_to_leader=True)
    assert acquire_all(ownership, 4) == [AcquireShards({0: 0, 1: 0, 2: 0}), ReadRows()]
    assert {head.epoch for head in ownership.heads.values()} == {4}


def test_replica_reacquires_shards_only_at_its_own_epochs() -> None:
    ownership = ShardOwnership(range(2), yields_to_leader=True)
    acquire_all(ownership, 4)
    ownership.on_acquired(ShardHead(0, 5, 0))  # from an attempt that failed on the other shard
    assert next(iter(ownership.load_steps())) == AcquireShards({0: 5, 1: 4})


def test_single_process_acquires_shards_at_any_epoch() -> None:
    ownership = ShardOwnership((0,), yields_to_leader=False)
    acquire_all(ownership, 4)
    assert next(iter(ownership.load_steps())) == AcquireShards({0: 0})
    assert not ownership.is_lost(FencedError())


def test_only_a_fence_ends_ownership() -> None:
    ownership = ShardOwnership((0,), yields_to_leader=True)
    assert ownership.is_lost(FencedError())
    assert not ownership.is_lost(StoreUnavailableError())


def test_backoff_grows_until_a_commit_succeeds() -> None:
    ownership = ShardOwnership((0,), yields_to_leader=False)
    assert [ownership.next_backoff_ms() for _ in range(8)] == [
        0,
        200,
        400,
        800,
        1600,
        3200,
        5000,
        5000,
    ]
    ownership.on_committed()
    assert ownership.next_backoff_ms() == 0
