"""What the names of files show about a framework's save (docs/reference/checkpoints.md).

Minutes can pass between the files of one save, so no settle time shows that it has ended. The
Hugging Face Trainer and torch.distributed.checkpoint write a known file last.
"""

import posixpath
import re
from collections import defaultdict
from collections.abc import Mapping

from intertie.model.spec import FileRef

_TRAINER_DIRECTORY = re.compile(r"(^|/)checkpoint-\d+$")
_TRAINER_SUBDIRECTORY = re.compile(r"((?:.*/)?checkpoint-\d+)/([^/]+)/")
_TRAINER_STATE = "trainer_state.json"
_TRAINER_ARGUMENTS = "training_args.bin"
_BEFORE_MODEL_IS_SAVED = re.compile(
    r"|(generation_)?config\.json|README\.md|rng_state_\d+\.pth|\.tmp\w+"
    r"|(pytorch_)?model-\d+-of-\d+\.\w+"
)
"""What can precede the model's only file or its index. The empty name is an empty directory."""
_DCP_FIRST_SHARD = "__0_0.distcp"
_DCP_METADATA = re.compile(r"(__\d+)?\.metadata")
_Directory = dict[str, tuple[float, int]]
"""The change time (ms) and the modification time (ns) of each name."""


def unfinished_saves(changed_ms: Mapping[FileRef, float]) -> dict[str, str]:
    """Return the directories of saves that have not ended, each with the file that will end it.

    Only a framework's latest save counts, so that an abandoned one does not prevent snapshots.

    Args:
        changed_ms: The files and empty directories that rank 0 has written, and their last changes.
    """
    directories = defaultdict[str, _Directory](dict)
    for entry, at_ms in changed_ms.items():
        parent, name = (entry.path, "") if entry.directory else posixpath.split(entry.path)
        directories[parent][name] = (at_ms, entry.mtime_ns)
        if inside := _TRAINER_SUBDIRECTORY.match(entry.path):
            directories[inside[1]][inside[2]] = (at_ms, entry.mtime_ns)
    trainer = [path for path in directories if _TRAINER_DIRECTORY.search(path)]
    sharded = [path for path in directories if _DCP_FIRST_SHARD in directories[path]]
    unfinished = {}
    for paths, is_unfinished, last_file in (
        (trainer, _trainer_is_saving, _TRAINER_STATE),
        (sharded, _dcp_is_saving, ".metadata"),
    ):
        if not paths:
            continue
        *earlier, latest = sorted(paths, key=lambda path: max(directories[path].values()))
        # Another program can use the same names, and never write the last file.
        never_ends = bool(earlier) and all(is_unfinished(directories[path]) for path in earlier)
        if is_unfinished(directories[latest]) and not never_ends:
            unfinished[latest] = last_file
    return unfinished


def _trainer_is_saving(names: _Directory) -> bool:
    if _TRAINER_STATE in names:
        return False
    return _TRAINER_ARGUMENTS in names or all(map(_BEFORE_MODEL_IS_SAVED.fullmatch, names))


def _dcp_is_saving(names: _Directory) -> bool:
    """A save into a used directory leaves the old `.metadata` until all ranks have written."""
    shard_ms, shard_mtime_ns = max(at for name, at in names.items() if name.endswith(".distcp"))
    for name, (at_ms, mtime_ns) in names.items():
        # A copy of a directory has its change times in any order.
        is_current = at_ms >= shard_ms or mtime_ns >= shard_mtime_ns
        if is_current and _DCP_METADATA.fullmatch(name):
            return False
    return True
