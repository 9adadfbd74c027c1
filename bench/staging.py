"""Measure how long images, environments and inputs take to stage, cold and after a small change.

Needs root, and the software that `make test-all` installs.
"""

import argparse
import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator, Callable

from bench.harness import CLUSTER, DISTANT_BUCKET, IMAGES, Figure, Report, require
from bench.staging_inputs import site_cache_figures, small_object_figures
from bench.staging_mount import mount_figures
from bench.staging_software import build_figures, environment_figures, image_figures

PARTS: dict[str, Callable[[float], AsyncIterator[Figure]]] = {
    "image": image_figures,
    "environment": environment_figures,
    "build": build_figures,
    "objects": small_object_figures,
    "site": site_cache_figures,
    "mount": mount_figures,
}
NEEDS = {
    "image": (*IMAGES, "podman", "runc"),
    "environment": ("root", "torch", "torch wheel"),
    "build": IMAGES,
    "objects": (*DISTANT_BUCKET, "s5cmd"),
    "site": DISTANT_BUCKET,
    "mount": (*DISTANT_BUCKET, "rclone", "torch"),
}


async def _report(out: Report, figures: AsyncIterator[Figure]) -> None:
    async for figure in figures:
        out.add(figure)


def main() -> None:
    """Measure each part in a process of its own, because some enter a network namespace."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    parser.add_argument("--only", choices=PARTS, help="measure only this part")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies all sizes")
    options = parser.parse_args()
    chosen = [options.only] if options.only else list(PARTS)
    require(*CLUSTER, *(need for name in chosen for need in NEEDS[name]))
    if options.only:
        out = Report("staging", options.output == "json")
        asyncio.run(_report(out, PARTS[options.only](options.scale)))
        return
    for name in PARTS:
        subprocess.run([sys.executable, *sys.orig_argv[1:], f"--only={name}"], check=True)


if __name__ == "__main__":
    main()
