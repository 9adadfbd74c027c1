"""Parsing and validation of the agent's configuration."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from edge_agent.config import Config
from intertie.errors import IntertieError
from serverlib.config import load

GOOD = {
    "node": "n1",
    "region": "eu",
    "scheduler": "127.0.0.1:7000",
    "trust_domain": "intertie.example",
    "state_dir": "/var/lib/intertie/agent",
    "identity_dir": "/var/lib/intertie/identity",
}


def read(**changes: Any) -> Config:
    flags = [f'{key.replace("__", ".")}="{value}"' for key, value in {**GOOD, **changes}.items()]
    return load(Config, flags=flags, environment={})


def test_sizes_and_durations_accept_units() -> None:
    settings = read(
        cache="2GiB", timing__kill="1500ms", capacity__cpu="1.5", capacity__memory="512MiB"
    ).as_settings()
    assert settings.cache_bytes == 2 << 30
    assert settings.kill_ms == 1_500
    assert (settings.cpu, settings.memory) == (1_500, 512 << 20)


def test_task_path_is_split_into_directories() -> None:
    assert read(task_path="/a/bin:/b/bin").as_settings().task_path == ("/a/bin", "/b/bin")


@pytest.mark.parametrize(
    ("key", "value", "fragment"),
    [
        ("node", "Not A Node", "node"),
        ("region", "X", "region"),
        ("scheduler", "nowhere", "scheduler"),
        ("site", "Germany", "site"),
        ("state_dir", "relative/path", "state_dir must be an absolute path"),
        ("capacity__cpu", "-1", "capacity.cpu"),
        ("timing__reconnect_max", "0ms", "reconnect_max"),
        ("task__cgroup", "maybe", "task.cgroup"),
        ("uid_bas", "1", "nearest is uid_base"),
    ],
)
def test_invalid_setting_is_named_in_error(key: str, value: str, fragment: str) -> None:
    with pytest.raises(IntertieError, match=fragment):
        read(**{key: value})


def test_tasks_use_agent_user_without_root_or_with_uid_base_zero(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert read(uid_base="0").as_settings().first_uid is None
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    assert read().as_settings().first_uid is None
    monkeypatch.setattr("os.geteuid", lambda: 0)
    assert read().as_settings().first_uid == 60_000


def test_check_flag_only_validates(tmp_path: Path) -> None:
    good = tmp_path / "agent.toml"
    good.write_text("".join(f'{key} = "{value}"\n' for key, value in GOOD.items()))
    bad = tmp_path / "bad.toml"
    bad.write_text(good.read_text() + "colour = 1\n")
    command = [sys.executable, "-m", "edge_agent", "--check", "--config"]
    valid = subprocess.run([*command, str(good)], capture_output=True, text=True, check=False)
    assert (valid.returncode, valid.stdout) == (0, "The configuration is valid.\n")
    invalid = subprocess.run([*command, str(bad)], capture_output=True, text=True, check=False)
    assert invalid.returncode == 2
    assert "colour" in invalid.stderr


def test_a_removed_setting_is_named_and_does_not_stop_the_agent(tmp_path: Path) -> None:
    file = tmp_path / "agent.toml"
    settings = {**GOOD, "timing.reconnect": "1s"}
    file.write_text("".join(f'{key} = "{value}"\n' for key, value in settings.items()))
    command = [sys.executable, "-m", "edge_agent", "--check", "--config", str(file)]
    checked = subprocess.run(command, capture_output=True, text=True, check=True)
    assert "timing.reconnect was removed" in checked.stderr


def test_a_removed_setting_in_the_real_environment_is_ignored(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("INTERTIE_AGENT_TIMING__RECONNECT", "1s")
    flags = [f"{key}={value}" for key, value in GOOD.items()]
    assert load(Config, flags=flags).loaded_from.ignored == ["timing.reconnect"]
