"""The results of probes. Sizes are in MiB."""

from dataclasses import dataclass
from enum import StrEnum


class Absence(StrEnum):
    """Why a probe has no value."""

    ABSENT = "ABSENT"  # not installed or not present; this is normal
    UNSUPPORTED = "UNSUPPORTED"  # present, but it cannot report this value
    DENIED = "DENIED"  # permission denied
    FAILED = "FAILED"  # present, but the query failed


@dataclass(frozen=True, slots=True)
class Found[T]:
    """A value and its source: a file, a call or a command."""

    value: T
    source: str


@dataclass(frozen=True, slots=True)
class NotFound:
    """A missing value, with the reason and the source that was tried."""

    absence: Absence
    reason: str
    source: str


type Probe[T] = Found[T] | NotFound


@dataclass(frozen=True, slots=True)
class Cpu:
    """Processors that this process may use, which may be fewer than the machine has."""

    allowed: tuple[int, ...]
    quota_millicores: int | None
    model: str
    sockets: int

    @property
    def usable_millicores(self) -> int:
        """The smaller of what affinity and the cgroup quota allow."""
        by_affinity = 1000 * len(self.allowed)
        return (
            by_affinity
            if self.quota_millicores is None
            else min(by_affinity, self.quota_millicores)
        )


@dataclass(frozen=True, slots=True)
class Memory:
    """The host's memory and the lowest cgroup limit on this process, if any."""

    total_mib: int
    available_mib: int
    limit_mib: int | None
    swap_mib: int

    @property
    def usable_mib(self) -> int:
        """The memory available to all tasks of this node together."""
        return self.total_mib if self.limit_mib is None else min(self.total_mib, self.limit_mib)


@dataclass(frozen=True, slots=True)
class Disk:
    """The file system of a path. `free_mib` is the space available to unprivileged users."""

    path: str
    total_mib: int
    free_mib: int


@dataclass(frozen=True, slots=True)
class NumaNode:
    """One NUMA node; `distances[i]` is the kernel's relative distance to the i-th online node."""

    node: int
    cpus: tuple[int, ...]
    memory_mib: int
    distances: tuple[int, ...]


class Deployment(StrEnum):
    """The kind of host that the agent runs on."""

    BARE_METAL = "bare_metal"
    VM = "vm"
    CONTAINER = "container"


@dataclass(frozen=True, slots=True)
class Host:
    """The machine's name, architecture (as in `uname -m`) and kernel version."""

    hostname: str
    architecture: str
    kernel: str
    boot_id: str


@dataclass(frozen=True, slots=True)
class Software:
    """The installed software. Versions use each vendor's format."""

    python: Probe[str]
    nvidia_driver: Probe[str]
    cuda: Probe[str]
    cann: Probe[str]
    rocm: Probe[str]
    neuware: Probe[str]


@dataclass(frozen=True, slots=True)
class NodeProbes:
    """Everything that was probed on a node."""

    host: Probe[Host]
    deployment: Probe[Deployment]
    cpu: Probe[Cpu]
    memory: Probe[Memory]
    disk: Probe[Disk]
    numa: Probe[tuple[NumaNode, ...]]
    software: Software
