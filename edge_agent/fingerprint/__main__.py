"""Print all probe results as JSON: `python -m edge_agent.fingerprint [DIRECTORY]`."""

import asyncio
import sys
from pathlib import Path

import msgspec

from edge_agent.devices.monitor import discover_devices
from edge_agent.fingerprint.node import probe_node


def main() -> None:
    """Probe the node. The disk probe uses DIRECTORY, or the current directory."""
    probes = probe_node(Path(sys.argv[1] if len(sys.argv) > 1 else ".").resolve())
    devices = {
        found.plugin: {"value": msgspec.to_builtins(found.inventory), "source": found.description}
        for found in asyncio.run(discover_devices())
    }
    report = msgspec.to_builtins(probes) | devices
    print(msgspec.json.format(msgspec.json.encode(report), indent=2).decode())


if __name__ == "__main__":
    main()
