"""Lint the protocol with buf, compare it with the committed baseline, or accept a new baseline.

buf reads `buf.yaml`. The baseline has the whole protocol, as `tools.proto_tree` joins it.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tools.environment import ROOT, buf_program
from tools.proto_tree import write_whole

BASELINE = "proto/baseline/v1.binpb"


def main(arguments: Sequence[str]) -> int:
    """Run one action and return buf's exit status."""
    parser = argparse.ArgumentParser(prog="python -m tools.protocol", description=__doc__)
    parser.add_argument("action", choices=("lint", "breaking", "baseline"))
    options = parser.parse_args(arguments)
    if options.action == "lint":
        return buf("lint", "proto")
    with tempfile.TemporaryDirectory() as directory:
        write_whole(Path(directory) / "proto")
        shutil.copy(ROOT / "buf.yaml", directory)
        if options.action == "baseline":
            return buf("build", directory, "--exclude-source-info", "--output", BASELINE)
        return buf("breaking", directory, "--exclude-imports", "--against", BASELINE)


def buf(*arguments: str) -> int:
    """Run buf in the repository's root."""
    return subprocess.run([str(buf_program()), *arguments], cwd=ROOT, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
