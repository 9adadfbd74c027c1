"""Linux system calls that Python may lack: prctl, namespaces, mount, and special file descriptors.

Portable builds of Python, as from conda-forge, omit what glibc 2.17 and its kernel headers lack.

Deadlines must use CLOCK_BOOTTIME, which advances during suspend. The timeout of `select` and
`time.monotonic` do not.
"""

import ctypes
import fcntl
import functools
import os
import re
import signal
import struct
import sys
import time
from collections.abc import Iterable
from typing import Final

KERNEL: Final = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
_LIBC: Final = ctypes.CDLL(None, use_errno=True)
for _name in ("prctl", "sigprocmask", "unshare", "mount"):
    getattr(_LIBC, _name)  # Resolve the symbol once, not in every forked child.

_PR_SET_PDEATHSIG: Final = 1
_PR_GET_PDEATHSIG: Final = 2
_PR_SET_DUMPABLE: Final = 4
_PR_SET_CHILD_SUBREAPER: Final = 36
_PR_SET_NO_NEW_PRIVS: Final = 38
_TFD_TIMER_ABSTIME: Final = 1
CLONE_NEWUSER: Final = 0x10000000
CLONE_NEWNET: Final = 0x40000000
_CLONE_NEWNS: Final = 0x00020000
_MS_RDONLY: Final = 1
_MS_REMOUNT: Final = 32
_MS_BIND: Final = 4096
_MS_REC: Final = 16384
_MS_SLAVE: Final = 1 << 19
_LOCKED_FLAGS: Final = {"nosuid": os.ST_NOSUID, "nodev": os.ST_NODEV, "noexec": os.ST_NOEXEC}
"""A user namespace may not clear these flags. mount(2) and statvfs(3) use the same values."""
_OCTAL_ESCAPE: Final = re.compile(rb"\\(\d{3})")
_SIG_SETMASK: Final = int(signal.SIG_SETMASK)
_SIGSET_WORDS: Final = 128 // ctypes.sizeof(ctypes.c_ulong)
_NO_SIGNALS: Final = ctypes.byref((ctypes.c_ulong * _SIGSET_WORDS)())
_SIGINFO_BYTES: Final = 128
_SYS_PIDFD_SEND_SIGNAL: Final = 424
_SYS_OPEN_TREE: Final = 428
_SYS_MOVE_MOUNT: Final = 429
_SYS_MOUNT_SETATTR: Final = 442
_SYS_QUOTACTL_FD: Final = 443
_SYS_IOPRIO_SET: Final = {"x86_64": 251, "aarch64": 30, "riscv64": 30, "ppc64le": 273}
_IOPRIO_WHO_PROCESS: Final = 1
_IOPRIO_IDLE: Final = 3 << 13
_AT_FDCWD: Final = -100
_AT_EMPTY_PATH: Final = 0x1000
_AT_STATX_DONT_SYNC: Final = 0x4000
_STATX_BASIC_STATS: Final = 0x7FF
_STATX: Final = struct.Struct("=16xIIIH2xQQQ80xII112x")
_OPEN_TREE_CLONE: Final = 1
_MOVE_MOUNT_F_EMPTY_PATH: Final = 4
_MOUNT_ATTR_IDMAP: Final = 0x100000
_MFD_CLOEXEC: Final = 1
_MFD_ALLOW_SEALING: Final = 2
_F_ADD_SEALS: Final = 1033
_F_SEAL_SHRINK_GROW_WRITE: Final = 2 | 4 | 8


class _Timespec(ctypes.Structure):
    _fields_ = (("tv_sec", ctypes.c_long), ("tv_nsec", ctypes.c_long))


class _Itimerspec(ctypes.Structure):
    _fields_ = (("it_interval", _Timespec), ("it_value", _Timespec))


def _check(result: int, call: str, *about: object) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{' '.join(map(str, (call, *about)))}: {os.strerror(number)}")
    return result


def _prctl(option: int, value: int) -> None:
    _check(_LIBC.prctl(option, value, 0, 0, 0), "prctl", option)


def become_subreaper() -> None:
    """Make this process, instead of init, adopt its orphaned descendants."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def die_with_parent(signal_number: int) -> None:
    """Request a signal when the parent dies. A change of user clears it, so call this later."""
    _prctl(_PR_SET_PDEATHSIG, signal_number)


def set_file_user(uid: int, gid: int) -> None:
    """Change whose rights this thread has for files (setfsuid(2)). `die_with_parent` remains."""
    parent, number = os.getppid(), ctypes.c_int()
    _LIBC.prctl(_PR_GET_PDEATHSIG, ctypes.byref(number), 0, 0, 0)
    _LIBC.setfsgid(gid)
    _LIBC.setfsuid(uid)
    die_with_parent(number.value)
    if os.getppid() != parent:
        os.kill(os.getpid(), number.value)


def set_not_dumpable() -> None:
    """Deny other processes of this user access to this process's memory, until it calls exec."""
    _prctl(_PR_SET_DUMPABLE, 0)


