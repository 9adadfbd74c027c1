"""Command prefixes that imitate an old kernel, and root in a rented container. They need root.

As a script, this runs a command in which all system calls after Linux 4.18 fail with ENOSYS.
"""

import ctypes
import errno
import os
import struct
import sys

LINUX_4_18 = (sys.executable, "-P", __file__)

_DOCKER_CAPABILITIES = (
    "-all,+chown,+dac_override,+fowner,+fsetid,+kill,+setgid,+setuid,+setpcap,+setfcap,"
    "+net_bind_service,+net_raw,+sys_chroot,+mknod,+audit_write"
)
_READ_ONLY_CGROUPS = (
    "for each in $(findmnt -nl -t cgroup,cgroup2 -o TARGET); do "
    'mount -o remount,bind,ro "$each"; done; exec "$@"'
)
RENTED_CONTAINER = (
    *("unshare", "--mount", "sh", "-ec", _READ_ONLY_CGROUPS, "sh"),
    *("setpriv", f"--bounding-set={_DOCKER_CAPABILITIES}"),
)

_FIRST_LATER_CALL = 424
"""pidfd_send_signal of Linux 5.1. From there on, all architectures have the same numbers."""
_PR_SET_SECCOMP = 22
_SECCOMP_MODE_FILTER = 2
_FILTER = (
    (0x20, 0, 0, 0),  # Load the number of the call.
    (0x35, 0, 1, _FIRST_LATER_CALL),  # If it is lower, skip one instruction.
    (0x06, 0, 0, 0x00050000 | errno.ENOSYS),  # SECCOMP_RET_ERRNO
    (0x06, 0, 0, 0x7FFF0000),  # SECCOMP_RET_ALLOW
)

if __name__ == "__main__":
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *each) for each in _FILTER))
    program = struct.pack("HP", len(_FILTER), ctypes.addressof(code))
    assert ctypes.CDLL(None).prctl(_PR_SET_SECCOMP, _SECCOMP_MODE_FILTER, program, 0, 0) == 0
    os.execvp(sys.argv[1], sys.argv[1:])
