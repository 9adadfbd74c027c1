"""Read how far the coolant is below its limit, from Linux hwmon and from a Redfish service.

Sources: the kernel's `hwmon/sysfs-interface`, and the schemas Sensor, Thermal and CoolantConnector
of DMTF DSP0268.
"""

import re
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from edge_agent.devices.pci import read_attribute
from edge_agent.domain.settings import TelemetrySettings
from intertie.base.logs import logger
from intertie.base.system_trust import system_tls_context
from intertie.base.text_input import decode_text

MAX_MISSED_POLLS = 3
_TIMEOUT_S = 20
_COOLANT = re.compile("coolant|liquid|water", re.IGNORECASE)
_RETURN = re.compile("return|out", re.IGNORECASE)

_log = logger(__name__)


def _celsius(value: Any, divisor: int = 1) -> float | None:  # noqa: ANN401 - from JSON
    """Return a plausible temperature of a liquid. Unplugged sensors report 0, -40, 127 or text."""
    try:
        degrees = float(value) / divisor
    except TypeError, ValueError:
        return None
    return degrees if 0 < degrees <= 100 else None


def _headroom(
    name: str, reading: float | None, limit: float | None, supply_limit: float
) -> Iterator[float]:
    # Returning coolant is meant to be warm, so only the sensor's own limit applies to it.
    if reading is not None and (limit or not _RETURN.search(name)):
        yield max(0, round((limit or supply_limit) - reading))


def read_hwmon(root: Path, supply_limit: float) -> float | None:
    """Return the least headroom of the coolant sensors in °C, or None. A failing chip can block."""
    found: list[float] = []
    for path in root.glob("*/temp*_label"):
        if _COOLANT.search(label := read_attribute(path)):
            reading, high, critical = (
                _celsius(read_attribute(path.with_name(path.name.replace("label", item))), 1_000)
                for item in ("input", "max", "crit")
            )
            found += _headroom(label, reading, high or critical, supply_limit)
    return min(found, default=None)


def parse_redfish(resource: dict[str, Any], supply_limit: float) -> float:
    """Return the least headroom in a Redfish resource in °C. Raises ValueError if it has none."""
    sensors = [resource.get("SupplyTemperatureCelsius") or resource]
    sensors += [s for s in resource.get("Temperatures", ()) if _COOLANT.search(s.get("Name", ""))]
    found: list[float] = []
    for sensor in sensors:
        is_enabled = sensor.get("Status", {}).get("State") in ("Enabled", None)
        if not is_enabled or sensor.get("ReadingType") not in ("Temperature", None):
            continue
        thresholds = sensor.get("Thresholds") or {}
        limits = [thresholds.get(n, {}).get("Reading") for n in ("UpperCaution", "UpperCritical")]
        limits += [sensor.get("UpperThresholdNonCritical"), sensor.get("UpperThresholdCritical")]
        limit = min(filter(None, map(_celsius, limits)), default=None)
        reading = _celsius(sensor.get("Reading", sensor.get("ReadingCelsius")))
        found += _headroom(sensor.get("Name", ""), reading, limit, supply_limit)
    if not found:
        raise ValueError("the resource has no plausible coolant temperature")
    return min(found)


def _read_redfish(settings: TelemetrySettings) -> float:
    import httpx  # Most nodes never need it.

    auth = None
    if settings.redfish_credentials_file:
        text = decode_text(Path(settings.redfish_credentials_file).read_bytes(), "", "replace")
        user, _, password = text.strip().partition(":")
        auth = (user, password)
    response = httpx.get(
        settings.redfish_url,
        auth=auth,
        verify=system_tls_context(settings.redfish_ca_file),
        timeout=_TIMEOUT_S,
        trust_env=False,  # A management network is not behind the site's proxy.
    )
    if not response.is_success:
        raise ValueError(f"HTTP status {response.status_code}")
    return parse_redfish(response.json(), settings.coolant_limit)


class CoolantSensor:
    """Reads one source in a daemon thread, so that a read that hangs delays nothing."""

    def __init__(self, name: str, read: Callable[[], float | None]) -> None:
        self.headroom: float | None = None
        """In °C. None if the source has no sensor, fails or hangs."""
        self._name = name
        self._read = read
        self._thread = threading.Thread()
        self._missed = 0
        self._error = ""

    def poll(self) -> None:
        """Start a read, unless the previous one is still in progress."""
        self._missed += 1
        if self._missed > MAX_MISSED_POLLS and self.headroom is not None:
            _log.warning("the coolant reading is stale and no longer used", source=self._name)
            self.headroom = None
        if not self._thread.is_alive():
            self._thread = threading.Thread(target=self._update, daemon=True)
            self._thread.start()

    def _update(self) -> None:
        try:
            headroom = self._read()
        except Exception as error:  # noqa: BLE001 - firmware can send anything
            if repr(error) != self._error:
                self._error = repr(error)
                _log.warning("cannot read the coolant sensor", source=self._name, error=self._error)
            return
        if headroom is not None:
            self._missed = 0
            self._error = ""
            self.headroom = headroom


def coolant_sensors(settings: TelemetrySettings) -> list[CoolantSensor]:
    """Return the sources that the settings enable."""
    sensors = []
    if settings.host:
        read = partial(read_hwmon, Path("/sys/class/hwmon"), settings.coolant_limit)
        sensors.append(CoolantSensor("hwmon", read))
    if settings.redfish_url:
        sensors.append(CoolantSensor("telemetry.redfish_url", partial(_read_redfish, settings)))
    return sensors
