"""What the names of files show about a framework's save (docs/reference/checkpoints.md).

Minutes can pass between the files of one save, so no settle time shows that it has ended. The
Hugging Face Trainer and torch.distributed.checkpoint write a known file last.
"""

import posixpath
import re
from collections import defaultdict
from collections.abc import Collection, Mapping

from intertie.model.spec import FileRef

_TRAINER_DIRECTORY = re.compile(r"(^|/)checkpoint-\d+$")
_TRAINER_SUBDIRECTORY = re.compile(r"((?:.*/)?checkpoint-\d+)/([^/]+)/")
_TRAINER_STATE = "trainer_state.json"
_TRAINER_ARGUMENTS = "training_args.bin"
_TRAINER_INCOMPLETE = "checkpoint-is-incomplete.txt"
"""It exists during a save at SIGTERM (`enable_jit_checkpoint`)."""
_BEFORE_MODEL_IS_SAVED = re.compile(
    r"|(generation_)?config\.json|README\.md|rng_state_\d+\.pth|\.tmp\w+"
    r"|(pytorch_)?model-\d+-of-\d+\.\w+"
)
"""What can precede the model's only file or its index. The empty name is an empty directory."""
_MODEL_FILES = frozenset({"adapter_config.json", "config.json", "model.safetensors"})
_DCP_FIRST_SHARD = "__0_0.distcp"
_DCP_METADATA = re.compile(r"(__\d+)?\.metadata")
_NUMBER = re.compile(r"\d+")
END_MARKERS = (_TRAINER_STATE, ".metadata")
_Directory = dict[str, tuple[float, int]]
"""The change time (ms) and the modification time (ns) of each name."""


def without_numbers(path: str) -> str:
    """Return what the paths of a program's successive saves have in common."""
    return _NUMBER.sub("#", path)


def unfinished_saves(
    changed_ms: Mapping[FileRef, float], finished: Collection[str], interrupted_ms: float
) -> set[str]:
    """Return the directories of saves that have not ended.

    Only a framework's latest save counts, so that an abandoned one does not prevent snapshots.

    Args:
        changed_ms: The files and empty directories that rank 0 has written, and their last changes.
        finished: The directories that have one of `END_MARKERS`, also restored ones.
        interrupted_ms: The program was killed right after any change that is later than this.
    """
    directories = defaultdict[str, _Directory](dict)
    for entry, at_ms in changed_ms.items():
        parent, name = (entry.path, "") if entry.directory else posixpath.split(entry.path)
        directories[parent][name] = (at_ms, entry.mtime_ns)
        if inside := _TRAINER_SUBDIRECTORY.match(entry.path):
            directories[inside[1]][inside[2]] = (at_ms, entry.mtime_ns)
    trainer = [path for path in directories if _TRAINER_DIRECTORY.search(path)]
    sharded = [path for path in directories if _DCP_FIRST_SHARD in directories[path]]
    unfinished = set()
    for paths, is_unfinished in ((trainer, _trainer_is_saving), (sharded, _dcp_is_saving)):
        if not paths:
            continue
        *earlier, latest = sorted(paths, key=lambda path: max(directories[path].values()))
        # Another program can use the same names, and never write the last file.
        never_ends = bool(earlier) and all(is_unfinished(directories[path]) for path in earlier)
        if is_unfinished(directories[latest]) and not never_ends:
            unfinished.add(latest)
    # Some stages of a save look like the results of other programs, so they need more evidence.
    series = set(map(without_numbers, finished))
    saves = [*trainer, *(path for path in directories if without_numbers(path) in series)]
    latest = max(saves, key=lambda path: max(directories[path].values()), default="")
    if latest and latest not in finished:
        names = directories[latest]
        is_interrupted = max(names.values())[0] > interrupted_ms
        has_model = latest in trainer and not _MODEL_FILES.isdisjoint(names)
        is_in_series = without_numbers(latest) in series
        if (is_in_series and (has_model or is_interrupted)) or (has_model and is_interrupted):
            unfinished.add(latest)
    return unfinished


def _trainer_is_saving(names: _Directory) -> bool:
    if _TRAINER_INCOMPLETE in names:
        # This save can overwrite a periodic one of the same step, whose state is then still there.
        # After it has written the state, the marker stays while old saves are deleted.
        return _TRAINER_STATE not in names or names[_TRAINER_STATE] <= names[_TRAINER_INCOMPLETE]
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
