"""Loaded by Python itself in services whose PYTHONPATH names this directory.

Has each commit of the service written down (`tests.support.commit_log`), and its wall clock shifted
by the milliseconds in `NAME.clock`, if there is such a file; NAME is that of the process's
directory.
"""

import contextlib
import os
import sys
from pathlib import Path

DIRECTORY = os.environ.get("INTERTIE_HISTORY", "")
LOOK_NS = 100_000_000


def shift_clock(path: Path) -> None:
    """Let every `SystemClock` of this process follow the file."""
    from intertie.clock import SystemClock
    from intertie.ports import Now

    true_now, looked_ns, offset_ms = SystemClock.now, 0, 0

    def now(self: SystemClock) -> Now:
        nonlocal looked_ns, offset_ms
        read = true_now(self)
        if read.boot_ns > looked_ns + LOOK_NS:
            looked_ns = read.boot_ns
            with contextlib.suppress(OSError, ValueError):  # there is none, or it is being written
                offset_ms = int(path.read_text(encoding="ascii"))
        return Now(read.boot_ns, read.boot_id, read.utc_ms + offset_ms)

    SystemClock.now = now  # type: ignore[method-assign] # this is how it is shifted


def install(module: str, name: str) -> None:
    """For the service that `python -m module` is about to run."""
    if module not in {"federation", "regional", "edge_agent"}:
        return
    shift_clock(Path(DIRECTORY, f"{name}.clock"))
    if module == "edge_agent":
        return
    from intertie.store.chained import ChainedStore
    from tests.support.commit_log.commits import Pen, record

    store = "federation" if module == "federation" else name  # which all replicas share
    record(ChainedStore, Pen(Path(DIRECTORY, f"{store}@{name}-{os.getpid()}")))


if DIRECTORY and "-m" in sys.orig_argv:
    install(sys.orig_argv[sys.orig_argv.index("-m") + 1], Path.cwd().name)
