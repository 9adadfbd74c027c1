"""Commit validation shared by all stores: check fences first, then claims."""

from collections.abc import Mapping, Sequence

from intertie.base.interfaces import FencedError
from serverlib.model.store import ConflictError, Delete, NameClaim, Put, ShardCommit


def check_fences(
    commits: Sequence[ShardCommit], heads: Mapping[int, tuple[int, int]]
) -> Mapping[int, int]:
    """Check each commit's epoch and sequence number against its shard.

    Args:
        commits: The commits, in order.
        heads: (epoch, last sequence number) of each shard that was ever acquired.

    Returns:
        The last sequence number of each shard after the commits.

    Raises:
        FencedError: Another process acquired or wrote to a shard.
    """
    last = {shard: last_seq for shard, (_, last_seq) in heads.items()}
    for commit in commits:
        epoch, seq = heads.get(commit.shard, (0, 0))[0], last.get(commit.shard, 0)
        is_next = not commit.events or commit.first_seq == seq + 1
        if commit.shard not in heads or epoch != commit.epoch or not is_next:
            raise fenced_error(commit, epoch, seq)
        last[commit.shard] = seq + len(commit.events)
    return last


def fenced_error(commit: ShardCommit, epoch: int, last_seq: int) -> FencedError:
    """Return the error for a commit that does not match the shard's epoch or sequence number."""
    if epoch != commit.epoch:
        return FencedError(f"shard {commit.shard} is at epoch {epoch}, not {commit.epoch}")
    return FencedError(f"shard {commit.shard} is at {last_seq}, not {commit.first_seq - 1}")


def claims_of(commits: Sequence[ShardCommit]) -> Sequence[NameClaim]:
    """Return the claims of all commits, in order."""
    return [
        change for commit in commits for change in commit.changes if isinstance(change, NameClaim)
    ]


def check_claims(
    claims: Sequence[NameClaim], existing: Mapping[tuple[str, str], NameClaim]
) -> None:
    """Raise ConflictError for the first claim whose name exists or is repeated."""
    seen: dict[tuple[str, str], NameClaim] = {}
    for claim in claims:
        name = (claim.space, claim.name)
        found = existing.get(name) or seen.get(name)
        if found is not None:
            raise ConflictError(found)
        seen[name] = claim


def last_changes(
    commits: Sequence[ShardCommit],
) -> Mapping[tuple[int, str, str], Put | Delete]:
    """Return the last change of each row, so that puts and deletes can run in any order."""
    final: dict[tuple[int, str, str], Put | Delete] = {}
    for commit in commits:
        shard = commit.shard
        for change in commit.changes:
            if not isinstance(change, NameClaim):
                final[shard, change.kind, change.key] = change
    return final
