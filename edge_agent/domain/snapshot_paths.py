"""The prefixes that tell the directories of a disk apart in a snapshot."""

from intertie.base.values import changed
from intertie.model.manifest import OUTPUTS_PREFIX, UPLOAD_PREFIX, WORK_PREFIX
from intertie.model.spec import FileRef


def prefix_of(path: str) -> str:
    """Return the prefix of a snapshot's path. It is empty for the checkpoint directory."""
    return next(filter(path.startswith, (OUTPUTS_PREFIX, UPLOAD_PREFIX, WORK_PREFIX)), "")


def moved(entry: FileRef, old: str, new: str) -> FileRef:
    """Return an entry with another prefix."""
    if old == new:
        return entry
    hardlink = entry.hardlink and new + entry.hardlink.removeprefix(old)
    return changed(entry, path=new + entry.path.removeprefix(old), hardlink=hardlink)
