"""The archive of a state: the files of each host, and a record of what the release printed."""

import json
import subprocess
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from tests.support.sites.host import Host
from tools.environment import ROOT

STATES = ROOT / "tests/data/states"
LAB = "/var/lib/intertie"
SAVED = "/var/lib/saved"
"""What a lab's people keep elsewhere: backups, contexts, an invoice and a feed with its cursor."""
CONTEXTS = ".config/intertie/config.toml"
_RECORD = "record.json"


@dataclass(frozen=True)
class StateRecord:
    """`printed` has the output of each command by host. `ended_s` is the time of the power cut."""

    version: str
    ended_s: int
    printed: dict[str, dict[str, Any]]


def has_partner(version: str) -> bool:
    """Return whether `east` is a partner. Before 0.7, it is a tenant, and there is no feed."""
    return not version.startswith("0.6.")


def pack(record: StateRecord, hosts: list[Host], directory: Path) -> Path:
    """Write the archive from the disks of hosts that are off, and return its path."""
    (directory / _RECORD).write_text(json.dumps(asdict(record), indent=1))
    for host in hosts:
        (directory / host.name).mkdir()
        for path in (LAB, SAVED):
            (host.directory / f"disk{path}").rename(directory / host.name / Path(path).name)
    STATES.mkdir(exist_ok=True)
    archive = STATES / f"{record.version}.tar.xz"
    options = ("--sparse", "--numeric-owner", "--sort=name", "--use-compress-program=xz -9e")
    subprocess.run(["tar", "-cf", archive, *options, "."], cwd=directory, check=True)
    return archive


def unpack(version: str, directory: Path) -> StateRecord:
    """Extract an archive into a directory for each host, and return its record."""
    archive = STATES / f"{version}.tar.xz"
    subprocess.run(["tar", "-xf", archive, "--numeric-owner"], cwd=directory, check=True)
    return StateRecord(**json.loads((directory / _RECORD).read_text()))
