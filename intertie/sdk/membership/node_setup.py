"""Joining as a node of a region: an identity that renews itself, and the agent's configuration."""

import os
import platform
import stat
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from intertie.errors import Reason, error
from intertie.pki.issue import create_csr
from intertie.sdk.membership.config_file import write_config
from intertie.sdk.membership.identity_files import identity_key, write_leaf
from intertie.sdk.membership.joiner import Joiner


def default_node() -> str:
    """The name of this machine as a node id."""
    return platform.node().partition(".")[0].lower()


def closed_to_others(program: Path) -> Path | None:
    """Return the first path, from `program` upward, that other users may not execute or enter."""
    paths = (program, *program.parents)
    return next((path for path in paths if not path.stat().st_mode & stat.S_IXOTH), None)


def _task_python() -> tuple[str, str]:
    """Return the `task_path` that gives tasks this Python environment, and a line that says so."""
    python = Path(sys.executable)
    private = closed_to_others(python) or closed_to_others(python.resolve())
    if private and os.geteuid() == 0:
        return "", (
            f"warning: tasks cannot use {python} and its packages, because {private} is private. "
            "They get the system's python3; to change that, set task_path in the configuration to "
            "the bin directory of an environment that all users can read"
        )
    return str(python.parent), f"tasks use the programs in {python.parent} first (task_path)"


async def join_node(
    joiner: Joiner, directory: Path, node: str, tell: Callable[[Sequence[str]], None]
) -> None:
    """Redeem the token and write everything; `tell` hears what was done."""
    identity = directory / "identity"
    key, _ = identity_key(identity)
    given = await joiner.enroll(node, create_csr(key))
    if given.credentials is None:
        raise error(Reason.INTERNAL, "The region took the node and gave no certificate.")
    write_leaf(identity, key, given.credentials)
    config = directory / "config.toml"
    base = directory.absolute()
    task_path, python_note = _task_python()
    settings = {
        "node": node,
        "region": given.region,
        "trust_domain": given.trust_domain,
        "site": given.jurisdiction,
        "scheduler": given.endpoints[0],
        "state_dir": str(base / "state"),
        "identity_dir": str(base / "identity"),
        "renew": True,
        "task_path": task_path,
    }
    write_config(config, settings)
    tell(
        [
            f"node {node} joined region {given.region} of {given.trust_domain}",
            f"wrote its identity and configuration to {directory}",
            python_note,
            f"next: intertie agent serve --config {config}",
        ]
    )
