"""Helpers for the commands that work on the files and the store of a federation or region."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from intertie.base.interfaces import StoreUnavailableError
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.formats.toml_file import parse_toml

if TYPE_CHECKING:
    from serverlib.config import ServiceSettings

ConfigFile = Annotated[
    Path, typer.Option("--config", metavar="FILE", help="The server's configuration file (TOML).")
]
ServiceConfigFile = Annotated[
    Path, typer.Option("--config", metavar="FILE", help="Configuration file (TOML).")
]
LabDirectory = Annotated[
    Path | None,
    typer.Option("--dir", metavar="DIR", help="Default: /var/lib/intertie, or ~/intertie-lab."),
]


def load_server(file: Path) -> ServiceSettings:
    """Load the configuration of a federation or region, as its server does.

    Raises:
        IntertieError: CONFIG_INVALID; INVALID_FIELD for the configuration of an agent.
    """
    from intertie.identity.sudo import read_as_owner
    from serverlib.config import load

    values = {}
    with suppress(OSError, IntertieError):  # `load` explains these.
        values = parse_toml(read_as_owner(file), str(file))[1]
    if "node" in values:
        raise invalid("--config", f"{file} configures an agent, which has no store and no backup")
    if "region" in values:
        from regional.config import Config as RegionConfig

        return load(RegionConfig, file=file, read=read_as_owner)
    from federation.config import Config as FederationConfig

    return load(FederationConfig, file=file, read=read_as_owner)


@contextmanager
def explain_failures() -> Iterator[None]:
    """Turn a failure of a disk or a database into an error for the operator."""
    try:
        yield
    except (StoreUnavailableError, OSError) as exc:
        if getattr(exc, "filename", None):
            raise  # The CLI names the file.
        remedy = "Check the database and the free disk space, and repeat the command."
        raise error(Reason.STORE_UNAVAILABLE, f"{exc}.", remedy=remedy) from exc
