"""The machine ID is stable across reboots and differs between clones."""

from collections.abc import Callable
from pathlib import Path

import pytest

from edge_agent.fingerprint.machine_id import machine_id

FakeRoot = Callable[[dict[str, str]], Path]
FIRMWARE = "sys/class/dmi/id/product_uuid"
INSTALLATION = "etc/machine-id"
HOST = "proc/sys/kernel/hostname"


@pytest.mark.parametrize("differs", [FIRMWARE, HOST])
def test_cloned_disk_gets_different_id(fake_root: FakeRoot, differs: str) -> None:
    files = {FIRMWARE: "4c4c", INSTALLATION: "3d12", HOST: "n1"}
    assert machine_id("j", fake_root(files)) != machine_id(
        "j", fake_root(files | {differs: "other"})
    )


def test_diskless_machine_is_identified_by_firmware(fake_root: FakeRoot) -> None:
    before = machine_id("j1", fake_root({FIRMWARE: "4c4c", INSTALLATION: "3d12"}))
    assert machine_id("j2", fake_root({FIRMWARE: "4c4c", INSTALLATION: "77ab"})) == before


def test_clones_without_firmware_uuid_differ_by_journal(fake_root: FakeRoot) -> None:
    root = fake_root({INSTALLATION: "3d12", HOST: "localhost"})
    assert machine_id("j1", root) != machine_id("j2", root)
