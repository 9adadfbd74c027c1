"""Replace a lab's worker, and let its workers serve models."""

from intertie.base import lookup
from intertie.cli.clients import call_api
from intertie.cli.printing import print_lines
from intertie.sdk.membership.config_file import edit_config, read_config
from intertie.sdk.membership.endpoints import port_of
from intertie.sdk.pool import PoolClient
from servercli import systemd
from servercli.join.features import optional_services
from servercli.lab.host import check_ports
from servercli.lab.steps import LabSettings
from serverlib.setup.features import GATEWAY_PORT, REPLICAS_PORT, SERVICES_PORT, MemberFeatures


def remove_worker(lab: LabSettings, node: str) -> None:
    """Declare a worker dead, which frees its name. Raises WRONG_STATE if it is connected."""
    runs = call_api(
        PoolClient.from_context(lab.name), lambda pool: pool.remove_node(node, "it was reinstalled")
    )
    print_lines([f"removed {node}, which had {runs} runs; paste the worker's line there"])


def enable_services(lab: LabSettings) -> None:
    """Open the region's gateway for services, and restart the region. Its tasks keep running."""
    current = read_config(lab.config("region"))
    defaults = {"gateway.listen": GATEWAY_PORT, "gateway.services_listen": SERVICES_PORT}
    new = {key: port + lab.port_offset for key, port in defaults.items() if not current.get(key)}
    gateway, services = (current.get(key) or f"0.0.0.0:{new[key]}" for key in defaults)
    features = MemberFeatures(gateway_listen=gateway, services_listen=services)
    features.check()
    check_ports(lab.host, new.values(), "Stop the program that `ss -ltnp` names.")
    _apply(lab, "region", features.region_settings(current))
    if lookup.exists(lab.config("node")):
        node = read_config(lab.config("node"))
        _apply(lab, "node", optional_services(node))
    ports = f"{port_of(gateway)} and {port_of(services)} here, and {REPLICAS_PORT} on the workers"
    print_lines([f"services are on; also open the TCP ports {ports}"])


def _apply(lab: LabSettings, part: str, settings: dict[str, object]) -> None:
    """Restart even without a change, because an interrupted command may have made it."""
    edit_config(lab.config(part), settings)
    for unit in systemd.units_of(lab.config(part)):
        systemd.restart_and_wait(unit)
