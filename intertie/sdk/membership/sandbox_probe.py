"""Ask the agent's code which parts of the sandbox work on this machine."""

import json
import subprocess
import sys
from collections.abc import Mapping
from functools import cache
from pathlib import Path


@cache
def sandbox_problems(directory: Path | None = None) -> Mapping[str, str]:
    """Return why the `sandbox`, its `network` or `images` do not work here. Empty means they do.

    `directory` is on the disk that the agent would use. Blocks for about a second.
    """
    command = [sys.executable, "-m", "edge_agent.sandbox", *([str(directory)] if directory else [])]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        last_line = done.stderr.strip().rpartition("\n")[2]
        return dict.fromkeys(("sandbox", "network", "images"), f"the probe failed: {last_line}")
    found: Mapping[str, str] = json.loads(done.stdout)
    return found
