"""Take Python stack dumps with py-spy (https://github.com/benfred/py-spy), if it is installed.

py-spy parses memory that the task controls. It therefore runs in the task's sandbox, as its user.
"""

import asyncio
import os
import re
import shutil
from collections.abc import Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass

from edge_agent.domain.events import RunKey
from edge_agent.drivers.exec import ExecProcess
from edge_agent.drivers.start_spec import FALLBACK_BIN
from edge_agent.node_disk.directories import Directories
from edge_agent.run_files.transfer.secrets import RunSecrets
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.supervisor.machine import procfs
from intertie.base.programs import find_program
from intertie.errors import IntertieError
from serverlib.model.agent_session import StartRun

_TIMEOUT_S = 10
_MAX_PROCESSES = 10
_MAX_OUTPUT_BYTES = 64 << 10
_MAX_CHARS = 1_000
_FRAMES = 5
_HELPERS = re.compile(r"launch_agent|_worker_loop|resource_tracker|forkserver")
"""Frames of launchers and data loader workers, which always wait."""


@dataclass(eq=False)
class StackDumper:
    """Dumps the main threads of a run's Python processes."""

    sandbox: Sandbox
    directories: Directories
    secrets: RunSecrets

    async def dump(self, command: StartRun, pids: Sequence[int]) -> str:
        """Return the innermost frames of each distinct stack, or "" if none can be taken."""
        stacks: dict[str, None] = {}
        with suppress(OSError, IntertieError):  # TimeoutError is an OSError.
            async with asyncio.timeout(_TIMEOUT_S):
                for pid in await asyncio.to_thread(self._prepare, pids):
                    main_thread = await self._run(command, pid)
                    frames = re.findall(r"^ {4}(\S[^\x00-\x1f]*)", main_thread, re.MULTILINE)
                    if frames and not _HELPERS.search(main_thread):
                        stacks[" < ".join(frames[:_FRAMES])] = None
        return " | ".join(stacks)[:_MAX_CHARS]

    def _prepare(self, pids: Sequence[int]) -> list[str]:
        """Install py-spy for sandboxes. Return the in-sandbox PIDs of the Python processes."""
        program, copy = find_program("py-spy"), self.directories.bin / "py-spy"
        if not program or self.sandbox.unavailable:
            return []
        if not copy.exists():
            shutil.copy(program, copy.with_suffix(".new"))
            copy.with_suffix(".new").replace(copy)
        inner = []
        for pid in pids:
            with suppress(OSError):  # The launcher of the sandbox has no PID inside it.
                found = re.search(rb"\nNSpid:.*\d\t(\d+)\n", procfs.read(f"/proc/{pid}/status"))
                if found and "python" in os.readlink(f"/proc/{pid}/exe"):  # noqa: PTH115 - a str
                    inner.append(found[1].decode())
        return inner[:_MAX_PROCESSES]

    async def _run(self, command: StartRun, pid: str) -> str:
        secrets = list((await self.secrets.get(command)).values())
        state_dir = self.directories.for_run(RunKey(command.task, command.token)).sandbox
        argv = (f"{FALLBACK_BIN}/py-spy", "dump", "--nonblocking", "--pid", pid)
        process, text = ExecProcess(None), b""
        try:
            await process.start(self.sandbox.enter_command(state_dir, argv))
            async with aclosing(process.output(secrets)) as output:
                async for _, data in output:
                    if len(text := text + data) >= _MAX_OUTPUT_BYTES:
                        break
        finally:
            await process.close()
        threads = text.decode(errors="replace").split("\nThread ")[1:]
        return next((each for each in threads if '"MainThread"' in each), "".join(threads[:1]))
