"""Find the versions of Python and of the vendors' software.

Vendor tools are not run, because reading a version file is faster and cannot hang on a failing
device.
"""

import json
import re
import sys
from pathlib import Path

from edge_agent.fingerprint.model import (
    Absence,
    Found,
    NotFound,
    Probe,
    Software,
)
from edge_agent.fingerprint.sysfs import ROOT, text

VERSION = r"\d+(?:\.\w+)+"

# Pairs of a file glob and a pattern whose first group is the version, in order of preference.
NVIDIA_DRIVER = (
    ("sys/module/nvidia/version", rf"({VERSION})"),
    ("proc/driver/nvidia/version", rf"Kernel Module[^\n]*?\s({VERSION})"),
)
CUDA = (("usr/local/cuda/version.txt", rf"CUDA Version ({VERSION})"),)
CANN = (
    (
        "usr/local/Ascend/ascend-toolkit/latest/*-linux/ascend_toolkit_install.info",
        rf"^version=({VERSION})",
    ),
    ("usr/local/Ascend/nnrt/latest/*-linux/ascend_nnrt_install.info", rf"^version=({VERSION})"),
    ("usr/local/Ascend/ascend-toolkit/latest/version.cfg", rf"_version=\[[^\]]*:({VERSION})\]"),
)
ROCM = (("opt/rocm/.info/version", rf"({VERSION})"), ("opt/rocm-*/.info/version", rf"({VERSION})"))
NEUWARE = (("usr/local/neuware/version.txt", rf"({VERSION})"),)

# Searched for a library with a version in its file name if there is no version file.
LIBRARY_DIRECTORIES = (
    "usr/lib/x86_64-linux-gnu",
    "usr/lib/aarch64-linux-gnu",
    "usr/lib64",
    "usr/lib",
)


def probe_software(root: Path = ROOT) -> Software:
    """Probe all known software."""
    return Software(
        python=Found(sys.version.split()[0], sys.executable),
        nvidia_driver=_by_files(root, NVIDIA_DRIVER),
        cuda=probe_cuda(root),
        cann=_by_files(root, CANN),
        rocm=_by_files(root, ROCM),
        neuware=_by_files(root, NEUWARE),
    )


def probe_cuda(root: Path) -> Probe[str]:
    """Return the version of the CUDA toolkit (version.json since 11.1) or its runtime library."""
    path = root / "usr/local/cuda/version.json"
    if path.is_file():
        try:
            return Found(
                str(json.loads(text(path))["cuda"]["version"]), f"/{path.relative_to(root)}"
            )
        except (OSError, ValueError, LookupError, TypeError) as error:
            return NotFound(Absence.FAILED, f"not as expected: {error}", str(path))
    by_file = _by_files(root, CUDA)
    return by_file if isinstance(by_file, Found) else _by_library(root, "libcudart.so") or by_file


def _by_files(root: Path, places: tuple[tuple[str, str], ...]) -> Probe[str]:
    unreadable = None
    for pattern, version in places:
        for path in sorted(root.glob(pattern), reverse=True):
            source = f"/{path.relative_to(root)}"
            try:
                match = re.search(version, text(path), re.MULTILINE)
            except (OSError, UnicodeDecodeError) as error:
                unreadable = NotFound(Absence.FAILED, str(error), source)
                continue
            if match:
                return Found(match[1], source)
            unreadable = NotFound(Absence.FAILED, "no version in the file", source)
    looked_at = ", ".join(f"/{pattern}" for pattern, _ in places)
    return unreadable or NotFound(Absence.ABSENT, "not installed", looked_at)


def _by_library(root: Path, name: str) -> Found[str] | None:
    for directory in LIBRARY_DIRECTORIES:
        for path in sorted((root / directory).glob(f"{name}.*"), reverse=True):
            version = path.name.removeprefix(f"{name}.")
            if re.fullmatch(VERSION, version):
                return Found(version, f"/{path.relative_to(root)}")
    return None
