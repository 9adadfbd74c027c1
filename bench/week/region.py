"""A simulated region for the week study, with nodes of eight devices.

Like a real region, it places by best fit, lets smaller jobs pass a job that does not fit, holds
capacity for offers, and estimates its queue wait.
"""

from dataclasses import dataclass, field

from bench.week.world import NODE_DEVICES, Job, Site


@dataclass(slots=True)
class Attempt:
    """An unfinished job: its remaining work, its runs so far and its time spent waiting."""

    job: Job
    left_s: float
    tries: int = 0
    waited_s: float = 0.0
    since_s: float = 0.0
    replica: int = 0
    asked: int = 0


@dataclass(slots=True)
class SimulatedRegion:
    """The state of one region: free devices per node, and queued attempts."""

    site: Site
    free: list[int] = field(default_factory=list)
    queue: list[Attempt] = field(default_factory=list)
    running: int = 0
    mean_s: float = 1.0
    dirty: bool = True

    def __post_init__(self) -> None:
        self.free = [NODE_DEVICES] * self.site.nodes

    @property
    def devices(self) -> int:
        return self.site.nodes * NODE_DEVICES

    @property
    def free_devices(self) -> int:
        return sum(self.free)

    def blocks(self) -> dict[int, int]:
        """Return the number of nodes for each count of free devices."""
        found: dict[int, int] = {}
        for free in self.free:
            if free:
                found[free] = found.get(free, 0) + 1
        return found

    def take(self, devices: int) -> int:
        """Allocate devices on the best-fitting node and return it, or -1 if none fits."""
        best = -1
        for node, free in enumerate(self.free):
            if free >= devices and (best < 0 or free < self.free[best]):
                best = node
        if best >= 0:
            self.free[best] -= devices
            self.dirty = True
        return best

    def release(self, node: int, devices: int) -> None:
        """Release devices on a node."""
        self.free[node] += devices
        self.dirty = True
        assert self.free[node] <= NODE_DEVICES, "released more devices than were allocated"

    def queue_accepts(self, devices: int) -> bool:
        """Return whether the queue accepts another job. A short queue keeps the nodes busy."""
        units = self.site.nodes * (NODE_DEVICES // devices)
        return len(self.queue) < 2 * units

    def wait_s(self) -> float:
        """Estimate the wait of a job that arrives now."""
        return self.mean_s * (1 + len(self.queue) / max(1, self.running))

    def ended(self, run_s: float) -> None:
        """Update the mean run duration."""
        self.running -= 1
        self.mean_s += 0.1 * (run_s - self.mean_s)
