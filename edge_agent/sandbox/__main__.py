"""Print which parts of the sandbox work for this user: `python -m edge_agent.sandbox [DIR]`.

DIR is a directory on the disk that the agent would use. The output is `probe.Support` as JSON.
"""

import asyncio
import os
import sys
import tempfile
from pathlib import Path

import msgspec

from edge_agent.domain.settings import SandboxSettings
from edge_agent.sandbox.probe import open_sandbox

_ANY_TASK_UID = 60_999

if __name__ == "__main__":
    parent = next((path for path in sys.argv[1:] if os.access(path, os.W_OK)), None)
    with tempfile.TemporaryDirectory(prefix="intertie-", dir=parent) as directory:
        uid = _ANY_TASK_UID if os.geteuid() == 0 else None
        probing = open_sandbox(SandboxSettings(), Path(directory, "sandbox").absolute(), uid)
        _, support = asyncio.run(probing)
    sys.stdout.buffer.write(msgspec.json.encode(msgspec.structs.asdict(support)))
