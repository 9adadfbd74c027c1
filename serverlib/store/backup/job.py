"""Make one scheduled backup: `python -m serverlib.store.backup.job`.

The server writes a pickled `BackupSource` and the time to stdin. An error is printed to stdout.
"""

import os
import pickle
import sys

from intertie.base.interfaces import StoreUnavailableError
from intertie.errors import IntertieError
from intertie.identity.sudo import working_as_server
from serverlib.store.backup.locations import split_location
from serverlib.store.backup.save import save


@working_as_server()
def main() -> int:
    """Save a backup and delete the oldest ones. Return the exit code."""
    os.nice(10)
    source, now_ms = pickle.load(sys.stdin.buffer)  # noqa: S301 - from the parent process
    try:
        location, _ = save(source, f"{source.options.url}/", now_ms)
        directory, name = split_location(location)
        directory.prune(name, source.options.keep)
    except (IntertieError, StoreUnavailableError, OSError) as exc:
        sys.stdout.write(
            f"{exc.message} {exc.remedy}" if isinstance(exc, IntertieError) else str(exc)
        )
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
