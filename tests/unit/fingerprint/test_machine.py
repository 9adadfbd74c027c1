"""By what a machine is known again after a boot, and told from its copies."""

from collections.abc import Callable
from pathlib import Path

import pytest

from edge_agent.fingerprint.machine_id import machine_id

LayOut = Callable[[dict[str, str]], Path]
FIRMWARE = "sys/class/dmi/id/product_uuid"
INSTALLATION = "etc/machine-id"
HOST = "proc/sys/kernel/hostname"


@pytest.mark.parametrize("differs", [FIRMWARE, HOST])
def test_a_copied_disk_does_not_make_another_machine_the_same(
    lay_out: LayOut, differs: str
) -> None:
    files = {FIRMWARE: "4c4c", INSTALLATION: "3d12", HOST: "n1"}
    assert machine_id("j", lay_out(files)) != machine_id("j", lay_out(files | {differs: "other"}))


def test_a_machine_without_a_disk_is_known_by_its_firmware(lay_out: LayOut) -> None:
    before = machine_id("j1", lay_out({FIRMWARE: "4c4c", INSTALLATION: "3d12"}))
    assert machine_id("j2", lay_out({FIRMWARE: "4c4c", INSTALLATION: "77ab"})) == before


def test_without_firmware_machines_of_one_image_differ_by_their_journals(lay_out: LayOut) -> None:
    root = lay_out({INSTALLATION: "3d12", HOST: "localhost"})
    assert machine_id("j1", root) != machine_id("j2", root)
