"""Move the files of a restored snapshot into the writable layer of a container.

An earlier run of the task chose these files, so no link among them is followed. Paths are safe to
use because the run has no process yet. Nothing else may write to the layer afterwards.
"""

import errno
import os
import stat

from edge_agent.supervisor.container.id_ranges import ImageIdMap
from edge_agent.supervisor.container.layers import status_of
from edge_agent.supervisor.container.spec import ContainerSpec
from edge_agent.supervisor.machine.walk import for_each

_COPY_BYTES = 1 << 30


def move_into_layer(spec: ContainerSpec, owner: int, users: ImageIdMap, groups: ImageIdMap) -> None:
    """Move `spec.restored_layer`. The task's stderr names what is left out. Raises OSError.

    The sandbox's own files and mounts win. Directories of the image keep their owner and mode.
    """
    for_each(spec.restored_layer, lambda parent, entry: _copy_if_cached(parent, entry, owner))
    mounts = [os.path.normpath(mount["destination"]) for mount in spec.config["mounts"]]
    reserved = {*mounts, *spec.files, *spec.links}
    pending = [f"/{name}" for name in os.listdir(spec.restored_layer)]
    merged = []
    while pending:
        path = pending.pop()
        source = spec.restored_layer + path
        target = spec.writable_layer + path
        status = _status(source)
        is_directory = status is not None and stat.S_ISDIR(status.st_mode)
        has_reserved = any(each.startswith(f"{path}/") for each in reserved)
        if status is None or path in reserved or (has_reserved and not is_directory):
            os.write(2, f"intertie: warning: {path!a} cannot be restored in the sandbox\n".encode())
            continue
        covered = status_of(spec.image or (), path)
        if covered is not None and not stat.S_ISDIR(covered.st_mode):
            covered = None
        if not (is_directory and (covered or has_reserved)):
            os.rename(source, target)
            continue
        if not os.path.lexists(target):
            like = covered or status
            os.mkdir(target)
            os.lchown(target, users.translate(like.st_uid), groups.translate(like.st_gid))
            os.chmod(target, stat.S_IMODE(like.st_mode))
        merged.append((target, status))
        pending += [f"{path}/{name}" for name in os.listdir(source)]
    for target, status in merged:
        os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))


def _status(path: str) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENAMETOOLONG):
            raise
        return None


def _copy_if_cached(parent: int, entry: os.DirEntry[str], owner: int) -> None:
    """Replace a hard link into the node's cache, because the task gets all files of its layer."""
    status = entry.stat(follow_symlinks=False)
    if status.st_uid == owner or not stat.S_ISREG(status.st_mode):
        return

    def opener(name: str, flags: int) -> int:
        return os.open(name, flags | os.O_NOFOLLOW, 0o600, dir_fd=parent)

    with open(entry.name, "rb", opener=opener) as cached:
        os.unlink(entry.name, dir_fd=parent)
        with open(entry.name, "xb", opener=opener) as copy:
            while os.sendfile(copy.fileno(), cached.fileno(), None, _COPY_BYTES):
                pass
            os.fchown(copy.fileno(), owner, owner)
            os.fchmod(copy.fileno(), stat.S_IMODE(status.st_mode))
            os.utime(copy.fileno(), ns=(status.st_atime_ns, status.st_mtime_ns))
