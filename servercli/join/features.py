"""Turn features of a region or a node on or off, and tell the user what has changed."""

import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from intertie.cli.printing import print_lines, print_notice
from intertie.errors import IntertieError
from intertie.model.unix_accounts import TRUST_NOTICE
from intertie.sdk.membership.config_file import describe_changes, edit_config, read_config
from servercli.ports import InboundPort, describe_access, describe_ports, node_ports, region_ports
from serverlib.setup.features import REPLICAS_PORT, MemberFeatures, port_problem


def apply_features(features: MemberFeatures, config: Path) -> tuple[bool, list[InboundPort]]:
    """Edit the configuration of a region or a node, and print the changes and its ports.

    Returns:
        Whether the file changed, and the inbound ports.
    """
    current = read_config(config)
    is_node = "node" in current
    settings = features.node_settings(current) if is_node else features.region_settings(current)
    if features.try_services and features.services is None:
        settings |= optional_services(current | settings)
    changes = edit_config(config, settings)
    for name in ("gateway", "beacon"):
        listen = changes.get(f"{name}.listen")
        # It is only a warning, because the running region itself may still have the port.
        if listen and (problem := port_problem(name, str(listen), current)):
            print_notice(f"warning: the region may not start. {problem}")
    ports = node_ports(current | settings) if is_node else region_ports(current | settings)
    print_lines([*describe_changes(config, changes), *describe_ports(ports)])
    if features.allows_accounts:
        print_notice(f"warning: tasks may now run as the accounts of this host: {TRUST_NOTICE}.")
    if not is_node:
        print_lines(describe_access(current | settings, config.parent))
    return bool(changes), ports


def optional_services(current: Mapping[str, Any]) -> dict[str, object]:
    """Return the settings with which a node runs replicas, if it can and has not chosen yet."""
    if "services.listen" in current:
        return {}
    features = MemberFeatures(services=True)
    try:
        features.check()
        socket.create_server(("", REPLICAS_PORT)).close()  # Otherwise the agent would not start.
        return features.node_settings(current)
    except IntertieError as exc:
        problem = exc.message
    except OSError:
        problem = f"Port {REPLICAS_PORT} is in use. Choose another with --services-listen."
    print_notice(f"warning: this node will run no services. {problem}")
    return {}
