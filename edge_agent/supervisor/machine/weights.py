"""Give runs and helpers a low share of CPU and I/O on cgroup v1, where no systemd slice does.

Weights act only among siblings. So all of them get one parent with a low weight, beside the agent
and below the owner's limits. Agents share it, so it stays until the next boot.
"""

from typing import Final

from edge_agent.supervisor.machine.cgroup import CgroupFs, CgroupMount

YIELDING_GROUP: Final = "intertie_tasks"
_WEIGHTS: Final = {"cpu": ("cpu.shares", "20"), "blkio": ("blkio.bfq.weight", "2")}
"""2% of the defaults. An idle cgroup would not get enough time to save or to exit."""


def with_low_weight(fs: CgroupFs, mount: CgroupMount) -> CgroupMount:
    """Return a hierarchy whose `own` is that parent, or unchanged if it cannot have one."""
    if mount.own.endswith(".service"):  # The slice has the weight. systemd removes empty cgroups.
        return mount
    lowered = mount._replace(own=f"{mount.own}/{YIELDING_GROUP}")
    for controller in _WEIGHTS.keys() & mount.controllers:
        name, weight = _WEIGHTS[controller]
        try:
            fs.mkdir(lowered.own_directory)
            fs.write(f"{lowered.own_directory}/{name}", weight)
        except OSError:  # The doctor reports it.
            fs.rmdir(lowered.own_directory)
        else:
            return lowered
    return mount
