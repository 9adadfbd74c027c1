"""Run a benchmark on the code of an earlier release, as a baseline. It needs the git history."""

import json
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import tomllib
import venv
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from bench.datasets import DATA, ROOT

RELEASE_COMMIT = "6cf731121f8e30817868a3a91be8d3f9610711aa"
_PACKAGES = ("client", "serverlib", "federation", "regional", "edge_agent", "twin", "devcluster")


def require_release(option: str) -> None:
    """Exit if git lacks release 0.7.0. `option` is how to run the benchmark without it."""
    require_commit(RELEASE_COMMIT, "0.7", option)


def require_commit(commit: str, version: str, option: str) -> None:
    """Exit if git lacks a commit of a version. `option` is what to use instead."""
    query = ["git", "cat-file", "-e", f"{commit}^{{commit}}"]
    found = shutil.which("git") and subprocess.run(
        query, cwd=ROOT, capture_output=True, check=False
    )
    if not found or found.returncode:
        sys.exit(
            f"The comparison with {version} needs commit {commit[:9]}, which a shallow clone or an "
            f"export lacks. Run `git fetch --unshallow`, or use {option}."
        )


@contextmanager
def release_tree(*modules: str) -> Iterator[Path]:
    """Unpack the release, and copy the named modules of today's `bench` into it."""
    with tempfile.TemporaryDirectory(prefix="intertie-bench-") as directory:
        archive = _git(
            "archive", RELEASE_COMMIT, *_PACKAGES, "servercli", "bench", "tests", "tools"
        )
        subprocess.run(["tar", "-x"], cwd=directory, input=archive, check=True)
        for module in (*modules, "previous_release"):
            shutil.copy(ROOT / "bench" / f"{module}.py", Path(directory, "bench"))
        yield Path(directory)


@contextmanager
def installed_commit(commit: str, own_files: Sequence[str]) -> Iterator[tuple[Path, Path]]:
    """Unpack a commit, add today's files by glob, and yield the tree and a Python that imports it.

    PYTHONPATH would not do for real services, because an agent does not pass it to its helpers.
    """
    # Each host of the test bed has its own /tmp.
    with tempfile.TemporaryDirectory(prefix="release-", dir=ROOT / ".tools") as directory:
        tree = Path(directory)
        tree.chmod(0o755)  # The helpers run as other users.
        subprocess.run(["tar", "-x"], cwd=tree, input=_git("archive", commit), check=True)
        for pattern in own_files:
            for path in ROOT.glob(pattern):
                shutil.copy(path, tree / path.relative_to(ROOT))
        (tree / ".tools").symlink_to(ROOT / ".tools")
        venv.create(tree / ".venv", symlinks=True)
        (tree / ".venv/bin/uv").symlink_to(Path(sysconfig.get_path("scripts"), "uv"))
        (site,) = tree.glob(".venv/lib/*/site-packages")
        # Python reads no .pth files in these directories, so only the dependencies are shared.
        paths = (tree, tree / "client", sysconfig.get_path("purelib"))
        (site / "release.pth").write_text("\n".join(map(str, paths)))
        project = tomllib.loads((tree / "client/pyproject.toml").read_text())["project"]
        (site / "intertie.dist-info").mkdir()
        metadata = f"Name: intertie\nVersion: {project['version']}\n"
        (site / "intertie.dist-info/METADATA").write_text(metadata)
        yield tree, tree / ".venv/bin/python"


def _git(*arguments: str) -> bytes:
    return subprocess.run(["git", *arguments], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout


def figures_of(tree: Path, arguments: Sequence[str]) -> dict[str, float]:
    """Run Python on the code in a directory. Return the figures that it prints as JSON lines."""
    # PYTHONPATH comes before the editable installation of the working tree.
    paths = os.pathsep.join(map(str, (tree, tree / "client")))
    environment = os.environ | {"PYTHONPATH": paths, "INTERTIE_DATA": str(DATA)}
    command = [sys.executable, *arguments]
    done = subprocess.run(command, cwd=tree, env=environment, stdout=subprocess.PIPE, check=True)
    return {line["metric"]: line["value"] for line in map(json.loads, done.stdout.splitlines())}
