"""Pause or resume lending. `intertie server agent` calls this, because the CLI imports no service.

The pause is a file that the agent watches, so it needs neither the region nor a running agent.
"""

import argparse
import sys
from pathlib import Path

from edge_agent.config import Config
from edge_agent.run_files.directories import PAUSE_FILE
from intertie.errors import IntertieError
from intertie.identity.sudo import ServerUser, read_as_owner
from serverlib.config import load
from serverlib.store.durable import set_marker


def main() -> None:
    """Create or remove the file, and print what happens next."""
    parser = argparse.ArgumentParser(prog="python -m edge_agent.pause")
    parser.add_argument("action", choices=("pause", "resume"))
    parser.add_argument("--config", type=Path, required=True, help="the agent's configuration")
    options = parser.parse_args()
    settings = load(Config, file=options.config, read=read_as_owner).as_settings()
    is_paused = options.action == "pause"
    path = Path(settings.state_dir, PAUSE_FILE)
    with ServerUser(options.config, path.parent) as user:
        user.call(set_marker, path, is_present=is_paused)
    result = "is resumed"
    if is_paused:
        result = "is paused until you resume it. Its agent stops the guests, with their notice"
    sys.stdout.write(f"Lending of {settings.node} {result}.\n")


if __name__ == "__main__":
    try:
        main()
    except OSError as error:
        sys.exit(f"state_dir: {error}. Start the agent once, and run this as its user or as root.")
    except IntertieError as error:
        sys.exit(str(error))
