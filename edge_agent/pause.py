"""Pause or resume lending. `intertie server agent` calls this, because the CLI imports no service.

The pause is a file that the agent watches, so it needs neither the region nor a running agent.
"""

import argparse
import os
import sys
from pathlib import Path

from edge_agent.config import Config
from edge_agent.run_files.directories import PAUSE_FILE
from intertie.errors import IntertieError
from serverlib.config import load


def main() -> None:
    """Create or remove the file, and print what happens next."""
    parser = argparse.ArgumentParser(prog="python -m edge_agent.pause")
    parser.add_argument("action", choices=("pause", "resume"))
    parser.add_argument("--config", type=Path, required=True, help="the agent's configuration")
    options = parser.parse_args()
    settings = load(Config, file=options.config).as_settings()
    path = Path(settings.state_dir, PAUSE_FILE)
    directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    if options.action == "pause":
        # With sudo, this must not follow a link that the agent's user has placed.
        os.close(os.open(path, os.O_CREAT | os.O_NOFOLLOW, 0o644))
        result = "is paused until you resume it. Its agent stops the guests, with their notice"
    else:
        path.unlink(missing_ok=True)
        result = "is resumed"
    os.fsync(directory)
    sys.stdout.write(f"Lending of {settings.node} {result}.\n")


if __name__ == "__main__":
    try:
        main()
    except OSError as error:
        sys.exit(f"state_dir: {error}. Start the agent once, and run this as its user or as root.")
    except IntertieError as error:
        sys.exit(str(error))
