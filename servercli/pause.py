"""`intertie server agent pause|resume`: stop lending this machine, or lend it again.

The pause is a file that the agent watches, so it needs neither the region nor a running agent.
"""

import sys
from pathlib import Path

from intertie.cli.printing import print_lines
from intertie.identity.sudo import ServerUser, read_as_owner
from servercli.server_files import ServiceConfigFile


def pause(config: ServiceConfigFile) -> None:
    """Stop lending this machine until `resume`. This outlasts restarts, and works offline.

    Guests get SIGTERM within seconds, and SIGKILL after their notice. Native tasks keep running.

    Example: intertie server agent pause --config node/config.toml
    """
    node = _set_paused(config, is_paused=True)
    effect = "Its agent stops the guests, with their notice."
    print_lines([f"Lending of {node} is paused until you resume it. {effect}"])


def resume(config: ServiceConfigFile) -> None:
    """Lend this machine again after `pause`.

    Example: intertie server agent resume --config node/config.toml
    """
    node = _set_paused(config, is_paused=False)
    print_lines([f"Lending of {node} is resumed."])


def _set_paused(config: Path, *, is_paused: bool) -> str:
    """Create or remove the file, and return the node's name. Exits with 1 if that fails."""
    from edge_agent.config import Config
    from edge_agent.node_disk.directories import PAUSE_FILE
    from serverlib.config import load
    from serverlib.store.durable import set_marker

    try:
        settings = load(Config, file=config, read=read_as_owner).as_settings()
        path = Path(settings.state_dir, PAUSE_FILE)
        with ServerUser(config, path.parent) as user:
            user.call(set_marker, path, is_present=is_paused)
    except OSError as exc:
        sys.exit(f"state_dir: {exc}. Start the agent once, and run this as its user or as root.")
    return settings.node
