"""Build the bundle, and install it in a bare guest."""

import functools
import os
from collections.abc import Iterator
from pathlib import Path

from tests.support.guest.image import CACHE, Recipe
from tests.support.guest.machine import Guest, named_directory
from tools.bundle.__main__ import build

UNPACK_TIMEOUT_S = 1_200
ARCHIVE = "/var/tmp/intertie.tar.gz"
"""Where a guest has the archive."""


@functools.cache
def built_bundle(architecture: str) -> Path:
    """Build the checkout's archive, unless INTERTIE_TEST_BUNDLES names a directory with one."""
    if directory := os.environ.get("INTERTIE_TEST_BUNDLES"):
        (archive,) = Path(directory).glob(f"intertie-*-{architecture}.tar.gz")
        return archive
    return build(architecture, CACHE / "bundles")


def guest_with_bundle(recipe: Recipe) -> Iterator[Guest]:
    """Yield a guest with the bundle in /opt/intertie. A running one has the recipe's name."""
    archive = built_bundle(recipe.architecture)
    is_kept = os.environ.get("INTERTIE_TEST_GUEST") == recipe.name
    guest = Guest(named_directory(recipe.name)) if is_kept else Guest.boot(recipe)
    try:
        if guest.run("test -L /opt/intertie/bin", check=False).returncode:
            guest.put(ARCHIVE, archive.read_bytes())
            guest.run(f"tar -xf {ARCHIVE} -C /opt", timeout_s=UNPACK_TIMEOUT_S)
        yield guest
    finally:
        if not is_kept:
            guest.stop()
