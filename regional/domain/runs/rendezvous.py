"""Choose the rendezvous address of a gang: the address of rank 0's node, and a port on it.

All ranks need the address before any of them starts, so the region picks the port. It avoids the
ports of other gangs at the same address, since nodes on one machine share their address. Each new
placement gets a different port, in case an unrelated process was using the previous one.
"""

import zlib
from collections.abc import Container

from intertie.model.states import RunState
from regional.domain.runs.run import RegionRank
from serverlib.model.egress import MASTER_PORTS


def is_loopback(address: str) -> bool:
    """Return whether an address is reachable only from its own machine."""
    return address.startswith("127.") or address in ("::1", "localhost", "")


def rendezvous_address(run: RegionRank, address: str, in_use: Container[str]) -> str:
    """Return host:port for a run that is about to be placed, or "" if it has a single rank.

    Args:
        run: Rank 0, still queued.
        address: The address of the node that gets rank 0.
        in_use: The addresses of the placed gangs.
    """
    if run.resources.nodes == 1:
        return ""
    assert run.state is RunState.QUEUED, "the address is chosen before any rank starts"
    host = f"[{address}]" if ":" in address else address
    offset = zlib.crc32(f"{run.placement_id}/{run.attempts.count}".encode())
    for step in range(len(MASTER_PORTS)):
        candidate = f"{host}:{MASTER_PORTS[(offset + step) % len(MASTER_PORTS)]}"
        if candidate not in in_use:
            return candidate
    raise AssertionError(f"all rendezvous ports of {host} are in use")
