"""Which machine this is, over all its boots.

Another boot proves that runs are dead only on the machine that had them, and a node's identity and
state can be copied to another. To take two machines for one lets a task run twice; to take one for
two asks its operator for a word. So in doubt the name is another.
"""

import hashlib
from pathlib import Path


def machine_id(journal: str, root: Path = Path("/")) -> str:
    """A digest, for what it is made of is not to be told (machine-id(5)).

    The firmware's UUID (SMBIOS) does not travel with a disk, but only root reads it and not every
    machine has one. Without it the installation has to be the same, and the supervisor's `journal`:
    machines made from one image may share a machine-id. Some boards share a UUID, so the host's
    name counts in any case.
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
