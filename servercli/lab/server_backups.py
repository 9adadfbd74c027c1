"""Find a lab in the backups of its single servers, which lack its `lab.toml`."""

import os
from pathlib import Path

from intertie.base import lookup
from intertie.errors import invalid
from intertie.model.site_network import DATA_PORT
from intertie.sdk.membership.config_file import CONFIG_FILE, read_config
from intertie.sdk.membership.endpoints import host_of
from servercli.lab.steps import LabSettings


def lab_of_servers(directory: Path) -> LabSettings | None:
    """Return the lab whose `federation` and `region` were restored into a directory, or None."""
    config = directory / "region" / CONFIG_FILE
    if not lookup.exists(config) or {config.stat().st_uid, config.parent.stat().st_uid} != {
        os.geteuid()
    }:
        return None
    region = read_config(config)
    if "console.url" not in region:
        return None
    host = host_of(region["enrollment.endpoints"][0])
    if not lookup.exists(directory / "federation" / CONFIG_FILE):
        remedy = f"Restore its backup too, with --dir {directory / 'federation'}."
        raise invalid("--dir", f"{directory} lacks the lab's federation.", remedy=remedy)
    return LabSettings(
        directory=directory,
        name=region["region"],
        host=host,
        jurisdiction=region["jurisdiction"],
        port_offset=region.get("data_port", DATA_PORT) - DATA_PORT,
    )
