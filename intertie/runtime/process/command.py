"""The command line of a service: `python -m NAME --config FILE [--check] [--set KEY=VALUE]`."""

import argparse
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

from intertie.config import Settings, load
from intertie.errors import IntertieError

C = TypeVar("C", bound=Settings)


def main(
    name: str,
    config: type[C],
    serve: Callable[[C], int],
    arguments: Sequence[str] | None = None,
) -> int:
    """Read the configuration and serve; the exit code is that of the error catalogue.

    Args:
        name: the package that runs.
        config: what its configuration file holds.
        serve: called with that; its exit code is ours.
        arguments: of the command line; None = those of this process.
    """
    options = _parser(name).parse_args(arguments)
    try:
        loaded = load(config, file=options.config, flags=options.set)
    except IntertieError as problem:
        sys.stderr.write(f"{problem}\n")
        return problem.entry.exit
    if options.check:
        sys.stdout.write("The configuration is valid.\n")
        return 0
    return serve(loaded)


def _parser(name: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=f"python -m {name}", description="Serve until a signal comes."
    )
    parser.add_argument("--config", type=Path, help="TOML file")
    parser.add_argument("--check", action="store_true", help="check the configuration and exit")
    parser.add_argument(
        "--set", action="append", default=[], metavar="KEY=VALUE", help="overrides a setting"
    )
    return parser
