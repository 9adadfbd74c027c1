"""The results of probes.

Host sizes are in MiB. Device sizes are in bytes, as NVML reports them.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Generic, TypeVar

T = TypeVar("T", covariant=True)


class Absence(StrEnum):
    """Why a probe has no value."""

    ABSENT = "ABSENT"  # not installed or not present; this is normal
    UNSUPPORTED = "UNSUPPORTED"  # present, but it cannot report this value
    DENIED = "DENIED"  # permission denied
    FAILED = "FAILED"  # present, but the query failed
    LOST = "LOST"  # it was present and has disappeared


@dataclass(frozen=True, slots=True)
class Found(Generic[T]):
    """A value and its source: a file, a call or a command."""

    value: T
    source: str


@dataclass(frozen=True, slots=True)
class NotFound:
    """A missing value, with the reason and the source that was tried."""

    absence: Absence
    reason: str
    source: str


Probe = Found[T] | NotFound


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


class Proof(StrEnum):
    """How a container runtime was tested."""

    STARTED = "started"  # A sandboxed process ran successfully.
    ANSWERED = "answered"  # The daemon or command responded. Nothing was started.


@dataclass(frozen=True, slots=True)
class Runtime:
    """A container runtime that passed the test named by `proof`."""

    version: str
    path: str
    proof: Proof


@dataclass(frozen=True, slots=True)
class Software:
    """The installed software. Versions use each vendor's format."""

    python: Probe[str]
    bubblewrap: Probe[Runtime]
    podman: Probe[Runtime]
    docker: Probe[Runtime]
    nvidia_driver: Probe[str]
    cuda: Probe[str]
    cann: Probe[str]
    rocm: Probe[str]
    neuware: Probe[str]


class LinkPeer(StrEnum):
    """The kind of device at the other end of an NVLink."""

    GPU = "gpu"
    SWITCH = "switch"
    CPU = "cpu"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class NvLinkGroup:
    """All active NVLinks of a device that lead to one peer; `version` is the NVLink generation."""

    peer: LinkPeer
    bus_id: str
    links: int
    version: int


@dataclass(frozen=True, slots=True)
class MigInstance:
    """One currently configured MIG device."""

    uuid: str
    memory_bytes: int
    multiprocessors: int
    gpu_instance: int
    compute_instance: int


@dataclass(frozen=True, slots=True)
class Mig:
    """MIG mode; `pending` differs from `enabled` until the next reset."""

    enabled: bool
    pending: bool
    instances: tuple[MigInstance, ...]


@dataclass(frozen=True, slots=True)
class Ecc:
    """ECC mode and error counts: volatile (since the driver loaded) and aggregate (lifetime)."""

    enabled: bool
    corrected_volatile: int
    uncorrected_volatile: int
    uncorrected_aggregate: int


@dataclass(frozen=True, slots=True)
class RowRemapping:
    """Rows of device memory that were replaced; pending needs a reset, failed needs a repair."""

    corrected: int
    uncorrected: int
    pending: bool
    failed: bool


@dataclass(frozen=True, slots=True)
class NvidiaDevice:
    """One GPU. A property that the device does not support is `NotFound`."""

    index: int
    uuid: str
    name: str
    memory_bytes: int
    compute_capability: tuple[int, int]
    architecture: str
    bus_id: str
    numa_node: Probe[int]
    nvlinks: Probe[tuple[NvLinkGroup, ...]]
    mig: Probe[Mig]
    ecc: Probe[Ecc]
    row_remapping: Probe[RowRemapping]
    power_limit_mw: Probe[int]
    pcie_root: str = ""  # its root port, which the devices below one switch share; "" if unknown


class DeviceCondition(StrEnum):
    """Why a device could not be read completely."""

    LOST = "LOST"  # It fell off the bus, or the driver cannot find it.
    RESET_REQUIRED = "RESET_REQUIRED"
    DENIED = "DENIED"
    UNREADABLE = "UNREADABLE"


@dataclass(frozen=True, slots=True)
class DeviceFailure:
    """A device that must not be advertised. `source` is the call that failed."""

    device: str  # its UUID, or `index N` if the UUID could not be read
    condition: DeviceCondition
    reason: str
    source: str


@dataclass(frozen=True, slots=True)
class NvidiaInventory:
    """All NVIDIA devices of the node. There may be none."""

    driver: str
    cuda: tuple[int, int] | None  # the newest CUDA version that the driver supports
    devices: tuple[NvidiaDevice, ...]
    failures: tuple[DeviceFailure, ...]


@dataclass(frozen=True, slots=True)
class NvidiaSample:
    """One sample of a device's metrics. Unsupported metrics are None."""

    uuid: str
    gpu_percent: int | None
    memory_percent: int | None
    memory_used_bytes: int | None
    temperature_c: int | None
    power_mw: int | None


@dataclass(frozen=True, slots=True)
class XidEvent:
    """A critical error that the driver reported (XID numbers: NVIDIA's XID Errors document)."""

    uuid: str
    xid: int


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
    nvidia: Probe[NvidiaInventory]
