"""The agent neither deletes its operator's files nor waits for their mounts."""

import asyncio
import os
import stat
import tempfile
from pathlib import Path
from unittest.mock import Mock

import pytest

from edge_agent.config import Config
from edge_agent.domain.settings import SandboxSettings, Volume
from edge_agent.node_disk.directories import Directories
from edge_agent.run_files.inputs import volumes
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.uninstall import count_unsent, remove_node
from intertie.errors import IntertieError
from serverlib.config import load
from tests.support.silent_mount import silent_mount
from tests.support.waiting import WAIT_TIMEOUT_S


def create(path: Path) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("mine")
    return path


async def uninstall(root: Path) -> None:
    flags = ["node=n1", "region=eu", "trust_domain=example.org", "scheduler=127.0.0.1:1"]
    flags += [f"state_dir={root}/state", f"identity_dir={root}/identity", "sandbox.veth=false"]
    config = load(Config, flags=flags)
    assert await count_unsent(config) == 0
    remove_node(config, create(root / "config.toml"))


def tree(root: Path) -> set[Path]:
    return set(root.rglob("*"))


@pytest.mark.parametrize("name", ["runs/exp1/a", "bin/a", "journal/a", "proxy/a", "crashes"])
async def test_a_used_state_directory_is_refused_and_kept(tmp_path: Path, name: str) -> None:
    create(tmp_path / "state" / name)
    before = tree(tmp_path)
    with pytest.raises(IntertieError, match=f"state_dir: .* already has {Path(name).parts[0]}"):
        Directories(tmp_path / "state", None).claim()
    await uninstall(tmp_path)
    assert tree(tmp_path) == before


@pytest.mark.parametrize("mode", [0o700, 0o2775, 0o1777, 0o755], ids=oct)
def test_a_directory_with_other_files_keeps_its_mode(tmp_path: Path, mode: int) -> None:
    state = create(tmp_path / "state" / "thesis.tex").parent
    state.chmod(mode)
    directories = Directories(state, None)
    if mode == 0o755:
        directories.claim()
        directories.prepare()
    else:
        with pytest.raises(IntertieError, match="chmod 711"):
            directories.claim()
    assert stat.S_IMODE(state.stat().st_mode) == mode


def test_a_new_disk_is_taken_whatever_its_mode(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    tmp_path.chmod(0o2775)
    directories = Directories(tmp_path, None)
    directories.claim()
    directories.prepare()
    assert stat.S_IMODE(tmp_path.stat().st_mode) == 0o711


async def test_uninstall_deletes_only_the_agents_files(tmp_path: Path) -> None:
    create(tmp_path / "state" / "thesis.tex").parent.chmod(0o755)
    create(tmp_path / "identity" / "id_rsa")
    before = tree(tmp_path)
    directories = Directories(tmp_path / "state", None)
    for _ in range(2):
        directories.claim()
        directories.prepare()
    await uninstall(tmp_path)
    assert tree(tmp_path) == before


async def test_a_volume_must_be_more_than_a_mount_point(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "volume"
    volume = Volume(path=str(path), projects=("*",), writable=True)
    on_change = Mock()
    monitor = volumes.PathMonitor({"v": volume}, (), on_change, tmp_path / "mounts")

    async def problem() -> str:
        await monitor.check(volume.path)
        return monitor.problems.get(volume.path, "")

    assert "No such file" in await problem()
    path.mkdir()
    assert "it is empty" in await problem()
    create(path / "a")
    assert not await problem()
    (path / "a").unlink()
    assert not await problem()
    assert on_change.call_count == 3
    with monkeypatch.context() as patch:
        patch.setattr(volumes, "mount_of", lambda real: (1, real))
        assert not await problem()
    create(path / "left-below-the-mount")
    assert "no longer mounted" in await problem()

    async def problems_after_restart() -> dict[str, str]:
        restarted = volumes.PathMonitor({"v": volume}, (), Mock(), tmp_path / "mounts")
        await restarted.start()
        await restarted.stop()
        return restarted.problems

    assert "no longer mounted" in (await problems_after_restart())[volume.path]
    (tmp_path / "mounts").unlink()
    assert not await problems_after_restart()


async def test_files_below_an_absent_mount_are_not_the_volume(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = str(create(tmp_path / "file server" / "volume" / "a").parent)
    fstab = tmp_path / "fstab"
    monkeypatch.setattr(volumes, "_FSTAB", str(fstab))
    volume = Volume(path=path, projects=("*",), writable=True)
    monitor = volumes.PathMonitor({"v": volume}, (), Mock(), tmp_path / "mounts")
    entry = f"nas:/data {tmp_path}/file\\040server/ nfs nofail 0 0\n"

    fstab.write_text(entry)
    await monitor.check(path)
    assert "file server is not mounted" in monitor.problems[path]

    fstab.write_text(f"#{entry}\n/dev/sda / ext4\nnas:/other {tmp_path}/file nfs\n")
    await monitor.check(path)
    assert not monitor.problems

    fstab.write_text(entry)
    monkeypatch.setattr(volumes, "mount_of", lambda _: (1, f"{tmp_path}/file server"))
    await monitor.check(path)
    assert not monitor.problems


async def test_a_volume_that_refuses_root_names_the_remedy(monkeypatch: pytest.MonkeyPatch) -> None:
    squash = "import json, os; os.getuid() or os.setuid(65534)"
    monkeypatch.setattr(volumes, "_PROBE", squash + volumes._PROBE)
    with tempfile.TemporaryDirectory(dir="/var/tmp") as path:
        volume = Volume(path=path, projects=("*",), writable=True)
        monitor = volumes.PathMonitor({"v": volume}, (), Mock(), Path(path, "mounts"))
        await asyncio.to_thread(os.chmod, path, 0)
        await monitor.check(path)
        assert "root_squash" in monitor.problems[path]
        await asyncio.to_thread(os.chmod, path, 0o111)
        await monitor.check(path)
        assert not monitor.problems


async def test_a_silent_host_path_blocks_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = str(create(tmp_path / "shared data" / "a").parent)
    monitor = volumes.PathMonitor({}, [path], Mock(), tmp_path / "mounts")
    await monitor.check(path)
    settings = SandboxSettings(host_paths={path: False}, resolved_paths=monitor.resolved)
    sandbox = Mock(settings=settings)
    with silent_mount(Path(path)), monkeypatch.context() as patch:
        patch.setattr(volumes, "TIMEOUT_S", 0.2)
        describing = asyncio.to_thread(Sandbox.host_mounts, sandbox, writable=False)
        assert await asyncio.wait_for(describing, WAIT_TIMEOUT_S)
        await monitor.check(path)
        assert monitor.problems == {path: "its file system does not respond"}
        assert not Sandbox.host_mounts(sandbox, writable=False)
    await monitor.check(path)
    assert monitor.resolved == {path: path}


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_a_local_host_path_is_watched(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_replaced: bool
) -> None:
    monkeypatch.setattr(volumes, "INTERVAL_S", 0.01)
    path = str(create(tmp_path / "cuda" / "version"))
    has_changed = asyncio.Event()
    monitor = volumes.PathMonitor({}, [path], has_changed.set, tmp_path / "mounts")
    await monitor.start()
    has_changed.clear()
    moved = (tmp_path / "cuda").rename(tmp_path / "cuda-12")
    if is_replaced:
        (tmp_path / "cuda").symlink_to(moved)
    await asyncio.wait_for(has_changed.wait(), WAIT_TIMEOUT_S)
    await monitor.stop()
    assert monitor.resolved.get(path) == (str(moved / "version") if is_replaced else None)
