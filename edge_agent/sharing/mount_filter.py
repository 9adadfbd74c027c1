"""The filter between the kernel and sshfs. A program gets the result of one machine, or an error.

| on sshfs alone                              | here                                              |
|---------------------------------------------|---------------------------------------------------|
| locks hold only within a node               | rank 0 takes them (`mount_locks`)                 |
| a replaced file keeps its cache and status  | each file has its own node (`mounted_files`)      |
| times have whole seconds, so caches go stale| each status comes from rank 0, with nanoseconds   |
| mapped pages overwrite other ranks' changes | a writable file has no cache, so mmap(2) fails    |
| a long append is sent in pieces             | rank 0 makes each append in one write             |
| the loser of an exclusive create gets EPERM | it gets EEXIST                                    |
"""

import errno
import os
from collections.abc import Callable

from edge_agent.sharing import fuse
from edge_agent.sharing.dispatcher import (
    Condition,
    Dispatcher,
    FuseRequest,
    Handling,
    PendingReply,
    until,
)
from edge_agent.sharing.fuse import Opcode
from edge_agent.sharing.mount_locks import MountLocks
from edge_agent.sharing.mounted_files import MountedFile, MountedFiles, node_of_sshfs
from edge_agent.sharing.mounted_session import MountedSession
from edge_agent.sharing.packets import (
    MAX_APPEND_BYTES,
    MAX_READ_BYTES,
    MAX_WRITE_BYTES,
    TIMES,
    FileStatus,
    Operation,
)

_NS_PER_S = 10**9
_PAGE_BYTES = 4096
_OPEN_ATTEMPTS = 100


