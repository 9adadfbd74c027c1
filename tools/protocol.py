"""Lint the protocol with buf, compare it with the committed baseline, or accept a new baseline.

buf reads `buf.yaml`.
"""

import argparse
import subprocess
import sys
from collections.abc import Sequence

from tools.environment import ROOT, buf_program

BASELINE = "proto/baseline/v1.binpb"


def main(arguments: Sequence[str]) -> int:
    """Run one action and return buf's exit status."""
    parser = argparse.ArgumentParser(prog="python -m tools.protocol", description=__doc__)
    parser.add_argument("action", choices=("lint", "breaking", "baseline"))
    options = parser.parse_args(arguments)
    if options.action == "lint":
        return buf("lint", "proto")
    if options.action == "breaking":
        if not (ROOT / BASELINE).exists():
            print(f"there is no {BASELINE}; make one with: make baseline")
            return 1
        return buf("breaking", "proto", "--exclude-imports", "--against", BASELINE)
    (ROOT / BASELINE).parent.mkdir(parents=True, exist_ok=True)
    return buf("build", "proto", "--exclude-source-info", "--output", BASELINE)


def buf(*arguments: str) -> int:
    """Run buf in the repository's root."""
    return subprocess.run([str(buf_program()), *arguments], cwd=ROOT, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
