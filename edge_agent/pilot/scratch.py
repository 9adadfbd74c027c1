"""A pilot's directory. It is locked while in use, so later pilots can remove a killed one's."""

import fcntl
import hashlib
import os
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from edge_agent.node_disk.directories import TRAVERSABLE
from edge_agent.node_disk.trees import remove_tree
from serverlib.model.pilots import PILOT_PREFIX


@contextmanager
def scratch_directory(parent: Path | None, name: str) -> Iterator[str]:
    """Remove what this user's killed pilots left on this host, and yield a new directory.

    Raises:
        OSError: The directory cannot be created in `parent`, whose default is TMPDIR.
    """
    parent = parent or Path(tempfile.gettempdir())
    # On a shared file system, the locks of other hosts may be invisible.
    suffix = "." + hashlib.sha256(socket.gethostname().encode()).hexdigest()[:12]
    for other in parent.glob(f"intertie-{PILOT_PREFIX}*{suffix}"):
        with suppress(OSError):
            # An empty directory may be so new that its pilot has not locked it yet.
            if other.lstat().st_uid == os.geteuid() and any(other.iterdir()):
                with _locked(str(other)):
                    remove_tree(str(other))
    directory = tempfile.mkdtemp(suffix, f"intertie-{name}-", parent)
    with _locked(directory):
        try:
            Path(directory).chmod(TRAVERSABLE)
            yield directory
        finally:
            remove_tree(directory)


@contextmanager
def _locked(directory: str) -> Iterator[None]:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(descriptor)
