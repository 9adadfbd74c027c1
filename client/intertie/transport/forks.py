"""Keep gRPC out of the children that a user's program forks, such as the workers of a DataLoader.

gRPC's fork handlers restart its threads in each child, where they often crash. So the handlers are
turned off, and a child of a process that has used gRPC gets an error if it makes a call.
"""

import os
import threading
from contextlib import suppress
from pathlib import Path

import grpc
from grpc._cython import cygrpc  # type: ignore[attr-defined] # made by Cython, without types

from intertie.errors import Reason, error

_SETTING = "GRPC_ENABLE_FORK_SUPPORT"
_starting = threading.Lock()
_owner_pid: int | None = None


def is_forked() -> bool:
    """Return whether this process is a fork of one that had called `claim_grpc`."""
    return _owner_pid not in (None, os.getpid())


def claim_grpc() -> None:
    """Call this before using gRPC, or a thread that does. The first call starts gRPC.

    Raises:
        IntertieError: WRONG_STATE in a forked child, where the call would never return.
    """
    global _owner_pid
    if is_forked():
        raise error(
            Reason.WRONG_STATE,
            "This process cannot use Intertie, because it is a fork of one that had used it.",
            remedy='Start it with multiprocessing.get_context("spawn"), or use threads.',
        )
    with _starting:
        if _owner_pid is None:
            _owner_pid = os.getpid()
            if _SETTING not in os.environ and not _is_grpc_running():
                _start_without_fork_handlers()


def _is_grpc_running() -> bool:
    """Its handlers can then no longer be removed, and its threads may be reading its settings."""
    with suppress(OSError):
        names = (path.read_bytes() for path in Path("/proc/self/task").glob("*/comm"))
        return b"event_engine\n" in names
    return False


def _start_without_fork_handlers() -> None:
    os.environ[_SETTING] = "0"
    try:
        cygrpc.reset_grpc_config_vars()  # gRPC has read the environment when it was imported.
        grpc.insecure_channel("unix:unused").close()
    finally:
        del os.environ[_SETTING]  # The programs that the user starts must not inherit it.
