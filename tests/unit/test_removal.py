"""No deletion crosses a mount."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PACKAGES = (
    "client",
    "deploy",
    "devcluster",
    "edge_agent",
    "federation",
    "regional",
    "servercli",
    "serverlib",
)
RECURSIVE_DELETION = re.compile(
    r"""rmtree|TemporaryDirectory|\brm["',]*( ["']?-[\w-]+["',]*)* ["']?-(-rec|\w*[rR])"""
    r"|(?<!-empty) -delete\b"
)
STANDALONE = {
    "edge_agent/devices/compute_check.py": 1,
    "edge_agent/node_disk/launch.py": 1,
    "edge_agent/sandbox/toolbox/upload.sh": 1,
    "servercli/lab/install.sh": 2,
}
"""Scripts that cannot import Intertie, and delete only a temporary directory of their own."""
REMOVE = "import sys, edge_agent.node_disk.trees as trees; trees.remove_tree(sys.argv[1])"


def test_all_recursive_deletions_use_delete_tree() -> None:
    found = {}
    for package in (*PACKAGES, "twin"):
        for path in (ROOT / package).rglob("*"):
            if path.suffix in (".py", ".sh", ".service") and path.name != "removal.py":
                found[str(path.relative_to(ROOT))] = len(
                    RECURSIVE_DELETION.findall(path.read_text())
                )
    assert {name: count for name, count in found.items() if count} == STANDALONE


def test_mounts_keep_their_files_and_all_else_goes(tmp_path: Path) -> None:
    if subprocess.run(["unshare", "-rm", "true"], check=False).returncode:
        pytest.skip("needs user namespaces")
    script = """
        mkdir -p data/sub tree/a/bind tree/tmpfs tree/locked/below
        touch data/sub/kept tree/file tree/a/gone tree/locked/below/gone
        ln -s ../data tree/link
        chmod 0 tree/locked/below tree/locked
        mount --bind data tree/a/bind
        mount --bind data/sub/kept tree/file
        mount -t tmpfs none tree/tmpfs
        touch tree/tmpfs/kept
        unshare --map-user=1000 "$@" tree/a/bind >&2
        unshare --map-user=1000 "$@" tree >&2
        find tree ! -type d
    """
    command = ["unshare", "-rm", "sh", "-ec", script, "sh", sys.executable, "-c", REMOVE]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert set(done.stdout.split()) == {"tree/a/bind/sub/kept", "tree/file", "tree/tmpfs/kept"}
    assert "it is mounted" in done.stderr
