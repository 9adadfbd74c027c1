"""Compatibility with version 0.5. Nothing here applies to a new task.

A resumed rank of 0.5 also gets the files that only other ranks wrote. That stays for its gangs, for
their snapshots, and for task files with `checkpoint.restore` or `checkpoint.shards`.
"""

from collections.abc import Sequence
from contextlib import suppress

from edge_agent.domain.snapshot_paths import moved, prefix_of
from intertie.errors import IntertieError
from intertie.model.agent_session import StartRun
from intertie.model.manifest import OUTPUTS_PREFIX, WORK_PREFIX, Manifest, merge_trees
from intertie.model.outputs import MAX_MATCH_STEPS, OutputPatterns
from intertie.model.sharing import MERGE_WARNING
from intertie.model.spec import FileRef
from intertie.model.task import Snapshot

_MAX_SHARD_STEPS = 20_000_000


def is_merged(start: StartRun, snapshot: Snapshot, saved: Manifest) -> bool:
    """Return whether a run restores a snapshot as 0.5 did. `saved` is any of its manifests."""
    is_old_gang = start.nodes > 1 and start.sharing is None
    return is_old_gang or (len(snapshot.manifests) > 1 and saved.disk.shared is None)


def merge_warning(start: StartRun) -> str:
    """Return the warning of a run for which `is_merged` holds."""
    if start.nodes > 1 and start.sharing is None:
        return MERGE_WARNING
    return "the snapshot is of a merged gang, so each rank got the others' files"


def merged_files(
    start: StartRun, written: list[list[FileRef]], owned: int
) -> tuple[list[FileRef], list[Sequence[FileRef]]]:
    """Return a rank's own files, which are the first `owned` trees, and those that it borrows."""
    borrowed = [without_shards(tree, start) for tree in written[owned:]]
    return _merge_own(written[:owned], start), borrowed


def _merge_own(trees: list[list[FileRef]], start: StartRun) -> list[FileRef]:
    """Where the outputs of a removed rank conflict, they move to `rank-N/`, as in a download."""
    if len(trees) == 1:
        return trees[0]  # Merging only this part would cut its hard links to uploaded files.
    merged = merge_trees(trees)
    kept = {(entry.path, entry.sha256) for entry in merged}
    patterns = [f"{OUTPUTS_PREFIX}*", *(WORK_PREFIX + pattern for pattern in start.outputs)]
    outputs = OutputPatterns(patterns, MAX_MATCH_STEPS)
    renamed = []
    for number, tree in enumerate(trees[1:], 1):
        directory = f"{OUTPUTS_PREFIX}rank-{start.rank + number * start.nodes}/"
        lost = (entry for entry in tree if entry.is_file and (entry.path, entry.sha256) not in kept)
        renamed += [moved(f, prefix_of(f.path), directory) for f in lost if outputs.selects(f.path)]
    return merge_trees([merged, renamed]) if renamed else merged


def without_shards(files: Sequence[FileRef], start: StartRun) -> Sequence[FileRef]:
    """Return the files of a rank that other ranks may need.

    Names do not tell: `torch.distributed.checkpoint` puts shared tensors into any rank's file.
    """
    if start.checkpoint_shards:
        shards = OutputPatterns(start.checkpoint_shards, _MAX_SHARD_STEPS)
        with suppress(IntertieError):  # Matching takes too long, and more files are also correct.
            return [f for f in files if not shards.selects(f.path.removeprefix(prefix_of(f.path)))]
    return files
