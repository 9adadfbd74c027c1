"""Report the GPU memory of each process, for the watchdog (`edge_agent.drivers.watchdog`).

Each line of input is a JSON list of device UUIDs. Each line of output maps those UUIDs to the bytes
per PID. A device that cannot be read is left out. The program ends with its input.
"""

import json
import sys
from contextlib import suppress

import pynvml

from edge_agent.fingerprint.model import Found, NotFound
from edge_agent.fingerprint.nvidia.session import DeviceLostError, open_nvml, query, require


def memory_by_pid(uuid: str) -> dict[int, int]:
    """Return the bytes that each process holds on a device. Raises DeviceLostError."""
    handle = require(pynvml.nvmlDeviceGetHandleByUUID, uuid)
    processes = require(pynvml.nvmlDeviceGetComputeRunningProcesses_v3, handle)
    graphics = query(pynvml.nvmlDeviceGetGraphicsRunningProcesses_v3, handle)
    processes += graphics.value if isinstance(graphics, Found) else []
    # A process with both kinds of context is in both lists, each time with all of its memory.
    return {process.pid: process.usedGpuMemory or 0 for process in processes}


def main() -> None:
    """Answer requests until the input ends."""
    if isinstance(session := open_nvml(), NotFound):
        sys.exit(session.reason)
    for line in sys.stdin:
        answer = {}
        for uuid in json.loads(line):
            with suppress(DeviceLostError):
                answer[uuid] = memory_by_pid(uuid)
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
