"""The part of an environment's cache key that stands for the node's own Pythons."""

import os
import subprocess
import sys
import venv
from pathlib import Path

import pytest
import uv

from edge_agent.sandbox.host import identify_pythons, with_base_pythons


@pytest.mark.parametrize("change", ["replace", "remove", "add"])
def test_any_python_in_the_path_counts(tmp_path, change):
    for name in ("local/python3.15", "system/python3"):
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).touch()
    (tmp_path / "local/python3.9").symlink_to("gone")
    path = f"{tmp_path}/missing:{tmp_path}/local:{tmp_path}/system"
    before = identify_pythons(path)
    assert identify_pythons(path) == before

    if change == "replace":
        os.utime(tmp_path / "local/python3.15", (1, 1))
    elif change == "remove":
        (tmp_path / "local/python3.15").unlink()
    else:
        (tmp_path / "local/python3.16").touch()

    assert identify_pythons(path) != before


def test_uv_finds_the_python_that_a_virtual_environment_is_based_on(tmp_path: Path) -> None:
    venv.create(tmp_path / "venv", symlinks=True)
    env = {"PATH": with_base_pythons(str(tmp_path / "venv/bin")), "HOME": str(tmp_path)}
    command = [uv.find_uv_bin(), "python", "find", "--system", "--no-project", "--offline"]
    found = subprocess.check_output(command, env=env, cwd=tmp_path, text=True)
    assert Path(found.strip()).resolve() == Path(sys.executable).resolve()
