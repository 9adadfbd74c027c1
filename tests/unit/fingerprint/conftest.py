"""Fixtures that simulate a host: a fake file system root and a fake NVML library."""

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.support import fake_nvml
from tests.support.native import NoCompilerError

RunWithNvml = Callable[[str], Any]


@pytest.fixture
def fake_root(tmp_path: Path) -> Callable[[dict[str, str]], Path]:
    """A function that writes files below a temporary root and returns the root."""

    def write(files: dict[str, str]) -> Path:
        root = tmp_path / "root"
        for name, content in files.items():
            path = root / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(content)
        return root

    return write


@pytest.fixture(scope="session")
def nvml_library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The fake libnvidia-ml.so.1, compiled once."""
    try:
        return fake_nvml.build(tmp_path_factory.mktemp("nvml"))
    except NoCompilerError:
        pytest.skip("no C compiler on this machine")


@pytest.fixture
def nvml_state(tmp_path: Path) -> Path:
    """The file that describes the fake library's devices."""
    return tmp_path / "nvml.state"


@pytest.fixture
def run_with_nvml(nvml_library: Path, nvml_state: Path) -> RunWithNvml:
    """A function that runs Python code with the fake library and returns its `result` as JSON."""

    def run(lines: str) -> Any:
        program = (
            "import warnings; warnings.simplefilter('error')\n"
            "import msgspec\n"
            f"{lines}\n"
            "print(msgspec.json.encode(result).decode())\n"
        )
        done = subprocess.run(
            [sys.executable, "-c", program],
            env=fake_nvml.environment(nvml_library, nvml_state),
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    return run
