"""Name the models that an ended run left outside its disk, as in /tmp. All calls block."""

import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice

from edge_agent.node_disk.directories import RunDirectories
from edge_agent.supervisor.container.spec import WRITABLE_LAYER
from edge_agent.supervisor.protocol import SHARED_TMP

MODEL_SUFFIXES = (
    *(".ckpt", ".gguf", ".h5", ".joblib", ".keras", ".onnx", ".pt", ".pth", ".safetensors"),
    *("model.bin", "model.pkl"),
)
_MAX_ENTRIES = 10_000
_MAX_HOST_ENTRIES = 1_000


def temporary_models(directories: RunDirectories, uid: int | None, started_ms: int) -> list[str]:
    """Return the paths of model files in the run's temporary directories, as it saw them."""
    directories = RunDirectories(os.path.realpath(directories.root))
    roots = {directories.scratch: "$TMPDIR"}
    roots |= {f"{directories.sandbox}/{WRITABLE_LAYER}{path}": path for path in SHARED_TMP}
    found = [
        name + entry.path.removeprefix(root)
        for root, name in roots.items()
        for entry in islice(_entries(root), _MAX_ENTRIES)
        if entry.name.endswith(MODEL_SUFFIXES)
    ]
    for root in SHARED_TMP if os.path.lexists(directories.no_sandbox) else ():
        # The run shared these with the host, whose other files must not be named.
        own = _entries(root, uid or os.geteuid(), started_ms)
        found += (e.path for e in islice(own, _MAX_HOST_ENTRIES) if e.name.endswith(MODEL_SUFFIXES))
    return found


def _entries(root: str, uid: int | None = None, since_ms: int = 0) -> Iterator[os.DirEntry[str]]:
    """Yield a user's changed entries, the shallow ones first. Skip links and hidden caches."""
    pending = [root] if os.path.realpath(root) == root else []
    for directory in pending:
        with suppress(OSError), os.scandir(directory) as entries:
            for entry in islice(entries, _MAX_ENTRIES):
                status = entry.stat(follow_symlinks=False)
                is_own = uid in (None, status.st_uid) and status.st_ctime * 1000 >= since_ms
                if is_own and not entry.name.startswith("."):
                    yield entry
                    if entry.is_dir(follow_symlinks=False):
                        pending.append(entry.path)
