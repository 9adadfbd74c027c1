"""Software probes: vendor version files and container runtimes."""

import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from edge_agent.fingerprint.model import Absence, Found, NotFound, Proof
from edge_agent.fingerprint.software import (
    probe_bubblewrap,
    probe_docker,
    probe_podman,
    probe_software,
)

FakeRoot = Callable[[dict[str, str]], Path]

OPEN_DRIVER = (
    "NVRM version: NVIDIA UNIX Open Kernel Module for x86_64  560.35.03  Release Build\n"
    "GCC version:  gcc version 12.2.0 (Debian 12.2.0-14)\n"
)


@pytest.fixture
def no_programs(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Hide this machine's container runtimes, whose probes are slow."""
    monkeypatch.setenv("PATH", str(tmp_path))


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
@pytest.mark.usefixtures("no_programs")
def test_vendor_stack_is_found_by_version_file(
    fake_root: FakeRoot, package: str, path: str, content: str, version: str
) -> None:
    probe = getattr(probe_software(fake_root({path: content})), package)
    assert probe == Found(version, f"/{path}")


@pytest.mark.parametrize("package", ["nvidia_driver", "cuda", "cann", "rocm", "neuware"])
@pytest.mark.usefixtures("no_programs")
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


@pytest.fixture
def command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str, str], None]:
    """A function that installs a shell script at the front of PATH."""

    def install(name: str, script: str) -> None:
        path = tmp_path / "bin" / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)
        monkeypatch.setenv("PATH", f"{path.parent}:/usr/bin:/bin")

    return install


def test_working_sandbox_is_found_as_started(
    command: Callable[[str, str], None],
) -> None:
    command("bwrap", 'if [ "$1" = --version ]; then echo bubblewrap 0.8.0; fi')
    probe = probe_bubblewrap()
    assert isinstance(probe, Found)
    assert probe.value.version == "0.8.0"
    assert probe.value.proof is Proof.STARTED


def test_forbidden_sandbox_reports_reason(
    command: Callable[[str, str], None],
) -> None:
    refusal = "echo 'bwrap: setting up uid map: Permission denied' >&2; exit 1"
    command("bwrap", f'if [ "$1" = --version ]; then echo bubblewrap 0.8.0; else {refusal}; fi')
    probe = probe_bubblewrap()
    assert isinstance(probe, NotFound)
    assert probe.absence is Absence.FAILED
    assert "uid map: Permission denied" in probe.reason


def test_runtime_without_daemon_is_not_found(command: Callable[[str, str], None]) -> None:
    command("docker", 'if [ "$1" = --version ]; then echo Docker version 26.1; else exit 3; fi')
    probe = probe_docker()
    assert isinstance(probe, NotFound)
    assert probe.reason == "exit code 3: nothing on stderr"


def test_hanging_runtime_times_out(
    command: Callable[[str, str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("edge_agent.fingerprint.software.COMMAND_TIMEOUT_S", 0.2)
    command("podman", "exec sleep 30")
    probe = probe_podman()
    assert isinstance(probe, NotFound)
    assert probe.reason == "no answer within 0.2 s"


def test_unexecutable_command_fails_probe(
    command: Callable[[str, str], None], tmp_path: Path
) -> None:
    command("podman", "")
    (tmp_path / "bin" / "podman").write_text("#!/nowhere/interpreter\n")
    probe = probe_podman()
    assert isinstance(probe, NotFound)
    assert "cannot be started" in probe.reason


def test_missing_runtime_is_absent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nowhere")
    probe = probe_podman()
    assert isinstance(probe, NotFound)
    assert probe.absence is Absence.ABSENT
