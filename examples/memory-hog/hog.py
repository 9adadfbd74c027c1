"""Allocate memory step by step until the task's memory limit kills the process.

Blocks are filled with random bytes, so no page can be shared, compressed or left untouched. The
program stops at a ceiling, so that a missing limit cannot take the machine down.
"""

import argparse
import os
import sys
import time

MIB = 1 << 20


def main() -> int:
    """Allocate until killed. Return 3 if the ceiling is reached."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--step", type=int, default=6, metavar="MIB")
    parser.add_argument("--pause", type=float, default=0.15, metavar="SECONDS")
    parser.add_argument("--ceiling", type=int, default=1024, metavar="MIB")
    options = parser.parse_args()
    blocks: list[bytes] = []
    while len(blocks) * options.step < options.ceiling:
        blocks.append(os.urandom(options.step * MIB))
        print(f"holding {len(blocks) * options.step} MiB", flush=True)
        time.sleep(options.pause)
    print("no memory limit stopped this task", file=sys.stderr)
    return 3


if __name__ == "__main__":
    sys.exit(main())
