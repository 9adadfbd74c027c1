"""Take the locks of a mount on rank 0, after all earlier writes of this rank have arrived there.

A wait is a series of attempts. So rank 0 keeps no state about it, and a signal simply ends it.
"""

import errno
import fcntl
import threading
from collections.abc import Callable
from contextlib import suppress

from edge_agent.sharing import fuse
from edge_agent.sharing.dispatcher import Condition, Dispatcher, FuseRequest, Handling, until
from edge_agent.sharing.mounted_files import MountedFile, MountedFiles
from edge_agent.sharing.mounted_session import MountedSession
from edge_agent.sharing.packets import SIZE, Lock, Operation
from edge_agent.supervisor.machine.linux import boot_ns

_FIRST_PAUSE_NS = 1_000_000
_MAX_PAUSE_NS = 8_000_000


async def poll(request: FuseRequest, condition: Condition) -> None:
    """Wait for a condition that time or another thread can make true."""
    request.is_polling = True
    await until(condition)
    request.is_polling = False


class MountLocks:
    """`mark_writes` returns a condition: rank 0 has the writes so far, of all mounts."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        session: MountedSession,
        files: MountedFiles,
        mark_writes: Callable[[], Condition],
    ) -> None:
        self._dispatcher = dispatcher
        self._session = session
        self._files = files
        self._mark_writes = mark_writes
        self._releases = 0

    async def test(self, request: FuseRequest) -> bytes:
        """Handle GETLK."""
        file, lock, _ = self._parse(request)
        await until(lambda: not self._releases)
        answer = await self._session.call(Operation.TEST_RANGE, file.number, lock.pack()).body()
        found = Lock.unpack(answer)
        return fuse.LOCK_OUT.pack(found.start, found.end, found.kind)

    async def set(self, request: FuseRequest) -> bytes:
        """Handle SETLK and SETLKW."""
        file, lock, operation = self._parse(request)
        file.has_locked = True
        if operation is Operation.LOCK_RANGE:
            file.range_owners.add(lock.owner)
        await until(lambda: not self._releases)
        await self.wait_for_writes(request)
        pause_ns = _FIRST_PAUSE_NS
        while True:
            try:
                await self._session.call(operation, file.number, lock.pack()).body()
                break
            except BlockingIOError:
                if request.opcode != fuse.Opcode.SETLKW:
                    raise
            await _pause(request, pause_ns)
            pause_ns = min(2 * pause_ns, _MAX_PAUSE_NS)
        if lock.kind != fcntl.F_UNLCK:
            await self._refresh(request)
        return b""

    async def on_flush(self, request: FuseRequest, file: MountedFile, owner: int) -> None:
        """A process loses its ranges of a file when it closes any descriptor of that file."""
        locked = [each for each in self._files.of_inode(file.inode) if owner in each.range_owners]
        if locked:
            for each in locked:
                each.range_owners.remove(owner)
            await self.wait_for_writes(request)
            body = Lock(owner, 0, 0, fcntl.F_UNLCK).pack()
            await self._session.call(Operation.RELEASE_RANGES, file.number, body).body()

    async def release(self, request: FuseRequest, closing: Handling) -> bytes:
        """Close a file that has locks. Rank 0 ends them when sshfs closes it there.

        close(2) has returned already, so later attempts of this node wait for that.
        """
        self._releases += 1
        try:
            await self.wait_for_writes(request)
            return await closing
        finally:
            self._releases -= 1

    async def wait_for_writes(self, request: FuseRequest) -> None:
        """Wait until the next holder of a lock would see all that this rank has written."""
        await poll(request, self._mark_writes())

    def _parse(self, request: FuseRequest) -> tuple[MountedFile, Lock, Operation]:
        handle, owner, start, end, kind, flags = fuse.LOCK_IN.unpack_from(request.body)
        operation = Operation.FLOCK if flags & fuse.IS_FLOCK else Operation.LOCK_RANGE
        return self._files.by_handle[handle], Lock(owner, start, end, kind), operation

    async def _refresh(self, request: FuseRequest) -> None:
        """Let the holder see all changes. One through a mapping of rank 0 leaves no new time."""
        for file in self._files.by_handle.values():
            file.is_cut = False
        nodes = {file.node for file in self._files.by_handle.values() if file.is_cached}
        ends = await self._find_ends()
        if not nodes and not ends:
            return

        def drop() -> None:
            for node in nodes:
                self._dispatcher.drop_pages(node)
            for node, answer in ends.items():
                (size,) = SIZE.unpack_from(answer)
                self._dispatcher.extend(node, size, answer[SIZE.size :])
                self._dispatcher.drop_pages(node)

        thread = threading.Thread(target=drop)
        thread.start()
        await poll(request, lambda: not thread.is_alive())

    async def _find_ends(self) -> dict[int, bytes]:
        """The kernel takes the offset of an append from the size that it has last seen."""
        files = {each.node: each for each in self._files.by_handle.values() if each.is_appending}
        calls = {
            node: self._session.call(Operation.FIND_END, file.number, b"")
            for node, file in files.items()
        }
        ends = {}
        for node, call in calls.items():
            with suppress(OSError):  # It was closed, or nobody may read it.
                if len(answer := await call.body()) > SIZE.size:
                    ends[node] = answer
        return ends


async def _pause(request: FuseRequest, pause_ns: int) -> None:
    end_ns = boot_ns() + pause_ns
    await poll(request, lambda: request.is_interrupted or boot_ns() >= end_ns)
    if request.is_interrupted:
        raise OSError(errno.EINTR, "a signal has arrived")