class MountFilter:
    """Handles the requests of one mount. All its files belong to the user and group `owner`."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        session: MountedSession,
        owner: int,
        mark_writes: Callable[[], Condition],
    ) -> None:
        self._dispatcher = dispatcher
        self._session = session
        self._owner = owner
        self._files = MountedFiles()
        self._locks = MountLocks(dispatcher, session, self._files, mark_writes)
        self._repeating_threads: set[int] = set()
        self._handlers: dict[int, Callable[[FuseRequest], Handling]] = {
            Opcode.INIT: self._init,
            Opcode.LOOKUP: self._lookup,
            Opcode.BATCH_FORGET: self._forget,
            Opcode.GETATTR: self._get_status,
            Opcode.SETATTR: self._set_status,
            **dict.fromkeys((Opcode.SYMLINK, Opcode.MKNOD, Opcode.MKDIR, Opcode.LINK), self._add),
            Opcode.UNLINK: self._unlink,
            Opcode.OPEN: self._open,
            Opcode.CREATE: self._open,
            Opcode.READ: self._read,
            Opcode.READDIR: self._read_directory,
            Opcode.WRITE: self._write,
            Opcode.FSYNC: self._sync,
            Opcode.FLUSH: self._flush,
            Opcode.RELEASE: self._release,
            Opcode.GETLK: self._locks.test,
            Opcode.SETLK: self._locks.set,
            Opcode.SETLKW: self._locks.set,
        }

    def handle(self, request: FuseRequest) -> Handling:
        """See `Dispatcher.handle`."""
        return self._handlers.get(request.opcode, self._pass_on)(request)

    def _ask(self, request: FuseRequest, body: bytes | memoryview) -> PendingReply:
        return self._dispatcher.ask(request.opcode, node_of_sshfs(request.node), body)

    async def _pass_on(self, request: FuseRequest) -> bytes:
        return await self._ask(request, request.body).body()

    async def _init(self, request: FuseRequest) -> bytes:
        reply = bytearray(await self._pass_on(request))
        (flags,) = fuse.U32.unpack_from(reply, fuse.INIT_FLAGS_OFFSET)
        flags |= fuse.POSIX_LOCKS | fuse.FLOCK_LOCKS | fuse.AUTO_INVAL_DATA
        flags &= ~(fuse.READDIRPLUS | fuse.ASYNC_DIO)
        fuse.U32.pack_into(reply, fuse.INIT_FLAGS_OFFSET, flags)
        fuse.U32.pack_into(reply, fuse.TIME_GRANULARITY_OFFSET, 1)
        return bytes(reply)

    # --- names and statuses ---

    async def _lookup(self, request: FuseRequest) -> bytes:
        return self._exact_entry(await self._pass_on(request))[0]

    async def _add(self, request: FuseRequest) -> bytes:
        """SFTP has one status for EEXIST and for rare failures, and sshfs makes EPERM of it."""
        body = bytes(request.body)
        if request.opcode == Opcode.LINK:
            (source,) = fuse.U64.unpack_from(body)
            body = fuse.U64.pack(node_of_sshfs(source)) + body[fuse.U64.size :]
        try:
            return self._exact_entry(await self._ask(request, body).body())[0]
        except PermissionError as error:
            if error.errno == errno.EPERM and request.opcode != Opcode.MKNOD:
                raise OSError(errno.EEXIST, "another rank was first") from None
            raise

    async def _forget(self, request: FuseRequest) -> bytes:
        for node, lookups in fuse.PAIR.iter_unpack(request.body[fuse.U64.size :]):
            self._dispatcher.ask(Opcode.FORGET, node_of_sshfs(node), fuse.U64.pack(lookups))
        return b""

    async def _unlink(self, request: FuseRequest) -> bytes:
        name = bytes(request.body[:-1])
        unlinking = self._session.unlinking
        unlinking[name] += 1
        try:
            return await self._pass_on(request)
        finally:
            unlinking[name] -= 1
            if not unlinking[name]:
                del unlinking[name]

    async def _get_status(self, request: FuseRequest) -> bytes:
        flags, _ = fuse.HANDLE_IN.unpack_from(request.body)
        reply = await self._ask_about_file(request, flags, fuse.GETATTR_HANDLE)
        status = self._take_status(reply, fuse.ATTR_OUT_OFFSET)
        if flags & fuse.GETATTR_HANDLE and status.is_recent:
            # A read asks whether its cached pages are valid. They must not outlast this tick.
            status = status._replace(mtime_ns=status.mtime_ns + request.unique % 1_000_000 + 1)
        return self._with_status(reply, fuse.ATTR_OUT_OFFSET, status)

    async def _set_status(self, request: FuseRequest) -> bytes:
        """Sshfs would round the times down, and make(1) would then take a touched file for old."""
        flags, _ = fuse.HANDLE_IN.unpack_from(request.body)
        handle_flag = 0 if flags & fuse.SETATTR_SIZE else fuse.SETATTR_HANDLE
        reply = await self._ask_about_file(request, flags & ~fuse.SETATTR_TIMES, handle_flag)
        (status_id,) = fuse.U32.unpack_from(reply, fuse.ATTR_OUT_OFFSET + fuse.ATTR_USER_OFFSET)
        status = self._session.take_status(status_id)
        if flags & fuse.SETATTR_TIMES:
            atime_s, mtime_s, atime_ns, mtime_ns = fuse.TIMES_IN.unpack_from(request.body)
            times = TIMES.pack(
                flags & fuse.SETATTR_BOTH_NOW == fuse.SETATTR_BOTH_NOW,
                atime_s * _NS_PER_S + atime_ns if flags & fuse.SETATTR_ATIME else status.atime_ns,
                mtime_s * _NS_PER_S + mtime_ns if flags & fuse.SETATTR_MTIME else status.mtime_ns,
            )
            answer = await self._session.call(Operation.SET_TIMES, status_id, times).body()
            status = FileStatus.at_end_of(memoryview(answer))
        return self._with_status(reply, fuse.ATTR_OUT_OFFSET, status)

    async def _ask_about_file(self, request: FuseRequest, flags: int, handle_flag: int) -> bytes:
        """The kernel names no handle for fstat(2) or fchmod(2), and the path may be another's."""
        body = bytearray(request.body)
        file = self._files.of_node(request.node)
        if file is None or not handle_flag or flags & handle_flag:
            fuse.U32.pack_into(body, 0, flags)
            return await self._ask(request, bytes(body)).body()
        fuse.HANDLE_IN.pack_into(body, 0, flags | handle_flag, file.handle)
        file.borrowers += 1
        try:
            return await self._ask(request, bytes(body)).body()
        finally:
            file.borrowers -= 1

    def _exact_entry(self, reply: bytes) -> tuple[bytes, FileStatus]:
        status = self._take_status(reply, fuse.ENTRY_ATTR_OFFSET)
        node = self._files.node_for(fuse.U64.unpack_from(reply)[0], status)
        reply = fuse.U64.pack(node) + reply[fuse.U64.size :]
        return self._with_status(reply, fuse.ENTRY_ATTR_OFFSET, status), status

    def _take_status(self, reply: bytes, offset: int) -> FileStatus:
        (user_id,) = fuse.U32.unpack_from(reply, offset + fuse.ATTR_USER_OFFSET)
        return self._session.take_status(user_id)

    def _with_status(self, reply: bytes, offset: int, status: FileStatus) -> bytes:
        times = (status.atime_ns, status.mtime_ns, status.ctime_ns)
        attributes = fuse.ATTR.pack(
            *(status.inode, status.size, status.blocks),
            *(each // _NS_PER_S for each in times),
            *(each % _NS_PER_S for each in times),
            *(status.mode, status.links, self._owner, self._owner),
        )
        return reply[:offset] + attributes + reply[offset + fuse.ATTR.size :]

    # --- open files ---

    async def _open(self, request: FuseRequest) -> bytes:
        """Another rank can delete or replace the file after the kernel has looked it up.

        After ESTALE the kernel looks again, but only once.
        """
        is_repeated = request.thread in self._repeating_threads
        self._repeating_threads.discard(request.thread)
        (flags,) = fuse.U32.unpack_from(request.body)
        try:
            return await self._open_known_file(request, flags)
        except OSError as error:
            if error.errno == errno.EPERM and flags & os.O_EXCL:
                raise OSError(errno.EEXIST, "another rank was first") from None
            if error.errno in (errno.ENOENT, errno.ESTALE) and not is_repeated:
                self._repeating_threads.add(request.thread)
                raise OSError(errno.ESTALE, "the path has changed") from None
            raise

    async def _open_known_file(self, request: FuseRequest, flags: int) -> bytes:
        """Repeat the request until rank 0 is sure which file it has opened."""
        # A program can change O_APPEND later, so each write decides.
        asked = fuse.U32.pack(flags & ~os.O_APPEND) + request.body[fuse.U32.size :]
        is_cached = flags & os.O_ACCMODE == os.O_RDONLY
        for _ in range(_OPEN_ATTEMPTS):
            reply = await self._ask(request, asked).body()
            handle, open_flags = fuse.OPEN_OUT.unpack(reply[-fuse.OPEN_OUT.size :])
            is_created = request.opcode == Opcode.CREATE
            node = fuse.U64.unpack_from(reply)[0] if is_created else request.node
            try:
                if is_created:
                    entry, status = self._exact_entry(reply[: fuse.ENTRY_BYTES])
                    (node,) = fuse.U64.unpack_from(entry)
                else:
                    entry, status = b"", await self._status_of_handle(node, handle)
                if status.file:
                    names = (handle, node, status.inode, status.file, status.handle)
                    self._files.add(MountedFile(*names, is_cached, bool(flags & os.O_APPEND)))
                    if not is_cached:
                        open_flags |= fuse.DIRECT_IO
                    return entry + fuse.OPEN_OUT.pack(handle, open_flags)
            finally:
                if handle not in self._files.by_handle:
                    body = fuse.CLOSE_IN.pack(handle, 0)
                    self._dispatcher.ask(Opcode.RELEASE, node_of_sshfs(node), body)
        raise OSError(errno.ESTALE, "the file keeps changing")

    async def _status_of_handle(self, node: int, handle: int) -> FileStatus:
        body = fuse.HANDLE_IN.pack(fuse.GETATTR_HANDLE, handle)
        reply = await self._dispatcher.ask(Opcode.GETATTR, node_of_sshfs(node), body).body()
        return self._take_status(reply, fuse.ATTR_OUT_OFFSET)

    async def _read(self, request: FuseRequest) -> bytes:
        handle, offset, size, rest = fuse.TRANSFER_IN.unpack(request.body)
        pieces = []
        for start in range(0, size, MAX_READ_BYTES):
            piece_size = min(size - start, MAX_READ_BYTES)
            body = fuse.TRANSFER_IN.pack(handle, offset + start, piece_size, rest)
            pieces.append(self._ask(request, body))
        # sshfs must be done with the handle before the kernel can release it.
        await until(lambda: all(each.reply is not None for each in pieces))
        data = []
        for piece in pieces:
            data.append(await piece.body())
            if len(data[-1]) < MAX_READ_BYTES:
                break
        return b"".join(data)

    async def _read_directory(self, request: FuseRequest) -> bytes:
        handle, offset, size, rest = fuse.TRANSFER_IN.unpack(request.body)
        body = fuse.TRANSFER_IN.pack(handle, offset, min(size, MAX_READ_BYTES), rest)
        return await self._ask(request, body).body()

    async def _write(self, request: FuseRequest) -> bytes:
        handle, offset, size, _ = fuse.TRANSFER_IN.unpack_from(request.body)
        file, data = self._files.by_handle[handle], request.body[fuse.TRANSFER_IN.size :]
        _check_writes(file)
        if fuse.U32.unpack_from(request.body, fuse.WRITE_FLAGS_OFFSET)[0] & os.O_APPEND:
            await self._append(request, file, data)
            return fuse.WRITE_OUT.pack(size)
        await until(lambda: not self._session.is_congested)
        for start in range(0, size, MAX_WRITE_BYTES):
            self._session.write(file, offset + start, data[start : start + MAX_WRITE_BYTES])
        return fuse.WRITE_OUT.pack(size)

    async def _append(self, request: FuseRequest, file: MountedFile, data: memoryview) -> None:
        operation = Operation.CONTINUE_APPEND if file.is_cut else Operation.APPEND
        file.is_appending = True
        file.is_cut = len(data) > MAX_APPEND_BYTES - _PAGE_BYTES and data[-1] != ord("\n")
        await self._locks.wait_for_writes(request)
        try:
            await self._session.call(operation, file.number, data).body()
        except OSError as error:
            # The kernel hides the error of a later piece behind a short count.
            file.write_error = error.errno or errno.EIO
            raise

    async def _flush(self, request: FuseRequest) -> bytes:
        handle, owner = fuse.CLOSE_IN.unpack(request.body)
        file = self._files.by_handle[handle]
        await self._locks.on_flush(request, file, owner)
        await _confirm_writes(file)
        return b""

    async def _sync(self, request: FuseRequest) -> bytes:
        (handle,) = fuse.U64.unpack_from(request.body)
        await _confirm_writes(self._files.by_handle[handle])
        return await self._pass_on(request)

    async def _release(self, request: FuseRequest) -> bytes:
        handle, _ = fuse.CLOSE_IN.unpack(request.body)
        file = self._files.remove(handle)

        async def close() -> bytes:
            await until(lambda: not file.borrowers)
            return await self._ask(request, fuse.CLOSE_IN.pack(handle, 0)).body()

        return await (self._locks.release(request, close()) if file.has_locked else close())


def _check_writes(file: MountedFile) -> None:
    if file.write_error:
        raise OSError(file.write_error, "an earlier write has failed")


async def _confirm_writes(file: MountedFile) -> None:
    await until(lambda: not file.unconfirmed_writes)
    _check_writes(file)
