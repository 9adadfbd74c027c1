"""The `intertie` command line, a thin layer over `intertie.sdk`.

Commands parse arguments, call the SDK and print the result. Heavy modules are imported only by the
command that needs them, so that startup is fast.
"""

import os
import sys

from intertie import _NEEDS_WSL


def main() -> None:
    """Run the command line and exit."""
    if sys.platform == "win32":
        sys.exit(_NEEDS_WSL)
    # gRPC's core would print a log line whenever a server that we are connected to stops.
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")

    from intertie.base.exit import exit_process
    from intertie.base.garbage_collection import reduced_frequency

    with reduced_frequency():  # imports create many objects and no garbage
        from intertie.cli.app import run

        exit_process(run())
