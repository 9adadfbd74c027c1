"""Run the `intertie` command without paying a second for its imports each time.

A server imports the libraries once and forks for each command. The command is still a process of
its own, with the caller's streams, environment and directory. Use `python -m intertie.cli` to test
signals, terminals, start-up, or a variable that a library reads when it is imported.
"""

import atexit
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from functools import cache
from pathlib import Path


@cache
def cli_command() -> tuple[str, ...]:
    """Start the server, and return the arguments that stand for `intertie`."""
    here = Path(__file__).parent
    cleanup = ExitStack()
    atexit.register(cleanup.close)
    address = f"{cleanup.enter_context(tempfile.TemporaryDirectory(prefix='cli-'))}/socket"
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(address)
        listener.listen()
        server = subprocess.Popen(
            [sys.executable, "-P", here / "server.py", str(listener.fileno())],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=[listener.fileno()],
        )
    cleanup.enter_context(server)
    return (sys.executable, "-I", "-S", str(here / "client.py"), address)
