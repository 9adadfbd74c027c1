"""The open files of one mount, and the kernel's numbers for their nodes.

sshfs has one node for each path. The kernel needs one for each file, or a file that another rank
has replaced would share its page cache and its status with the new one. So the kernel's number has
the node of sshfs in its lower half, and mostly the inode number in its upper half.
"""

import errno
import stat
from collections.abc import Iterator
from dataclasses import dataclass, field

from edge_agent.sharing.packets import FileStatus

_HALF_BITS = 32
_HALF = (1 << _HALF_BITS) - 1


def node_of_sshfs(node: int) -> int:
    """Convert the kernel's number of a node."""
    return node & _HALF


@dataclass(slots=True, eq=False)
class MountedFile:
    """An open file. `handle` names it in sshfs, `number` in calls, and `sftp_handle` in SFTP."""

    handle: int
    node: int
    inode: int
    number: int
    sftp_handle: bytes
    is_cached: bool
    is_appending: bool
    borrowers: int = 0
    """How many requests use the handle, although the kernel has not named it in them."""
    range_owners: set[int] = field(default_factory=set)
    has_locked: bool = False
    is_cut: bool = False
    """Whether the next write may be the rest of an append."""
    unconfirmed_writes: int = 0
    write_error: int = 0
    """The errno of a write that has returned already. Each later write, sync and close gets it."""


class MountedFiles:
    """All open files of a kernel's node are of one inode."""

    def __init__(self) -> None:
        self.by_handle: dict[int, MountedFile] = {}
        self._by_node: dict[int, list[MountedFile]] = {}

    def node_for(self, node: int, status: FileStatus) -> int:
        """Return the kernel's number for a node of sshfs, whose file has this status."""
        if not stat.S_ISREG(status.mode):
            return node
        upper = status.inode
        while self._has_other_inode(found := (upper & _HALF) << _HALF_BITS | node, status.inode):
            upper += 1
        return found

    def add(self, file: MountedFile) -> None:
        """Raises OSError with ESTALE if the file was replaced since its node was looked up."""
        if self._has_other_inode(file.node, file.inode):
            raise OSError(errno.ESTALE, "another file of this node is open")
        self.by_handle[file.handle] = file
        self._by_node.setdefault(file.node, []).append(file)

    def remove(self, handle: int) -> MountedFile:
        """Forget a file, and return it."""
        file = self.by_handle.pop(handle)
        self._by_node[file.node].remove(file)
        if not self._by_node[file.node]:
            del self._by_node[file.node]
        return file

    def of_node(self, node: int) -> MountedFile | None:
        """Return any open file of a node."""
        return files[0] if (files := self._by_node.get(node)) else None

    def of_inode(self, inode: int) -> Iterator[MountedFile]:
        """Yield the open files of an inode."""
        return (file for file in self.by_handle.values() if file.inode == inode)

    def _has_other_inode(self, node: int, inode: int) -> bool:
        file = self.of_node(node)
        return file is not None and file.inode != inode
