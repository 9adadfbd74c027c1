"""Join a region as a node, and write the agent's identity and configuration."""

import os
import platform
import re
import shutil
import stat
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from intertie.base import lookup
from intertie.base.programs import commands_directory
from intertie.errors import Reason, error, invalid
from intertie.identity.issue import create_csr
from intertie.model.names import node_id_of
from intertie.sdk.membership.config_file import read_config, write_config
from intertie.sdk.membership.identity_files import load_or_create_identity_key, write_leaf
from intertie.sdk.membership.join_client import JoinClient
from intertie.transport.proxy import proxy_for
from serverlib.setup.selftest import host_problems
from serverlib.setup.site_network import describe_network, proxy_settings


def choose_node_id(name: str = "") -> str:
    """Return the node ID for the value of `--node`, or else for this machine's short host name.

    Raises:
        IntertieError: INVALID_FIELD if the name has no letter or digit.
    """
    name = name or platform.node().partition(".")[0]
    if node := node_id_of(name):
        return node
    problem = f"the name {name[:80]!r} has none of the characters a-z and 0-9"
    raise invalid("--node", problem, remedy="Choose a name for this node, such as: --node w1")


def find_private_path(program: Path) -> Path | None:
    """Return the first path, from `program` upward, that other users may not execute or enter."""
    paths = (program, *program.parents)
    return next((path for path in paths if not path.stat().st_mode & stat.S_IXOTH), None)


def _task_python() -> tuple[str, str]:
    """Return the `task_path` that gives tasks this Python environment, and a note for the user."""
    python = Path(sys.executable)
    private = find_private_path(python) or find_private_path(python.resolve())
    if private and os.geteuid() == 0 and host_problems()["sandbox"]:
        return "", (
            f"warning: tasks cannot use {python} and its packages, because {private} is private. "
            "They get the system's python3; to change that, set task_path in the configuration to "
            "the bin directory of an environment that all users can read"
        )
    directory = commands_directory()
    return str(directory), f"tasks use the programs in {directory} first (task_path)"


def _sandbox_warning() -> list[str]:
    if problem := host_problems()["installation"]:
        return [f"warning: this node will run no tasks: {problem}"]
    problem = host_problems()["sandbox"]
    return [f"warning: without a sandbox this node takes no guests: {problem}"] if problem else []


def _check_same_node(config: Path, node: str, region: str) -> None:
    """Refuse to replace the certificate of another node."""
    current = read_config(config)
    if (current.get("node"), current.get("region")) != (node, region):
        raise error(
            Reason.ALREADY_EXISTS,
            f"--dir: {config.parent} is in use, but not by node {node} of region {region}.",
            remedy=f"Use another --dir, or run: intertie server uninstall --config {config}",
        )


def sharing_warnings() -> list[str]:
    """Return what other software on this host means for its tasks. Changes nothing."""
    rules = ""
    for command in (["iptables-save"], ["nft", "--terse", "list", "ruleset"]):
        if os.geteuid() == 0 and shutil.which(command[0]):
            done = subprocess.run(command, capture_output=True, check=False)
            rules += done.stdout.decode(errors="replace")
    warnings = []
    if re.search(r":FORWARD DROP|hook forward .*policy drop", rules) and "itie" not in rules:
        warnings.append(
            "warning: the firewall does not forward packets, so this node runs no gangs. With "
            "Docker, run `iptables -I DOCKER-USER -i itie+ -j ACCEPT`, and the same with -o "
            "(docs/tasks/sandbox.md)"
        )
    if shutil.which("npu-smi"):
        warnings.append(
            "warning: an Ascend chip admits one container at a time, so yours fails beside a "
            "guest. Reclaim the chip or pause lending first (docs/operate/owner-first.md)"
        )
    return warnings


async def join_node(
    joiner: JoinClient, directory: Path, node: str, report: Callable[[Sequence[str]], None]
) -> None:
    """Redeem a node token and write `identity/` and `config.toml` in `directory`.

    Args:
        joiner: Client connected to the region.
        directory: The node's directory.
        node: Node ID.
        report: Called with lines of output for the user.
    """
    config = directory / "config.toml"
    if lookup.exists(config):
        _check_same_node(config, node, joiner.token.region)
    identity = directory / "identity"
    key, _ = load_or_create_identity_key(identity)
    enrollment = await joiner.enroll(node, create_csr(key))
    if enrollment.credentials is None:
        raise error(Reason.INTERNAL, "The region accepted the node but returned no certificate.")
    write_leaf(identity, key, enrollment.credentials)
    base = directory.absolute()
    task_path, python_note = _task_python()
    # A node inherits its region's table. It needs its own only to reach the region.
    network = proxy_settings() if proxy_for(enrollment.endpoints[0]) else {}
    notes = [] if lookup.exists(config) else describe_network(network)
    settings = {
        "node": node,
        "region": enrollment.region,
        "trust_domain": enrollment.trust_domain,
        "site": enrollment.jurisdiction,
        "scheduler": enrollment.endpoints[0],
        "state_dir": str(base / "state"),
        "identity_dir": str(base / "identity"),
        "renew": True,
        "task_path": task_path,
        **({"network": network} if network else {}),
    }
    write_config(config, settings)
    report(
        [
            f"node {node} joined region {enrollment.region} of {enrollment.trust_domain}",
            f"wrote its identity and configuration to {directory}",
            python_note,
            *notes,
            *_sandbox_warning(),
            *sharing_warnings(),
        ]
    )
