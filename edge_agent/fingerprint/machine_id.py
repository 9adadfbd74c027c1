"""Compute a machine ID that is stable across reboots.

A reboot proves that runs are dead only on the machine that ran them, and a node's identity and
state can be copied to another machine. Treating two machines as one could run a task twice.
Treating one machine as two only requires an operator's confirmation. In doubt, the ID therefore
differs.
"""

import hashlib
from pathlib import Path


def machine_id(journal: str, root: Path = Path("/")) -> str:
    """Return a hash of the machine's identifiers, which are confidential (machine-id(5)).

    The SMBIOS UUID is preferred because it is not copied with a disk, but it requires root and may
    be missing. The fallback is /etc/machine-id plus the supervisor's `journal` ID, because clones
    of an image may share a machine-id. The host name is always included, because some boards share
    a UUID.
    """
    firmware = _read(root / "sys/class/dmi/id/product_uuid")
    known_by = firmware or _read(root / "etc/machine-id") + journal.encode()
    host = _read(root / "proc/sys/kernel/hostname")
    return hashlib.sha256(b"intertie machine\0%b\0%b" % (host, known_by)).hexdigest()[:16]


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes().strip()
    except OSError:
        return b""
