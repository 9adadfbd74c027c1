"""Wait for a `subprocess.Popen` without blocking the event loop."""

import asyncio
import contextlib
import os
import resource
from collections.abc import Sequence
from pathlib import Path
from subprocess import PIPE, Popen

_INHERITED = ("PATH", "LD_LIBRARY_PATH", "PYTHON", "HOME")
"""The prefixes of the variables that `run_limited` passes on. Others may hold secrets."""


async def communicate(process: Popen[bytes], stdin: bytes) -> tuple[bytes, bytes]:
    """Run `process.communicate` in a thread. A cancelled caller only needs to kill the process.

    A cancellation would drop a call that still waits for a thread, and leave a zombie with open
    pipes. So the call is shielded.
    """
    call = asyncio.get_running_loop().run_in_executor(None, process.communicate, stdin)
    return await asyncio.shield(call)


async def run_limited(command: Sequence[str], stdin: bytes, *, cpu_s: int, memory: int) -> bytes:
    """Return the output of a low-priority computation. `memory` is in bytes. Raises OSError."""
    env = {name: value for name, value in os.environ.items() if name.startswith(_INHERITED)}
    env["OPENBLAS_NUM_THREADS"] = "1"  # The buffers of each thread count against the memory limit.
    process = Popen(command, stdin=PIPE, stdout=PIPE, stderr=PIPE, env=env)  # noqa: ASYNC220 - uvloop leaks descriptors to children
    try:
        # The process has no input yet. The CPU limit ends it if the server has died.
        for kind, limit in (resource.RLIMIT_DATA, memory), (resource.RLIMIT_CPU, cpu_s):
            with contextlib.suppress(OSError, ValueError):  # It has inherited a lower limit.
                resource.prlimit(process.pid, kind, (limit, limit))
        with contextlib.suppress(OSError):  # The server goes first, for both the CPU and memory.
            os.setpriority(os.PRIO_PROCESS, process.pid, 10)
            Path(f"/proc/{process.pid}/oom_score_adj").write_text("1000")
        output, errors = await communicate(process, stdin)
    finally:
        process.kill()  # The caller has gone away, or the time is up.
    if process.returncode:
        raise OSError(
            f"exit status {process.returncode}: {errors[-2000:].decode(errors='replace')}"
        )
    return output