def set_no_new_privs() -> None:
    """Prevent this process and its children from gaining privileges, for example by setuid."""
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)


def set_io_priority(thread: int, *, is_idle: bool) -> None:
    """Give a thread the idle or the default I/O class, if the kernel allows it. 0 is this one."""
    if number := _SYS_IOPRIO_SET.get(os.uname().machine):
        _LIBC.syscall(number, _IOPRIO_WHO_PROCESS, thread, _IOPRIO_IDLE if is_idle else 0)


def unshare(flags: int) -> None:
    """Move this process into new namespaces."""
    _check(_LIBC.unshare(flags), "unshare")


def unshare_mounts() -> None:
    """Enter a new mount namespace. It sees the host's later mounts, but not the reverse."""
    unshare(_CLONE_NEWNS)
    _check(_LIBC.mount(None, b"/", None, _MS_REC | _MS_SLAVE, None), "mount", "/")


def enter_namespace(path: str) -> None:
    """Move this process into the namespace of a file in /proc/PID/ns."""
    with open(path, "rb") as file:
        set_namespace(file.fileno())


def set_namespace(fd: int) -> None:
    """Like `enter_namespace`, for an open file."""
    _check(_LIBC.setns(fd, 0), "setns")


def mount(kind: str, target: str, options: str, flags: int = 0) -> None:
    """Mount a new file system."""
    name = kind.encode()
    _check(_LIBC.mount(name, os.fsencode(target), name, flags, options.encode()), "mount", kind)


def mounts() -> dict[str, tuple[int, int]]:
    """Return the ID and the locked flags of each mount by its path, without accessing it."""
    found = {}
    with open("/proc/self/mountinfo", "rb") as file:
        for line in file:
            number, _, _, _, point, options, _ = line.split(b" ", 6)
            if b"\\" in point:
                point = _OCTAL_ESCAPE.sub(lambda match: bytes([int(match[1], 8)]), point)
            found[os.fsdecode(point)] = (int(number), _locked_flags(options))
    return found


@functools.cache
def _locked_flags(options: bytes) -> int:
    return sum(_LOCKED_FLAGS.get(name, 0) for name in options.decode().split(","))


def bind(source: str, target: str) -> None:
    """Mount a file, or a directory with all mounts below it, at another path."""
    paths = (os.fsencode(source), os.fsencode(target))
    _check(_LIBC.mount(*paths, None, _MS_BIND | _MS_REC, None), "mount", source)


def remount_read_only(path: str, locked_flags: int) -> None:
    """Make one mount read-only. `locked_flags` is from `mounts`."""
    flags = _MS_REMOUNT | _MS_BIND | _MS_RDONLY | locked_flags
    _check(_LIBC.mount(None, os.fsencode(path), None, flags, None), "remount", path)


def make_read_only(path: str) -> None:
    """Cover a file with a read-only mount of itself."""
    bind(path, path)
    remount_read_only(path, os.statvfs(path).f_flag & sum(_LOCKED_FLAGS.values()))


def bind_idmapped(source: str, target: str, user_namespace: str) -> None:
    """Bind a directory with the ID mapping of a user namespace (mount_setattr(2))."""
    flags = _OPEN_TREE_CLONE | os.O_CLOEXEC
    tree = _check(_LIBC.syscall(_SYS_OPEN_TREE, _AT_FDCWD, os.fsencode(source), flags), "open_tree")
    with open(user_namespace, "rb") as file:
        change = (ctypes.c_uint64 * 4)(_MOUNT_ATTR_IDMAP, 0, 0, file.fileno())
        size = ctypes.c_size_t(ctypes.sizeof(change))
        _check(_LIBC.syscall(_SYS_MOUNT_SETATTR, tree, b"", _AT_EMPTY_PATH, change, size), "idmap")
    place = (_AT_FDCWD, os.fsencode(target), _MOVE_MOUNT_F_EMPTY_PATH)
    _check(_LIBC.syscall(_SYS_MOVE_MOUNT, tree, b"", *place), "move_mount")


def cached_status(path: str) -> os.stat_result:
    """Return what the kernel knows of a file, except its times, without asking its server."""
    if not hasattr(_LIBC, "statx"):
        return os.stat(path)
    buffer, name = ctypes.create_string_buffer(_STATX.size), os.fsencode(path)
    _check(_LIBC.statx(_AT_FDCWD, name, _AT_STATX_DONT_SYNC, _STATX_BASIC_STATS, buffer), "statx")
    links, uid, gid, mode, inode, size, blocks, major, minor = _STATX.unpack(buffer.raw)
    fields = (mode, inode, os.makedev(major, minor), links, uid, gid, size, 0, 0, 0)
    return os.stat_result(fields, {"st_blocks": blocks})


