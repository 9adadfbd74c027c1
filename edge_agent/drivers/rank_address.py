"""Make the ranks of a gang publish an address that their peers reach.

Gloo and torchrun publish the address of the host's name, and NCCL that of the first interface. Both
are often wrong (`edge_agent.sandbox.addresses`). See docs/tasks/runtime-environment.md.
"""

from collections.abc import Mapping

from edge_agent.drivers.peers import gang_of
from edge_agent.sandbox.addresses import interface_of, source_address
from edge_agent.sandbox.host import read_text
from edge_agent.sandbox.overlay import Overlay
from serverlib.model.agent_session import StartRun


def host_rank_address(command: StartRun, node_address: str) -> str:
    """Return the address of a rank on the host's network, or "" for any other run.

    That is the node's address on the route to rank 0. `node_address` applies if rank 0 is known
    only by a host name, because a lookup would block.
    """
    if command.nodes == 1 or gang_of(command):
        return ""
    return source_address(command.master.rpartition(":")[0].strip("[]")) or node_address


def with_rank_variables(
    operator: Mapping[str, str], command: StartRun, host_address: str, *, has_sandbox: bool
) -> dict[str, str]:
    """Return the operator's variables, and those that select the address of a rank.

    The operator's settings name interfaces of the host, so they win only on the host's network.
    `host_address` is the result of `host_rank_address`.
    """
    if gang := gang_of(command):
        address = gang.address if isinstance(gang, Overlay) else gang.own.address
        return {**operator, **_variables(address, gang.interface, gang.interface)}
    if not host_address:
        return dict(operator)
    interface = interface_of(host_address)
    # Without `=`, NCCL and HCCL take the name as a prefix, so eth1 would also select eth10.
    variables = _variables(host_address, interface, interface and f"={interface}")
    if any(line.startswith("NCCL_SOCKET_IFNAME") for line in read_text("/etc/nccl.conf").split()):
        variables.pop("NCCL_SOCKET_IFNAME", None)
    if command.rank == 0 and not has_sandbox:
        # torchrun's c10d rendezvous starts its store where the host's name has the endpoint's
        # address. Only a sandbox has an /etc/hosts in which that is true.
        variables["PET_RDZV_CONF"] = "is_host=1"
    return {**variables, **operator}


def _variables(address: str, interface: str, interface_filter: str) -> dict[str, str]:
    variables = {
        "GLOO_SOCKET_IFNAME": interface,
        "TP_SOCKET_IFNAME": interface,
        "NCCL_SOCKET_IFNAME": interface_filter,
        "HCCL_SOCKET_IFNAME": interface_filter,
        "PET_LOCAL_ADDR": address,
    }
    return {name: value for name, value in variables.items() if value}
