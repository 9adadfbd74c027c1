"""Where the ranks of a gang meet: the address of the first rank's node, and a port there.

Both must be known to all ranks before any of them starts, so the region chooses the port: one that
no other gang at that address was given. Nodes of one machine share their address. Another placement
of the run gets another port, should something else hold the first one. A node that its region
knows by a loopback address is reached from the region's own machine only: it is the first rank's
only where all are such.
"""

import zlib
from collections.abc import Sequence
from typing import TYPE_CHECKING

from intertie.model.states import RunState
from regional.domain.runs.run import RegionRun
from regional.domain.scheduler.resources import Room

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

FIRST_PORT = 30_000
PORTS = 2_700
"""Above the ports that agents give to tasks of one node, and below those that Linux gives to
connections that leave (32768).
"""


def reached_first(core: "RegionCore", rooms: Sequence[Room]) -> list[Room]:
    """The rooms of a gang in the order of its ranks."""
    return sorted(rooms, key=lambda room: is_loopback(core.nodes[room.node].hello.address))


def is_loopback(address: str) -> bool:
    """Whether only the machine itself reaches it."""
    return address.startswith("127.") or address in ("::1", "localhost", "")


def meeting_place(core: "RegionCore", run: RegionRun, node: str) -> str:
    """host:port for the ranks of a run that is about to be placed; empty if it has only one."""
    if run.resources.nodes == 1:
        return ""
    address = core.nodes[node].hello.address
    assert run.state is RunState.QUEUED, "ranks know where to meet before any of them starts"
    host = f"[{address}]" if ":" in address else address
    taken = {other.master for other in core.runs.values() if other.master and other.is_live}
    first = zlib.crc32(f"{run.placement_id}/{run.placements}".encode())
    for step in range(PORTS):
        master = f"{host}:{FIRST_PORT + (first + step) % PORTS}"
        if master not in taken:
            return master
    raise AssertionError("a node does not hold thousands of gangs")