def copy_range(source: int, target: int, size: int, source_offset: int, target_offset: int) -> int:
    """Copy up to `size` bytes, as a reflink if possible, and return their number."""
    read_at = ctypes.byref(ctypes.c_int64(source_offset))
    write_at = ctypes.byref(ctypes.c_int64(target_offset))
    count = ctypes.c_size_t(min(size, 1 << 30))  # The result must fit into an int.
    return _check(_LIBC.copy_file_range(source, read_at, target, write_at, count, 0), "copy")


def quotactl(fd: int, command: int, identifier: int, data: bytes) -> bytes:
    """Call quotactl_fd(2) for the file system of `fd`. Return `data` as the kernel has left it."""
    buffer = ctypes.create_string_buffer(data, len(data))
    arguments = (fd, ctypes.c_uint(command), ctypes.c_uint(identifier), buffer)
    _check(_LIBC.syscall(_SYS_QUOTACTL_FD, *arguments), "quotactl")
    return buffer.raw


def memory_file(text: str = "", *, sealed: bool = False) -> int:
    """Return a file that never reaches the disk, at offset 0. Nobody can change a `sealed` one."""
    fd = _check(_LIBC.memfd_create(b"intertie", _MFD_CLOEXEC | _MFD_ALLOW_SEALING), "memfd_create")
    os.pwrite(fd, os.fsencode(text), 0)
    if sealed:
        fcntl.fcntl(fd, _F_ADD_SEALS, _F_SEAL_SHRINK_GROW_WRITE)
    return fd


def unblock_signals() -> None:
    """Unblock all signals. Faster than Python's call, which builds the set of blocked signals."""
    _check(_LIBC.sigprocmask(_SIG_SETMASK, _NO_SIGNALS, None), "sigprocmask")


def signal_fd(numbers: Iterable[int]) -> int:
    """Return a signalfd for these signals. The caller must block them."""
    mask = (ctypes.c_ulong * _SIGSET_WORDS)()
    for number in numbers:
        _check(_LIBC.sigaddset(mask, number), "sigaddset")
    return _check(_LIBC.signalfd(-1, mask, os.O_NONBLOCK | os.O_CLOEXEC), "signalfd")


def read_signals(fd: int) -> set[int]:
    """Read pending signals. The descriptor stays readable if more are pending."""
    try:
        data = os.read(fd, 16 * _SIGINFO_BYTES)
    except BlockingIOError:  # sigtimedwait(2) has taken the signal.
        return set()
    starts = range(0, len(data), _SIGINFO_BYTES)
    return {int.from_bytes(data[start : start + 4], sys.byteorder) for start in starts}


def send_signal(process_fd: int, number: int) -> None:
    """Signal the process whose /proc directory is open as `process_fd` (pidfd_send_signal(2)).

    It uses the system call number, because some C libraries and Python builds lack the function.
    """
    call = ctypes.c_long(_SYS_PIDFD_SEND_SIGNAL)
    _check(_LIBC.syscall(call, process_fd, number, None, 0), "pidfd_send_signal")


def boot_ns() -> int:
    """Return CLOCK_BOOTTIME in nanoseconds."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def boot_id() -> str:
    """Return the ID of the current boot."""
    with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
        return file.read().strip()


class BootTimer:
    """A timerfd on the boot clock. It also fires if its time passed during a suspend."""

    def __init__(self) -> None:
        flags = os.O_NONBLOCK | os.O_CLOEXEC
        self.fd = _check(_LIBC.timerfd_create(time.CLOCK_BOOTTIME, flags), "timerfd_create")
        self._armed: int | None = None

    def arm(self, at_ns: int | None) -> None:
        """Set the expiry time, or disarm the timer with None. A past time fires immediately."""
        if at_ns == self._armed:
            return
        seconds, nanoseconds = divmod(0 if at_ns is None else max(at_ns, 1), 1_000_000_000)
        value = _Itimerspec(_Timespec(0, 0), _Timespec(seconds, nanoseconds))
        result = _LIBC.timerfd_settime(self.fd, _TFD_TIMER_ABSTIME, ctypes.byref(value), None)
        _check(result, "timerfd_settime")
        self._armed = at_ns

    def clear(self) -> None:
        """Consume the expiration."""
        try:
            os.read(self.fd, 8)
        except BlockingIOError:
            return
        self._armed = None

    def close(self) -> None:
        """Close the descriptor."""
        os.close(self.fd)
