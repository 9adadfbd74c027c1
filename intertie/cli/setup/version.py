"""`intertie version`."""

import platform
from importlib import metadata

from intertie.cli.options import Format, Output
from intertie.cli.printing import print_lines, print_structured


def version(output: Output = Format.TABLE) -> None:
    """Print the installed version."""
    installed = metadata.version("intertie")
    if output in (Format.JSON, Format.YAML):
        print_structured({"version": installed, "python": platform.python_version()}, output)
    else:
        print_lines([installed if output is Format.NAME else f"intertie {installed}"])
