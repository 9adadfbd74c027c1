"""Build the bundle, and install it in a bare guest."""

import fcntl
import functools
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.support.guest.image import CACHE, Recipe
from tests.support.guest.machine import Guest, named_directory
from tests.support.upgrade import OLD_COMMIT
from tools.bundle.__main__ import build
from tools.environment import PACKAGES, ROOT

UNPACK_TIMEOUT_S = 1_200
ARCHIVE = "/var/tmp/intertie.tar.gz"
"""Where a guest has the archive."""


@functools.cache
def built_bundle(architecture: str) -> Path:
    """Build the checkout's archive, unless INTERTIE_TEST_BUNDLES names a directory with one."""
    if directory := os.environ.get("INTERTIE_TEST_BUNDLES"):
        (archive,) = Path(directory).glob(f"intertie-*-{architecture}.tar.gz")
        return archive
    cache = CACHE / f"bundles-{architecture}"
    target = cache / _source_digest()
    CACHE.mkdir(parents=True, exist_ok=True)
    with cache.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not any(target.glob("*.sha256")):  # A build writes the checksum last.
            shutil.rmtree(cache, ignore_errors=True)
            build(architecture, target)
    (archive,) = target.glob("*.tar.gz")
    return archive


def _source_digest() -> str:
    """Identify the files that a bundle is built from, so that all parts of a suite share one."""
    sources = (
        *PACKAGES.values(),
        "*pyproject.toml",
        "tools/bundle",
        "tools/constraints.txt",
        "deploy/prometheus",
        "deploy/grafana",
        "docs/operate/runbooks.md",
    )
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", *map(str, sources)]
    digest = hashlib.sha256()
    for name in sorted(subprocess.check_output(command, cwd=ROOT, text=True).splitlines()):
        if (ROOT / name).is_file():
            digest.update(name.encode() + (ROOT / name).read_bytes())
    return digest.hexdigest()[:12]


def released_bundle(commit: str = OLD_COMMIT) -> Path:
    """Build a release for x86_64 once. INTERTIE_TEST_RELEASE can name the last one's directory."""
    given = os.environ.get("INTERTIE_TEST_RELEASE") if commit == OLD_COMMIT else None
    directory = Path(given or CACHE / f"bundle-{commit}")
    if not any(directory.glob("*.sha256")):
        with tempfile.TemporaryDirectory() as sources:
            for command in (
                ["git", "clone", "--quiet", "--no-checkout", str(ROOT), "."],
                ["git", "checkout", "--quiet", commit],
                [sys.executable, "-m", "tools.bundle", "--arch=x86_64", f"--out={directory}"],
            ):
                subprocess.run(command, cwd=sources, check=True)
    (archive,) = directory.glob("intertie-*-x86_64.tar.gz")
    return archive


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
