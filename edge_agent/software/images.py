"""Pull and unpack the image of a run."""

import platform

_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


def node_architecture() -> str:
    """Return this machine's CPU architecture as images name it."""
    return _ARCHITECTURES.get(platform.machine(), platform.machine())
