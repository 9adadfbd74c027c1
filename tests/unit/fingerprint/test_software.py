"""Software probes: vendor version files."""

import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from edge_agent.fingerprint.model import Absence, Found, NotFound
from edge_agent.fingerprint.software import (
    probe_software,
)

FakeRoot = Callable[[dict[str, str]], Path]

OPEN_DRIVER = (
    "NVRM version: NVIDIA UNIX Open Kernel Module for x86_64  560.35.03  Release Build\n"
    "GCC version:  gcc version 12.2.0 (Debian 12.2.0-14)\n"
)


@pytest.mark.parametrize(
    ("package", "path", "content", "version"),
    [
        ("nvidia_driver", "sys/module/nvidia/version", "550.54.15\n", "550.54.15"),
        ("nvidia_driver", "proc/driver/nvidia/version", OPEN_DRIVER, "560.35.03"),
        ("cuda", "usr/local/cuda/version.json", '{"cuda": {"version": "12.4.1"}}', "12.4.1"),
        ("cuda", "usr/local/cuda/version.txt", "CUDA Version 10.2.89\n", "10.2.89"),
        ("cuda", "usr/lib/x86_64-linux-gnu/libcudart.so.11.8.89", "", "11.8.89"),
        (
            "cann",
            "usr/local/Ascend/ascend-toolkit/latest/aarch64-linux/ascend_toolkit_install.info",
            "package_name=Ascend-cann-toolkit\nversion=8.0.RC1\ninnerversion=V100R001\n",
            "8.0.RC1",
        ),
        (
            "cann",
            "usr/local/Ascend/ascend-toolkit/latest/version.cfg",
            "# version: 1.0\nruntime_running_version=[7.3.0.1.231:8.0.RC2]\n",
            "8.0.RC2",
        ),
        ("rocm", "opt/rocm/.info/version", "6.2.0-66\n", "6.2.0"),
        ("rocm", "opt/rocm-6.1.3/.info/version", "6.1.3-122\n", "6.1.3"),
        ("neuware", "usr/local/neuware/version.txt", "Neuware Version 3.8.4\n", "3.8.4"),
    ],
)
def test_vendor_stack_is_found_by_version_file(
    fake_root: FakeRoot, package: str, path: str, content: str, version: str
) -> None:
    probe = getattr(probe_software(fake_root({path: content})), package)
    assert probe == Found(version, f"/{path}")


@pytest.mark.parametrize("package", ["nvidia_driver", "cuda", "cann", "rocm", "neuware"])
def test_missing_stack_is_absent_with_searched_paths(tmp_path: Path, package: str) -> None:
    probe = getattr(probe_software(tmp_path), package)
    assert isinstance(probe, NotFound)
    assert probe.absence is Absence.ABSENT
    assert probe.source.startswith("/")


@pytest.mark.parametrize("content", ["not json", "[]", '{"cuda": {}}'])
def test_malformed_version_file_fails_probe(fake_root: FakeRoot, content: str) -> None:
    probe = probe_software(fake_root({"usr/local/cuda/version.json": content})).cuda
    assert isinstance(probe, NotFound)
    assert probe.absence is Absence.FAILED


def test_version_file_without_version_fails_probe(fake_root: FakeRoot) -> None:
    probe = probe_software(fake_root({"opt/rocm/.info/version": "unknown\n"})).rocm
    assert isinstance(probe, NotFound)
    assert probe.absence is Absence.FAILED


def test_python_probe_reports_current_interpreter(tmp_path: Path) -> None:
    python = probe_software(tmp_path).python
    assert python == Found(sys.version.split()[0], sys.executable)
