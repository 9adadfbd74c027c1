"""The child of `sudo.ServerUser`: `python -m intertie.identity.sudo_child UID GID`.

Its stdin is a socket to root. It gives up root for good before it calls the first function.
"""

import io
import os
import pickle
import pwd
import socket
import sys
import sysconfig
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial

import msgspec

from intertie.base.interfaces import StoreUnavailableError
from intertie.errors import IntertieError, Reason
from intertie.identity import sudo

_MAX_FILES = 16
_PROGRESS_INTERVAL_S = 0.5


class _Parent:
    """The connection to root."""

    def __init__(self) -> None:
        self._socket = socket.socket(fileno=sys.stdin.fileno())
        self._lock = threading.Lock()

    def receive(self, files: ExitStack) -> Callable[[], object]:
        """Return the next call. Raises EOFError."""
        length, descriptors, _, _ = socket.recv_fds(self._socket, sudo.LENGTH_BYTES, _MAX_FILES)
        opened = [files.enter_context(os.fdopen(each, "rb")) for each in descriptors]

        class Unpickler(pickle.Unpickler):
            def persistent_load(self, pid: int) -> object:
                return opened[pid]

        data = sudo.receive_exactly(self._socket, int.from_bytes(length))
        function, args, kwargs = Unpickler(io.BytesIO(data)).load()
        return partial(function, *args, **kwargs)

    def send(self, message: sudo.ChildMessage) -> None:
        """Send one message. Thread-safe."""
        data = msgspec.msgpack.encode(message)
        with self._lock:
            self._socket.sendall(len(data).to_bytes(sudo.LENGTH_BYTES) + data)


def main(uid: int, gid: int) -> None:
    """Serve the requests of root, until it closes the connection."""
    parent = _Parent()
    with suppress(FileNotFoundError):  # Without these counters, only answers count as progress.
        counters = os.open("/proc/self/io", os.O_RDONLY)
        threading.Thread(target=_report_progress, args=(parent, counters), daemon=True).start()
    while True:
        with ExitStack() as files:
            # This imports the function, which the user may be unable to read.
            call = parent.receive(files)
            if os.getuid() == 0:
                _keep_standard_library()
                _become(uid, gid)
            parent.send(_run(parent, call))


def _keep_standard_library() -> None:
    """Python may be in root's home, and imports some of its modules only at their first use."""
    library = sysconfig.get_path("stdlib")
    reachable = f"/proc/self/fd/{os.open(library, os.O_PATH)}"
    packages = (vars(module).get("__path__") for module in list(sys.modules.values()) if module)
    for paths in (sys.path, *packages):
        if isinstance(paths, list):
            paths[:] = [each.replace(library, reachable, 1) for each in paths]


def _become(uid: int, gid: int) -> None:
    groups: list[int] = []
    home = "/"
    with suppress(KeyError):
        account = pwd.getpwuid(uid)
        gid = account.pw_gid
        groups = os.getgrouplist(account.pw_name, gid)
        home = account.pw_dir
        os.environ["LOGNAME"] = os.environ["USER"] = account.pw_name
    os.environ["HOME"] = home  # PostgreSQL's client takes its defaults from these variables.
    os.setgroups(groups)
    os.setgid(gid)
    os.setuid(uid)


def _run(parent: _Parent, call: Callable[[], object]) -> sudo.ChildMessage:
    """Send the function's values, and return the message that says how it has ended."""
    try:
        result = call()
        for value in result if isinstance(result, Iterator) else (result,):
            encoded = msgspec.msgpack.encode(value, enc_hook=sudo.to_pem)
            parent.send(sudo.ChildValue(msgspec.Raw(encoded)))
    except IntertieError as exc:
        return sudo.ChildError(exc.reason, exc.message, exc.remedy, exc.fields, exc.metadata)
    except PermissionError as exc:
        user = f"the user with ID {os.getuid()}"
        return sudo.ChildError(
            Reason.PERMISSION_DENIED,
            f"The directory belongs to {user}, who may not access {exc.filename}.",
            "Check the owners and the symbolic links on that path.",
        )
    except OSError as exc:
        filename = exc.filename and str(exc.filename)
        return sudo.ChildDiskError(exc.strerror or str(exc), exc.errno, filename)
    except ImportError as exc:
        message = f"The user with ID {os.getuid()} cannot import {exc.name}."
        return sudo.ChildError(Reason.PERMISSION_DENIED, message, "Install Intertie in /opt.")
    except StoreUnavailableError as exc:
        return sudo.ChildDiskError(str(exc))
    return sudo.ChildDone()


def _report_progress(parent: _Parent, counters: int) -> None:
    """Report each MiB that this process reads or writes (proc_pid_io(5)), whatever the function."""
    reported = 0
    with suppress(OSError):
        while True:
            time.sleep(_PROGRESS_INTERVAL_S)
            _, read, _, written, *_ = os.pread(counters, 4096, 0).split()
            total = int(read) + int(written)
            if total - reported >= sudo.CHUNK_BYTES:
                reported = total
                parent.send(sudo.ChildProgress())


if __name__ == "__main__":
    with suppress(EOFError, ConnectionError):  # Root has ended.
        main(*map(int, sys.argv[1:]))
