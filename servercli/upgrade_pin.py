"""Let a worker follow the upgrades of its lab's head (docs/operate/run-a-lab.md)."""

import shlex
from pathlib import Path

from intertie.base.programs import bundle_directory
from intertie.cli.joining.join import FOLLOW_UPGRADES
from intertie.errors import invalid
from intertie.identity.files import write_private
from intertie.sdk.membership.config_file import read_config
from servercli import systemd
from serverlib.model.upgrades import PIN_FILE, UpgradePin


def check_pin(text: str, *, has_systemd: bool) -> None:
    """Raise INVALID_FIELD unless this installation can follow the head that `text` names."""
    UpgradePin.parse(text, FOLLOW_UPGRADES)
    if not (has_systemd and bundle_directory()):
        raise invalid(
            FOLLOW_UPGRADES, "needs the bundle, and --systemd.", remedy="Omit the option."
        )


def follow_upgrades(config: Path, text: str) -> list[str]:
    """Pin the head's key, start the timer, and return lines for the user."""
    settings = read_config(config)
    file = Path(settings["identity_dir"], PIN_FILE)
    write_private(file, str(UpgradePin.parse(text, FOLLOW_UPGRADES)).encode())
    systemd.install_timer(
        systemd.timer_name("upgrade", settings["node"]),
        ("server", "upgrade", "--config", str(config.absolute())),
        ("OnActiveSec=1min", "OnUnitInactiveSec=1min", "AccuracySec=5s"),
        ("SyslogLevel=notice", "LogLevelMax=notice"),  # Or systemd would log each start.
    )
    return [
        "this worker installs the upgrades that root on the head signs, so the head controls it",
        f"to withdraw: rm {shlex.quote(str(file))}",
    ]
