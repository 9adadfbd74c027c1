"""Critical errors of NVIDIA devices (XID), as the driver reports them through NVML's event sets."""

import ctypes
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import pynvml

from edge_agent.fingerprint.model import Absence, Found, NotFound, Probe, XidEvent
from edge_agent.fingerprint.nvidia.session import (
    DEVICE_CONDITIONS,
    DeviceLostError,
    Handle,
    query,
    require,
)

# A failing device can report events endlessly, so each poll is limited.
MAX_EVENTS_PER_POLL = 64
SOURCE = "nvmlEventSetWait_v2"


@dataclass(frozen=True, slots=True)
class XidWatch:
    """An NVML event set and the watched devices by handle. Earlier errors are not reported."""

    events: Handle
    uuids: Mapping[int, str]

    def poll(self, timeout_ms: int = 0) -> Probe[tuple[XidEvent, ...]]:
        """Return the errors since the last poll. Wait at most `timeout_ms` for the first one."""
        events: list[XidEvent] = []
        while len(events) < MAX_EVENTS_PER_POLL:
            try:
                event = pynvml.nvmlEventSetWait_v2(self.events, 0 if events else timeout_ms)
            except pynvml.NVMLError as error:
                if error.value == pynvml.NVML_ERROR_TIMEOUT or events:
                    break  # Return the events so far. The next poll reports a lasting error.
                lost = error.value in DEVICE_CONDITIONS
                return NotFound(Absence.LOST if lost else Absence.FAILED, str(error), SOURCE)
            uuid = self.uuids.get(_address(event.device), "unknown")
            events.append(XidEvent(uuid, int(event.eventData)))
        return Found(tuple(events), SOURCE)

    def close(self) -> None:
        """Free the event set."""
        query(pynvml.nvmlEventSetFree, self.events)


def watch_xids(uuids: Sequence[str]) -> Probe[XidWatch]:
    """Watch the devices that support XID events. Return UNSUPPORTED if none does."""
    try:
        events = require(pynvml.nvmlEventSetCreate)
    except DeviceLostError as error:
        return NotFound(Absence.FAILED, error.reason, error.source)
    watched: dict[int, str] = {}
    for uuid in uuids:
        try:
            handle = require(pynvml.nvmlDeviceGetHandleByUUID, uuid)
            kind = pynvml.nvmlEventTypeXidCriticalError
            require(pynvml.nvmlDeviceRegisterEvents, handle, kind, events)
        except DeviceLostError:
            continue
        watched[_address(handle)] = uuid
    if watched:
        return Found(XidWatch(events, watched), "nvmlDeviceRegisterEvents")
    query(pynvml.nvmlEventSetFree, events)
    return NotFound(Absence.UNSUPPORTED, "no device reports XIDs", "nvmlDeviceRegisterEvents")


def _address(handle: Handle) -> int:
    """Return the address of a handle, which is stable while NVML is initialized."""
    return ctypes.cast(handle, ctypes.c_void_p).value or 0
