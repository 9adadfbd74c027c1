"""Fork a process for each request of a client, until standard input is closed."""

import gc
import importlib
import marshal
import os
import pkgutil
import select
import signal
import socket
import sys
import threading
from contextlib import suppress

import intertie.cli
import intertie.sdk


def accept_in_child(listener: socket.socket) -> socket.socket:
    """Serve requests. Returns only in the child process of each connection."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while 0 not in select.select([0, listener.fileno()], [], [])[0]:
        connection, _ = listener.accept()
        if os.fork() == 0:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            listener.close()
            return connection
        connection.close()
    os._exit(0)


def report_exit(connection: socket.socket, pid: int) -> None:
    """Send the command's exit code. Kill the command if the client dies first."""

    def kill_on_disconnect() -> None:
        connection.recv(1)
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)

    threading.Thread(target=kill_on_disconnect, daemon=True).start()
    try:
        connection.send(b"%d" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    finally:
        os._exit(0)


def main() -> None:
    gc.disable()
    # None of these starts a thread or a gRPC channel, so forking is safe.
    for package in (intertie.cli, intertie.sdk):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if not module.name.endswith("__main__"):
                importlib.import_module(module.name)
    gc.freeze()
    gc.enable()
    with accept_in_child(socket.socket(fileno=int(sys.argv[1]))) as connection:
        request, descriptors, _, _ = socket.recv_fds(connection, 1 << 18, 4)
        if pid := os.fork():
            report_exit(connection, pid)
    for number in range(3):
        os.dup2(descriptors[number], number)
    os.fchdir(descriptors[3])
    for descriptor in descriptors:
        os.close(descriptor)
    arguments, environment = marshal.loads(request)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = ["intertie", *arguments]
    intertie.cli.main()


if __name__ == "__main__":
    main()
