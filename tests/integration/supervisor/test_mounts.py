"""Private mounts of /tmp, /dev/shm and device files, made by a real supervisor."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from edge_agent.supervisor.protocol import OWN_MOUNTS
from tests.support.supervisor_harness import BlockingClient, SupervisorHarness

SHARED = Path("/dev/shm/intertie-test-of-mounts")


@pytest.fixture
def client(harness: SupervisorHarness) -> BlockingClient:
    client = harness.up()
    if OWN_MOUNTS not in client.hello().features:
        assert os.geteuid() != 0 or not _may_mount(), "the feature flag is missing"
        pytest.skip("no right to mount here")
    return client


def _may_mount() -> bool:
    status = Path("/proc/self/status").read_text()
    effective = next(line for line in status.splitlines() if line.startswith("CapEff"))
    return bool(int(effective.split()[1], 16) >> 21 & 1)


@pytest.fixture
def shared() -> Iterator[Path]:
    SHARED.write_text("of the machine")
    yield SHARED
    SHARED.unlink()


def run_script(client: BlockingClient, harness: SupervisorHarness, script: str, **view: Any) -> str:
    """Run a script with private mounts and return its output."""
    spec = harness.spec("/bin/sh", "-c", script)
    directory = Path(spec.cwd).parent / "own"
    directory.mkdir(mode=0o777)
    mounts = {"tmp_dir": str(directory), "shm_bytes": 1 << 20, **view}
    spec = spec._replace(cwd="/", **mounts)
    client.start(spec)
    ended = client.ended(spec.run)
    assert (ended.by, ended.code) == ("SELF", 0), ended
    return str(harness.output(spec).decode())


def test_tmp_is_private(client: BlockingClient, harness: SupervisorHarness, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("of the machine")
    script = f"echo mine > /tmp/a; cat /var/tmp/a; ls /tmp; ls {tmp_path} 2> /dev/null || echo none"
    assert run_script(client, harness, script) == "mine\na\nnone\n"
    assert not Path("/tmp/a").exists()
    assert [path.read_text() for path in harness.root.glob("*/own/a")] == ["mine\n"]


def test_shared_memory_is_private_and_limited(
    client: BlockingClient, harness: SupervisorHarness, shared: Path
) -> None:
    script = "ls /dev/shm; head -c 2000000 /dev/zero > /dev/shm/big 2> /dev/null || echo full"
    assert run_script(client, harness, script) == "full\n"
    assert not Path("/dev/shm/big").exists()


def test_hidden_file_is_empty_only_for_run(
    client: BlockingClient, harness: SupervisorHarness, shared: Path, tmp_path: Path
) -> None:
    device = tmp_path / "device"
    device.write_text("secret")
    hidden = (str(device), "/dev/not-there")
    assert (
        run_script(client, harness, f"cat {device}; echo end", tmp_dir=None, hidden=hidden)
        == "end\n"
    )
    assert device.read_text() == "secret"


def test_failed_mount_fails_start(client: BlockingClient, harness: SupervisorHarness) -> None:
    spec = harness.spec("/bin/true")._replace(tmp_dir=str(harness.root / "gone"))
    client.start(spec)
    failure = client.start_failure(spec.run)
    assert (failure.stage, failure.errno) == ("mounts", "ENOENT")
