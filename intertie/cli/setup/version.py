"""`intertie version`: what is installed."""

import platform
from importlib import metadata

from intertie.cli.options import Format, Output
from intertie.cli.printing import lines, structured


def version(output: Output = Format.TABLE) -> None:
    """Print the version of this program."""
    installed = metadata.version("intertie")
    if output in (Format.JSON, Format.YAML):
        structured({"version": installed, "python": platform.python_version()}, output)
    else:
        lines([installed if output is Format.NAME else f"intertie {installed}"])
