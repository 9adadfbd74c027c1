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
from collections.abc import Callable
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any

_HERE = Path(__file__).parent


@cache
def cli_command() -> tuple[str, ...]:
    """Start this process's server, and return the arguments that stand for `intertie`."""
    cleanup = ExitStack()
    atexit.register(cleanup.close)
    directory = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="cli-"))

    def popen(arguments: list[str], **options: Any) -> None:
        cleanup.enter_context(subprocess.Popen([sys.executable, *arguments], **options))

    return start_server(Path(directory), popen)


def start_server(directory: Path, popen: Callable[..., object]) -> tuple[str, ...]:
    """Start a server, and return the arguments that stand for `intertie`.

    Args:
        directory: The place for its socket.
        popen: Starts Python with a list of arguments and the options of `subprocess.Popen`.
    """
    address = str(directory / "cli.sock")
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(address)
        listener.listen()
        popen(
            ["-P", str(_HERE / "server.py"), str(listener.fileno())],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=[listener.fileno()],
        )
    return (sys.executable, "-I", "-S", str(_HERE / "client.py"), address)
