"""Wait for a `subprocess.Popen` without blocking the event loop."""

import asyncio
from subprocess import Popen


async def communicate(process: Popen[bytes], stdin: bytes) -> tuple[bytes, bytes]:
    """Run `process.communicate` in a thread. A cancelled caller only needs to kill the process.

    A cancellation would drop a call that still waits for a thread, and leave a zombie with open
    pipes. So the call is shielded.
    """
    call = asyncio.get_running_loop().run_in_executor(None, process.communicate, stdin)
    return await asyncio.shield(call)
