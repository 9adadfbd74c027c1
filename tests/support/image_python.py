"""Puts our Python into an image, because Debian's is too old for the servers."""

import subprocess
import sysconfig
from pathlib import Path

PYTHON_VERSION = sysconfig.get_python_version()


def add_python(root: Path, prefix: str) -> None:
    """Install conda-forge's Python into the image in `root`, where it appears at `prefix`."""
    command = (
        *("micromamba", "create", "--quiet", "--yes", "--always-copy"),
        *(f"--prefix={root.resolve()}{prefix}", f"--relocate-prefix={prefix}"),
        *("--override-channels", "--channel=conda-forge", f"python={PYTHON_VERSION}"),
    )
    subprocess.run(command, check=True, umask=0o022)
