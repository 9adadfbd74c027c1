"""Complete an unpacked image: the owners of its files, and the directories that it declares.

No process may be writing to the image. All calls block.
"""

import errno
import os
from collections.abc import Iterable
from contextlib import suppress

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import (  # type: ignore[import-not-found]  # no stubs
    UnknownFieldSet,
)

from edge_agent.sandbox.image import ImageError, find_user, resolve
from edge_agent.supervisor.container.id_ranges import stored_id
from edge_agent.supervisor.machine.walk import for_each
from intertie.errors import invalid

_OWNER_ATTRIBUTE = "user.rootlesscontainers"
"""Where `umoci --rootless` records an owner: a protobuf message with uid = 1 and gid = 2."""
_UNCHANGED = 2**32 - 1
_BAD_PATHS = (errno.ENOTDIR, errno.EACCES, errno.ENAMETOOLONG)


def restore_owners(rootfs: str, owner: int) -> None:
    """Give each file the owner that its layer names. `owner` is the host user that unpacked it."""

    def restore(directory: int, entry: os.DirEntry[str]) -> None:
        path = f"/proc/self/fd/{directory}/{entry.name}"
        if _OWNER_ATTRIBUTE in os.listxattr(path, follow_symlinks=False):
            uid, gid = _parse_owner(os.getxattr(path, _OWNER_ATTRIBUTE, follow_symlinks=False))
            os.removexattr(path, _OWNER_ATTRIBUTE, follow_symlinks=False)
            os.lchown(path, stored_id(uid, owner), stored_id(gid, owner))

    try:
        for_each(rootfs, restore)
    except OSError as error:  # An image can cause this, so it must not count against the node.
        raise invalid("run.image", f"its owners cannot be set: {error.strerror}") from None


def _parse_owner(attribute: bytes) -> tuple[int, int]:
    ids = {}
    with suppress(DecodeError):
        for field in UnknownFieldSet(Empty.FromString(attribute)):
            if isinstance(field.data, int) and 0 <= field.data < _UNCHANGED:
                ids[field.field_number] = field.data
    return ids.get(1, 0), ids.get(2, 0)


def create_directories(rootfs: str, paths: Iterable[str], user: str, *, has_owners: bool) -> None:
    """Create a missing `WorkingDir` or `Volumes` entry for the image's `user`, as podman does.

    Raises:
        CallerError: The image has no such user, or a directory cannot be created in it.
    """
    try:
        account = find_user(rootfs, user)
    except ImageError as error:
        raise invalid("run.image", str(error)) from None
    root = resolve(rootfs, "/").stat()
    uid = stored_id(account.uid if has_owners else 0, root.st_uid)
    gid = stored_id(account.gid if has_owners else 0, root.st_gid)
    for path in paths:
        target = resolve(rootfs, path)
        try:
            for directory in (*reversed(target.parents), target):
                if not directory.exists():
                    directory.mkdir()
                    os.lchown(directory, uid, gid)
        except OSError as error:
            if error.errno not in _BAD_PATHS:
                raise
            raise invalid("run.image", f"cannot create {path[:200]!r}: {error.strerror}") from None
