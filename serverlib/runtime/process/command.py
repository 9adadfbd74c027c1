"""The command line of a service: `python -m NAME --config FILE [--check] [--set KEY=VALUE]`."""

import argparse
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from intertie.errors import IntertieError
from intertie.identity.sudo import working_as_server
from serverlib.config import NetworkSection, Settings, explain_removal, load
from serverlib.runtime.process.checks import check_listeners
from serverlib.runtime.process.site_network import use_site_network


@working_as_server()
def main[C: Settings](
    name: str,
    config: type[C],
    serve: Callable[[C], int],
    arguments: Sequence[str] | None = None,
    check: Callable[[C], int] = lambda _: 0,
) -> int:
    """Parse the command line, load the configuration and run the service.

    Args:
        name: The service's package name, for the usage text.
        config: The configuration class.
        serve: Runs the service with the loaded configuration and returns the exit code.
        arguments: Command-line arguments. Defaults to `sys.argv`.
        check: Further checks for `--check`. It raises IntertieError, or prints its errors and
            returns the exit code.

    Returns:
        The process exit code (see `intertie.errors.Exit`).
    """
    options = parser(name).parse_args(arguments)
    try:
        loaded = load(config, file=options.config, flags=options.set)
        for key in loaded.loaded_from.ignored:
            sys.stderr.write(f"notice: {key} {explain_removal(config, key)}.\n")
        if isinstance(section := getattr(loaded, "network", None), NetworkSection):
            state_dir = None if options.check else vars(loaded)["state_dir"]
            use_site_network(section.as_settings(), state_dir)
        if options.check:
            check_listeners(loaded)
            if code := check(loaded):
                return code
    except IntertieError as exc:
        sys.stderr.write(f"{exc}\n")
        return exc.entry.exit
    if options.check:
        sys.stdout.write("The configuration is valid.\n")
        return 0
    return serve(loaded)


def parser(name: str) -> argparse.ArgumentParser:
    """Return the parser of a service's command line."""
    parser = argparse.ArgumentParser(
        prog=f"python -m {name}", description="Run the service until SIGTERM or SIGINT."
    )
    parser.add_argument("--config", type=Path, help="path of the TOML configuration file")
    parser.add_argument("--check", action="store_true", help="check the configuration and exit")
    parser.add_argument(
        "--set", action="append", default=[], metavar="KEY=VALUE", help="override a setting"
    )
    return parser
