"""The directory of the public data sets, which their licences keep out of the repository.

docs/internals/benchmark-data.md lists the files, and `bench/convert.py` makes them.
"""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
DATA = Path(os.environ.get("INTERTIE_DATA") or ROOT / ".data").absolute()
REMEDY = "set INTERTIE_DATA, or see docs/internals/benchmark-data.md"


def describe_missing(path: Path) -> str:
    """Return the message, with its remedy, for a file of `DATA` that does not exist."""
    return f"{path} does not exist: {REMEDY}"
