"""Linux calls that a Python may lack: prctl, mounts, signalfd, pidfd, timerfd on the boot clock.

Thin and without decisions. CLOCK_BOOTTIME counts suspend; `select`'s own timeout and
`time.monotonic` do not, so a deadline must never rest on them.
"""

import ctypes
import os
import signal
import sys
import time
from collections.abc import Iterable
from typing import Final, NamedTuple

_LIBC: Final = ctypes.CDLL(None, use_errno=True)
for _name in ("prctl", "sigprocmask", "unshare", "mount"):
    getattr(_LIBC, _name)  # looked up here once, or else in each child that calls it

_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36
_PR_SET_NO_NEW_PRIVS: Final = 38
_TFD_TIMER_ABSTIME: Final = 1
_CLONE_NEWNS: Final = 0x00020000
_MS_NOSUID: Final = 2
_MS_NODEV: Final = 4
_MS_BIND: Final = 4096
_MS_REC: Final = 16384
_MS_SLAVE: Final = 1 << 19
_SIG_SETMASK: Final = int(signal.SIG_SETMASK)
_SIGSET_WORDS: Final = 128 // ctypes.sizeof(ctypes.c_ulong)
_NO_SIGNALS: Final = ctypes.byref((ctypes.c_ulong * _SIGSET_WORDS)())
_SIGINFO_BYTES: Final = 128
_SYS_PIDFD_SEND_SIGNAL: Final = 424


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
    """Orphans of our tasks become our children instead of init's."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def die_with_parent(signal_number: int) -> None:
    """Have this process killed when its parent dies. Cleared by a change of user: call it after."""
    _prctl(_PR_SET_PDEATHSIG, signal_number)


def set_no_new_privs() -> None:
    """From here on no program can gain privileges, by set-user-id or otherwise."""
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)


class Mount(NamedTuple):
    """What mount(2) takes."""

    source: bytes | None
    target: bytes
    kind: bytes | None
    flags: int
    data: bytes | None = None


_LET_GO: Final = Mount(None, b"/", None, _MS_REC | _MS_SLAVE)
"""What the machine unmounts is unmounted in a new namespace too."""


def memory(target: str, most_bytes: int) -> Mount:
    """An empty file system in memory, for everybody who sees it."""
    data = f"size={most_bytes},mode=1777".encode("ascii")
    return Mount(b"tmpfs", os.fsencode(target), b"tmpfs", _MS_NOSUID | _MS_NODEV, data)


def bind(source: str, target: str) -> Mount:
    """A file or directory, shown at another place."""
    return Mount(os.fsencode(source), os.fsencode(target), None, _MS_BIND)


def mount(wanted: Mount) -> None:
    """Make a mount."""
    _check(_LIBC.mount(*wanted), "mount", wanted.target)


def unshare_mounts() -> None:
    """From here on this process mounts for itself and its children only. Needs root."""
    _check(_LIBC.unshare(_CLONE_NEWNS), "unshare")
    mount(_LET_GO)


def unblock_signals() -> None:
    """Let all signals through. Python's own call makes an object of each that was blocked."""
    _check(_LIBC.sigprocmask(_SIG_SETMASK, _NO_SIGNALS, None), "sigprocmask")


def signal_fd(numbers: Iterable[int]) -> int:
    """A descriptor to read these signals from. They must be blocked, or they act as well."""
    mask = (ctypes.c_ulong * _SIGSET_WORDS)()
    for number in numbers:
        _check(_LIBC.sigaddset(mask, number), "sigaddset")
    return _check(_LIBC.signalfd(-1, mask, os.O_NONBLOCK | os.O_CLOEXEC), "signalfd")


def read_signals(fd: int) -> set[int]:
    """Some that have come; what is left keeps the descriptor readable."""
    data = os.read(fd, 16 * _SIGINFO_BYTES)
    starts = range(0, len(data), _SIGINFO_BYTES)
    return {int.from_bytes(data[start : start + 4], sys.byteorder) for start in starts}


def send_signal(process_fd: int, number: int) -> None:
    """Signal the process whose directory of /proc is open as `process_fd` (pidfd_send_signal(2)).

    By its number, because not every C library and not every build of Python has it by name.
    """
    call = ctypes.c_long(_SYS_PIDFD_SEND_SIGNAL)
    _check(_LIBC.syscall(call, process_fd, number, None, 0), "pidfd_send_signal")


def boot_ns() -> int:
    """CLOCK_BOOTTIME in nanoseconds."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def boot_id() -> str:
    """Names the boot that `boot_ns` counts from."""
    with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
        return file.read().strip()


class BootTimer:
    """A descriptor that is readable from an instant of the boot clock on, also after suspend."""

    def __init__(self) -> None:
        flags = os.O_NONBLOCK | os.O_CLOEXEC
        self.fd = _check(_LIBC.timerfd_create(time.CLOCK_BOOTTIME, flags), "timerfd_create")
        self._armed: int | None = None

    def arm(self, at_ns: int | None) -> None:
        """Fire at an instant (at once when it is past); None disarms."""
        if at_ns == self._armed:
            return
        seconds, nanoseconds = divmod(0 if at_ns is None else max(at_ns, 1), 1_000_000_000)
        value = _Itimerspec(_Timespec(0, 0), _Timespec(seconds, nanoseconds))
        result = _LIBC.timerfd_settime(self.fd, _TFD_TIMER_ABSTIME, ctypes.byref(value), None)
        _check(result, "timerfd_settime")
        self._armed = at_ns

    def clear(self) -> None:
        """Take note that it fired."""
        try:
            os.read(self.fd, 8)
        except BlockingIOError:
            return
        self._armed = None

    def close(self) -> None:
        """Close the descriptor."""
        os.close(self.fd)
