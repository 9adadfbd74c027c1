"""Print one JSON sample per GPU whose UUID is an argument. See `runner.sample_devices`."""

import sys

import msgspec

from edge_agent.fingerprint.model import DeviceFailure, NotFound
from edge_agent.fingerprint.nvidia import open_nvml, sample_nvidia


def main(uuids: list[str]) -> list[dict[str, object]]:
    """Return the measured fields of `DeviceStats` for each device."""
    session = open_nvml()
    if isinstance(session, NotFound):
        return [{"error": session.reason} for _ in uuids]
    return [
        {"error": sample.reason}
        if isinstance(sample, DeviceFailure)
        else {
            "utilization_percent": sample.gpu_percent,
            "memory_bytes": sample.memory_used_bytes,
            "temperature_c": sample.temperature_c,
            "power_mw": sample.power_mw,
        }
        for sample in sample_nvidia(uuids)
    ]


if __name__ == "__main__":
    sys.stdout.buffer.write(msgspec.json.encode(main(sys.argv[1:])))
