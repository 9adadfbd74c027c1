"""A node refuses the accounts and volumes that it has not agreed to, whatever its region says."""

from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from edge_agent.node_disk.directories import Directories
from edge_agent.run_files.inputs.region_volumes import RegionVolumes
from intertie.errors import CallerError
from intertie.model.spec import DataItem
from intertie.model.unix_accounts import RegionVolume
from tests.support.fakes.region_server import start_command

TASK_ID = "0199aaaa-0000-7000-8000-000000000001"


@pytest.mark.parametrize(
    ("node", "sandbox", "project", "problem"),
    [
        ({}, {}, "vision", "is a system account"),
        ({}, {}, "vision.east", "belongs to another federation"),
        ({"account_directories": ()}, {}, "vision", "has not agreed"),
        ({"first_uid": None}, {}, "vision", "an agent that is root"),
        ({}, {"unavailable": "it is off"}, "vision", "need a sandbox"),
        ({}, {"network": "host"}, "vision", "another sandbox.network"),
    ],
)
async def test_a_node_refuses_an_account(
    tmp_path: Path, node: dict[str, Any], sandbox: dict[str, str], project: str, problem: str
) -> None:
    agreed = {"account_directories": (str(tmp_path),), "first_uid": 60_000}
    settings = Mock(node="w1", uid_base=60_000, uid_count=10, **(agreed | node))
    volumes = RegionVolumes(settings, Directories(tmp_path, None), lambda: None)
    await volumes.open(Mock(**({"unavailable": "", "network": "filtered"} | sandbox)))
    await volumes.inherit((RegionVolume(name="home", path=str(tmp_path), projects=("*",)),))
    await volumes.stop()
    data = (DataItem(name="home", uri="volume:home"),)
    task = f"projects/{project}/tasks/{TASK_ID}"

    with pytest.raises(CallerError, match=problem):
        await volumes.account_of(start_command(task, ["true"], data=data, account="root"))
    assert bool(volumes.resolved) == (not node and not sandbox)


@pytest.mark.parametrize(
    ("volume", "mode", "listed", "is_offered"),
    [
        ("bob", 0o700, (), True),
        ("bob/data", 0o711, (), True),
        ("bob/data", 0o700, (), False),
        ("link", 0o700, (), False),
        ("bob/data", 0o700, ("bob",), False),
        ("bob/data", 0o700, ("bob/data",), True),
    ],
)
async def test_a_volume_does_not_bypass_a_closed_directory(
    tmp_path: Path, volume: str, mode: int, listed: tuple[str, ...], is_offered: bool
) -> None:
    home = tmp_path / "home"
    (home / "bob" / "data" / "file").mkdir(parents=True)
    (home / "link").symlink_to("bob/data")
    home.chmod(0o755)
    (home / "bob").chmod(mode)
    directories = [str(home / each) for each in ("", *listed)]
    settings = Mock(uid_base=60_000, uid_count=10, account_directories=directories)
    volumes = RegionVolumes(settings, Directories(tmp_path, None), lambda: None)
    await volumes.open(Mock(unavailable="", network="filtered"))
    await volumes.inherit((RegionVolume(name="v", path=str(home / volume), projects=("*",)),))
    await volumes.stop()

    assert bool(volumes.resolved) == is_offered
    assert all(f"--allow-accounts {home}/bob/data" in each for each in volumes.problems.values())
