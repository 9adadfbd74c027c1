"""A benchmark names all that it lacks before it starts."""

import os
import shutil
from pathlib import Path

import pytest

from bench import harness
from tools import environment


@pytest.fixture(autouse=True)
def _empty_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(harness, "SYSTEM_PATH", str(tmp_path))
    monkeypatch.setattr(environment, "TOOLS", tmp_path)
    monkeypatch.setattr(environment, "CONDA_PREFIX", tmp_path / "conda")
    monkeypatch.setattr(os, "geteuid", lambda: 1000)


def test_each_missing_need_is_named_once_with_its_remedy(tmp_path: Path) -> None:
    with pytest.raises(SystemExit) as refusal:
        harness.require(*harness.DISTANT_BUCKET, "ip", "torch", tmp_path / "jobs.csv")
    _, root, programs, heavy, data = str(refusal.value).splitlines()
    assert "root: run it with `sudo" in root
    assert "gcc, ip: run `make environment-test`" in programs
    assert "weed, torch: run `python3 tools/environment.py heavy`" in heavy
    assert "jobs.csv: set INTERTIE_DATA" in data


def test_programs_of_the_slow_suites_are_found(tmp_path: Path) -> None:
    program = tmp_path / "conda/bin/weed"
    program.parent.mkdir(parents=True)
    program.touch(0o755)
    harness.require("weed")
    assert shutil.which("weed") == str(program)
