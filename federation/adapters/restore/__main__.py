"""Start a new generation of a restored store: `python -m federation.adapters.restore`."""

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path

from federation.adapters.restore.new_generation import run_restore
from federation.config import Config
from intertie.errors import IntertieError
from intertie.identity.sudo import DATABASE_IDLE_LIMIT_S, ServerUser, read_as_owner
from serverlib.config import load
from serverlib.store.backup.losses import restore_warning


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command. Return an exit code from docs/reference/errors.md."""
    parser = argparse.ArgumentParser(description="Start a new generation of a restored store.")
    parser.add_argument("--config", type=Path, required=True)
    parser.add_argument("--reason", required=True)
    options = parser.parse_args(arguments)
    try:
        config = load(Config, file=options.config, read=read_as_owner)
        paths = (options.config, config.state_dir)
        with ServerUser(*paths, idle_limit_s=DATABASE_IDLE_LIMIT_S) as user:
            number = user.call(run_restore, config, options.reason)
    except IntertieError as exc:
        sys.stderr.write(f"{exc}\n")
        return exc.entry.exit
    sys.stderr.writelines(f"{line}\n" for line in restore_warning("federation"))
    sys.stdout.write(f"The store is at generation {number} now. Start the federation.\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
