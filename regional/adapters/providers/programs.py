"""Run a cluster's command-line programs, and write the shell script that starts a pilot."""

import asyncio
import contextlib
import os
import shlex
import signal
import subprocess
import tempfile
from collections.abc import Mapping, Sequence

from regional.adapters.providers.base import PilotRequest, ProviderError
from serverlib.model.pilots import TOKEN_VARIABLE
from serverlib.runtime.subprocesses import communicate

_ERROR_LINES = 3


async def run_program(
    command: Sequence[str], environment: Mapping[str, str], stdin: str = ""
) -> str:
    """Run a program and return its output. If the caller is cancelled, kill the program.

    Raises:
        ProviderError: It did not start or it failed. The message has the end of its stderr.
    """
    # With pipes, a process that the program leaves in the background would block the call.
    with tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile() as stderr:
        try:
            process = subprocess.Popen(  # noqa: ASYNC220 - uvloop leaks descriptors to children
                command,
                env=environment,
                stdin=subprocess.PIPE,
                stdout=stdout,
                stderr=stderr,
                start_new_session=True,
            )
        except OSError as exc:
            raise ProviderError(f"cannot run {command[0]}: {exc.strerror}") from None
        try:
            await communicate(process, stdin.encode())
        except asyncio.CancelledError:
            with contextlib.suppress(OSError):
                os.killpg(process.pid, signal.SIGKILL)
            raise
        result = stderr if process.returncode else stdout
        result.seek(0)
        output = result.read()
    if process.returncode:
        message = last_lines(output, _ERROR_LINES)
        raise ProviderError(message or f"{command[0]} exited with code {process.returncode}")
    return output.decode(errors="replace")


def last_lines(output: bytes, count: int) -> str:
    """Return the last lines of a program's output as one printable line."""
    lines = [line.strip() for line in output.decode(errors="replace").splitlines() if line.strip()]
    return "".join(c if c.isprintable() else " " for c in "; ".join(lines[-count:]))


def start_script(request: PilotRequest, setup: str = "") -> str:
    """Return a bash script that becomes the agent. It contains the token."""
    exports = (f"export {k}={shlex.quote(v)}" for k, v in request.environment.items())
    token = f"export {TOKEN_VARIABLE}={shlex.quote(request.token)}"
    # The token comes after `setup`, so that the programs that it runs do not inherit it.
    lines = ("#!/bin/bash", "set -e", *exports, setup, token, f"exec {shlex.join(request.command)}")
    return "\n".join(lines) + "\n"
