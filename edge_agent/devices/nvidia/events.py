"""Collect the XIDs of NVIDIA GPUs from NVML and from the kernel log."""

import ctypes
import threading
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

import pynvml

from edge_agent.devices.nvidia.nvml import Handle, NvmlDeviceError, query
from edge_agent.devices.nvidia.xids import SEVERITY_IN_TEXT, KernelLog, xid_event
from edge_agent.devices.plugin import EventSource
from intertie.base.clock import SystemClock
from intertie.model.devices import DeviceEvent

MAX_EVENTS_PER_POLL = 64
REPEAT_MS = 5_000
"""An XID is reported once in this time, because both sources have it and a GPU may repeat it."""


def watch_xids(
    handles: Mapping[str, Handle], addresses: Mapping[str, str], kernel_log: Path
) -> list[EventSource]:
    """Return the sources that work on this node. Both mappings are keyed by the GPU's UUID."""
    clock, lock = SystemClock(), threading.Lock()
    reported_ms: dict[DeviceEvent, int] = {}
    by_handle = {_address(handle): uuid for uuid, handle in handles.items()}
    by_address = {address[-12:-2]: uuid for uuid, address in addresses.items()}

    log: KernelLog | None = None
    with suppress(OSError):  # Reading the kernel log usually needs root.
        log = KernelLog(kernel_log)

    def unless_repeated(uuid: str | None, xid: int, text: str = "") -> list[DeviceEvent]:
        now_ms, event = clock.now().utc_ms, xid_event(uuid or "", xid, text)
        with lock:
            if uuid is None or abs(now_ms - reported_ms.get(event, 0)) < REPEAT_MS:
                return []
            reported_ms[event] = now_ms
        return [event]

    def from_nvml() -> Iterator[DeviceEvent]:
        with suppress(NvmlDeviceError):  # Sampling reports a lost GPU.
            for _ in range(MAX_EVENTS_PER_POLL):
                if (event := query("nvmlEventSetWait_v2", events, 0)) is None:
                    return
                if log is None or event.eventData not in SEVERITY_IN_TEXT:
                    uuid = by_handle.get(_address(event.device))
                    yield from unless_repeated(uuid, event.eventData)

    def from_kernel_log() -> Iterator[DeviceEvent]:
        for address, xid, text in log.read() if log else ():
            yield from unless_repeated(by_address.get(address), xid, text)

    sources: list[EventSource] = []
    if (events := query("nvmlEventSetCreate")) is not None:
        for handle in handles.values():
            with suppress(NvmlDeviceError):
                kind = pynvml.nvmlEventTypeXidCriticalError
                query("nvmlDeviceRegisterEvents", handle, kind, events)
        sources.append(from_nvml)
    if log is not None:
        sources.append(from_kernel_log)
    return sources


def _address(handle: Handle) -> int:
    """Return the address of a handle, which is stable while NVML is initialized."""
    return ctypes.cast(handle, ctypes.c_void_p).value or 0
