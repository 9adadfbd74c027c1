"""A joining region states what it lends and at which prices."""

import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest

from intertie.errors import Exit
from tests.support.joining_harness import JURISDICTION, JoinHarness


def region_options(directory: Path) -> tuple[str, ...]:
    return ("--dir", str(directory), "--jurisdiction", JURISDICTION, "--host", "localhost")


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ((), "--lend: is required"),
        (("--lend", "50%"), "--tariff: is required"),
        (("--lend", "150%", "--free"), "not a share from 0% to 100%"),
    ],
)
def test_a_script_without_valid_terms_is_refused_and_keeps_its_token(
    harness: JoinHarness, tmp_path: Path, options: tuple[str, ...], expected: str
) -> None:
    token = harness.token("region", "--region", "eu", "--pre-approved")
    assert (
        expected in harness.join(token, *region_options(tmp_path / "eu"), *options, expect=2).output
    )
    harness.join_region(token, tmp_path / "other")


def test_a_missing_tariff_is_reported_like_any_missing_file(harness, tmp_path) -> None:
    token = harness.token("region", "--region", "eu", "--pre-approved")
    options = (*region_options(tmp_path / "eu"), "--lend", "50%", "--tariff", "missing.yaml")
    result = harness.join(token, *options, expect=Exit.NOT_FOUND)
    assert "missing.yaml: No such file" in result.output
    harness.join_region(token, tmp_path / "other")


def test_a_terminal_is_asked_and_the_answers_take_effect(
    harness: JoinHarness, tmp_path: Path
) -> None:
    token, directory = harness.token("region", "--region", "eu", "--pre-approved"), tmp_path / "eu"
    keyboard, terminal = pty.openpty()
    os.write(keyboard, b"half\n50%\n1,80\n1.80\n0.02\n0\n")
    join = ("join", token, "--endpoint", harness.endpoint, *region_options(directory))
    done = subprocess.run(
        [sys.executable, "-m", "intertie.cli", *join],
        env=os.environ | {"INTERTIE_CONFIG": str(harness.path / "eu.toml")},
        stdin=terminal,
        capture_output=True,
        text=True,
        check=False,
    )
    os.close(keyboard)
    os.close(terminal)
    assert done.returncode == 0, done.stdout + done.stderr
    harness.use_region_address("eu", harness.serve_region(directory))
    assert "0.5" in harness.cli("pool", "lending", config="eu.toml").stdout.split()
    assert "1.8" in harness.cli("bill", "tariff", "show", config="eu.toml").stdout
    harness.join(token, *region_options(directory), config="eu.toml")  # It does not ask again.
