"""Choose a run's private /tmp, /dev/shm and hidden device files.

The supervisor makes the mounts (`edge_agent/supervisor/mounts.py`), which requires root. Without
root, only TMPDIR and the vendors' environment variables separate the runs.
"""

import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from edge_agent.supervisor.protocol import SHARED_TMP
from intertie.model.pool import Device

SHM_BYTES = 1 << 30
"""Size of /dev/shm for a run without a memory limit."""
DEVICE_FILES: Mapping[str, re.Pattern[str]] = {
    "": re.compile(r"nvidia.*|davinci.*|hisi_hdc|devmm_svm|kfd"),
    "nvidia-caps/": re.compile(r".*"),
    "accel/": re.compile(r".*"),
}
"""Name patterns of accelerator device files, by their directory below /dev."""


@dataclass(frozen=True, slots=True)
class PrivateMounts:
    """The mount-related fields of `StartSpec`. The default requests no mounts."""

    tmp_dir: str | None = None
    shm_bytes: int | None = None
    hidden: tuple[str, ...] = ()


def private_mounts(
    scratch: str,
    memory: int,
    allocated: Sequence[Device],
    *,
    outside: Iterable[str] = (),
    root: Path = Path("/"),
) -> PrivateMounts:
    """Return the mounts for a run.

    Args:
        scratch: The run's directory for temporary files.
        memory: Its memory limit in bytes, or 0 for none.
        allocated: Its devices.
        outside: Other directories that it needs. If one is below /tmp, the host's /tmp stays
            visible.
        root: The file system root; tests pass another.
    """
    needed = (scratch, *outside)
    shared = any(Path(path).is_relative_to(place) for path in needed for place in SHARED_TMP)
    return PrivateMounts(
        tmp_dir=None if shared else scratch,
        shm_bytes=memory or SHM_BYTES,
        hidden=tuple(sorted(hidden_devices(allocated, root))),
    )


def hidden_devices(allocated: Sequence[Device], root: Path = Path("/")) -> set[str]:
    """Return the device files that a run must not open.

    A run without devices gets none of them. Otherwise the other NVIDIA GPUs are hidden, if the
    driver maps UUIDs to files. A MIG instance has a UUID without a file, so nothing is hidden from
    a run that has one.
    """
    if not allocated:
        return set(_device_files(root / "dev"))
    minors = _minors(root)
    own = {device.uuid for device in allocated if device.vendor == "nvidia"}
    if not own or not own <= set(minors):
        return set()
    return {f"/dev/nvidia{minor}" for uuid, minor in minors.items() if uuid not in own}


def _device_files(dev: Path) -> Iterator[str]:
    """List the accelerator device files. Not cached, because devices can be added and removed."""
    for directory, names in DEVICE_FILES.items():
        try:
            entries = os.scandir(dev / directory)
        except (FileNotFoundError, NotADirectoryError):
            continue
        with entries:
            for entry in entries:
                if names.fullmatch(entry.name) and not entry.is_dir():
                    yield f"/dev/{directory}{entry.name}"


def _minors(root: Path) -> dict[str, str]:
    """Return the minor number of each GPU's device file, by UUID."""
    minors = {}
    for file in (root / "proc/driver/nvidia/gpus").glob("*/information"):
        try:
            text = file.read_text(encoding="utf-8", errors="replace")
        except OSError:  # a GPU that fell off the bus
            continue
        uuid = re.search(r"^GPU UUID:\s*(\S+)", text, re.MULTILINE)
        minor = re.search(r"^Device Minor:\s*(\d+)", text, re.MULTILINE)
        if uuid and minor:
            minors[uuid[1]] = minor[1]
    return minors
