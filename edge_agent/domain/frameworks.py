"""What the names of files show about a framework's save (docs/reference/checkpoints.md).

Minutes can pass between the files of one save, so no settle time shows that it has ended. The
Hugging Face Trainer and torch.distributed.checkpoint write a known file last. Lightning writes
`last.ckpt` last, but only on request, so a snapshot cannot wait for it. A restore adds it instead.
"""

import posixpath
import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence

from intertie.base.values import changed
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
_CKPT = re.compile(r"(.*\.ckpt)(/meta\.pt)?")
"""A sharded Lightning checkpoint is a directory, with the trainer's state in `meta.pt`."""
_LAST = "last.ckpt"
_TEMPORARY_DIRECTORY = re.compile(r"((?<=\d)\.tmp|\.orbax-checkpoint-tmp(-\d+)?)/")

_Directory = dict[str, tuple[float, int]]
"""The change time (ms) and the modification time (ns) of each name."""


def is_uncommitted(path: str) -> bool:
    """Return whether a file is in a directory that becomes a save only when it is renamed."""
    return _TEMPORARY_DIRECTORY.search(path) is not None


def committed_path(path: str) -> str:
    """Return the path that an uncommitted file will have after the rename."""
    return _TEMPORARY_DIRECTORY.sub("/", path)


def unfinished_saves(changed_ms: Mapping[FileRef, float]) -> dict[str, str]:
    """Return the directories of saves that have not ended, each with the file that will end it.

    Only a framework's latest save counts, so that an abandoned one does not prevent snapshots.

    Args:
        changed_ms: The entries of rank 0 and their last changes; 0 if unchanged since the restore.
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
        is_new = any(at_ms for at_ms, _ in directories[latest].values())
        # Another program can use the same names, and never write the last file.
        never_ends = bool(earlier) and all(is_unfinished(directories[path]) for path in earlier)
        if is_new and is_unfinished(directories[latest]) and not never_ends:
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
        is_current = at_ms >= shard_ms or (at_ms > 0 and mtime_ns >= shard_mtime_ns)
        if is_current and _DCP_METADATA.fullmatch(name):
            return False
    return True


def missing_last_ckpt(
    files: Sequence[FileRef], is_from_lightning: Callable[[FileRef], bool]
) -> tuple[str, list[FileRef]]:
    """Return Lightning's newest checkpoint, and the entries that copy it to `last.ckpt`.

    Both are empty if the tree needs no copy. A link would not do: Lightning deletes its target, or
    writes through it.
    """
    saves = {match[1]: f for f in files if f.is_file and (match := _CKPT.fullmatch(f.path))}
    for entry in files:
        target = posixpath.normpath(posixpath.join(posixpath.dirname(entry.path), entry.symlink))
        is_dangling = bool(entry.symlink) and entry.path.endswith(_LAST) and target not in saves
        if _LAST in entry.path.split("/") and not is_dangling:
            return "", []

    def preference(path: str) -> tuple[bool, int]:
        return posixpath.basename(path).startswith("last-v"), saves[path].mtime_ns

    source = max(saves, key=preference, default="")
    if not source or not is_from_lightning(saves[source]):
        return "", []
    last = posixpath.join(posixpath.dirname(source), _LAST)
    if saves[source].path != source and any(entry.path == last for entry in files):
        return "", []  # A directory cannot replace the link.
    return source, [
        changed(entry, path=last + entry.path.removeprefix(source), hardlink="")
        for entry in files
        if f"{entry.path}/".startswith(f"{source}/")
    ]
