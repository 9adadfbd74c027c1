"""Decide whether a run makes progress, and describe a run that does not (docs/tasks/failures.md).

Silence alone is not a hang. A run makes progress if it writes output or checkpoints, transfers
data, or computes on a CPU or a device.
"""

from collections.abc import Mapping

from intertie.base.values import Value
from intertie.model.devices import DeviceSample
from intertie.model.failure import Diagnosis, EvidenceSource
from intertie.model.states import FailureClass
from intertie.model.units import format_millis
from serverlib.model.agent_session import StartRun

_UNUSED_MS = 180_000
_LOADED_BYTES = 1 << 30
"""More than a driver reserves. Not every driver lists its processes."""
_MIN_CPU_MILLIS = 30
"""The polling threads of an idle launcher or process group use less than this."""
_MIN_IO_BYTES_PER_MS = 16
_MIN_DEVICE_PERCENT = 5
_SPIN_PERCENT = 90
_MIN_TRAFFIC_BYTES = 64 << 20
"""Polling a peer causes some traffic too."""
_COLLECTIVE_FRAMES = ("distributed_c10d.py", "parallel/distributed.py", "horovod", "mpi4py")


class ProcessActivity(Value, frozen=True):
    """The state letter of a process (proc_pid_stat(5)), and its total CPU time and file I/O."""

    state: str
    cpu_ms: int
    io_bytes: int


class ActivitySample(Value, frozen=True, kw_only=True):
    """One sample of a run. `at_ms` is on the boot clock. `written` changes with each write."""

    at_ms: int
    written: tuple[int, ...]
    processes: Mapping[int, ProcessActivity]
    devices: tuple[DeviceSample, ...] = ()

    def pids_in(self, state: str) -> set[int]:
        """Return the processes in a state: `T` is stopped by a signal, `D` is blocked in I/O."""
        return {pid for pid, process in self.processes.items() if process.state == state}


class DeviceUse:
    """Finds the devices that one run holds without using them."""

    def __init__(self) -> None:
        self._used_ms: dict[str, int] = {}
        self._reported: int | None = None

    def update(self, sample: ActivitySample, *, may_idle: bool) -> str | None:
        """Return a description of the unused devices ("" for none), or None if nothing changed.

        A device without readings counts as used. With `may_idle`, so does one with a loaded model.
        """
        unused = 0
        for device in sample.devices:
            is_loaded = bool(device.processes) or (device.memory_used_bytes or 0) >= _LOADED_BYTES
            if device.utilization_percent != 0 or (may_idle and is_loaded):
                self._used_ms[device.uuid] = sample.at_ms
            idle_ms = sample.at_ms - self._used_ms.setdefault(device.uuid, sample.at_ms)
            unused += idle_ms >= _UNUSED_MS
        if unused == self._reported:
            return None
        self._reported = unused
        text = f"{unused} of {len(sample.devices)} idle for over {format_millis(_UNUSED_MS)}"
        return text if unused else ""


def has_progress(before: ActivitySample, after: ActivitySample, command: StartRun) -> bool:
    """Return whether the run did any work between two samples."""
    if before.written != after.written:
        return True
    pairs = list(zip(before.devices, after.devices, strict=False))
    has_peers = command.nodes > 1 or len(pairs) > 1
    spinning = [new for old, new in pairs if has_peers and _is_spinning(old, new)]
    busy = [d for d in after.devices if (d.utilization_percent or 0) >= _MIN_DEVICE_PERCENT]
    # A process that waits for a spinning device or a stopped peer often spins on a CPU too.
    all_wait = before.pids_in("T") & after.pids_in("T") or (pairs and len(spinning) == len(pairs))
    waiting = {pid for device in spinning for pid in device.processes or ()}
    cpu_ms = io_bytes = 0
    for pid, new in after.processes.items():
        old = before.processes.get(pid, ProcessActivity("", 0, 0))
        io_bytes += max(0, new.io_bytes - old.io_bytes)
        cpu_ms += 0 if all_wait or pid in waiting else max(0, new.cpu_ms - old.cpu_ms)
    elapsed_ms = after.at_ms - before.at_ms
    min_cpu_millis = min(_MIN_CPU_MILLIS, command.cpu / 2 or _MIN_CPU_MILLIS)
    return (
        len(busy) > len(spinning)
        or cpu_ms * 1000 > min_cpu_millis * elapsed_ms
        or io_bytes > _MIN_IO_BYTES_PER_MS * elapsed_ms
    )


def _is_spinning(old: DeviceSample, new: DeviceSample) -> bool:
    """A kernel that waits for a peer, as in NCCL, keeps the device busy but moves no data."""
    traffic = abs((new.link_rx_bytes or 0) - (old.link_rx_bytes or 0))
    return (
        (new.utilization_percent or 0) >= _SPIN_PERCENT
        and new.memory_bandwidth_percent is not None
        and new.memory_bandwidth_percent < 1
        and traffic + (new.pcie_rx_bytes_per_s or 0) < _MIN_TRAFFIC_BYTES
    )


def describe_stall(state: str, stalled_ms: int, since_ms: int, stack: str) -> Diagnosis:
    """Describe a run without progress.

    Args:
        state: `T` or `D` if one of its processes has stayed in that state, or else empty.
        stalled_ms: The time without progress.
        since_ms: The UTC time of its last progress.
        stack: The Python stacks of its processes, if known.
    """
    why = {"T": ", and one of its processes is frozen", "D": ", and it is blocked in I/O"}
    waits_for_peer = any(frame in stack for frame in _COLLECTIVE_FRAMES)
    if state:
        confidence = 0.9
    elif stack and not waits_for_peer:
        confidence = 0.7
    else:
        confidence = 0.5
    return Diagnosis(
        failure_class=FailureClass.IO if state == "D" else FailureClass.HANG,
        confidence=confidence,
        source=EvidenceSource.WATCHDOG,
        summary=f"it has made no progress for {format_millis(stalled_ms)}{why.get(state, '')}",
        evidence=stack,
        action="find out what it waits for (intertie task exec)",
        at_ms=since_ms,
        is_symptom=not state,
    )
