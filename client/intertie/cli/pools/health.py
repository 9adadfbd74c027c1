"""Describe the health of a node and its devices in plain words."""

from collections import Counter
from collections.abc import Iterator

from intertie.formats.text import format_age, format_time_left
from intertie.model.health import Health, HealthState
from intertie.model.telemetry import DeviceTelemetry
from intertie.sdk.resources import Node

_MAX_REASONS = 10


def health_summary(node: Node) -> str:
    """Return the node's state, and how many devices are out of normal service."""
    if node.health is None:
        return ""
    counts = Counter(device.state for device in node.device_health)
    states = (HealthState.QUARANTINED, HealthState.PROBATION, HealthState.SUSPECT)
    parts = (f"{counts[s]} device{'s' * (counts[s] > 1)} {s}" for s in states if counts[s])
    disk = node.telemetry.disk_problem if node.telemetry is not None else None
    return ", ".join((disk or node.health.state, *parts))


def health_details(node: Node) -> list[tuple[str, str]]:
    """Return what `pool node show` adds: load, score, unhealthy devices and incidents."""
    if node.health is None:
        return []
    fields = [("health score", "\n".join((f"{node.health.score:.2f}", *_outlook(node.health))))]
    if node.telemetry is not None:
        fields.insert(0, ("device load", "\n".join(map(_load, node.telemetry.devices))))
        if (headroom := node.telemetry.coolant_headroom) is not None:
            fields.insert(1, ("coolant headroom", f"{headroom:.0f} C"))
    for each in node.device_health:
        if each.state is not HealthState.OK:
            lines = (f"{each.state.value}, score {each.score:.2f}", *_outlook(each))
            fields.append((f"device {each.device} health", "\n".join(lines)))
    reasons = node.health.reasons
    incidents = [
        f"{format_age(reason.at_ms)} ago: {reason.message} (weight {reason.weight:.2f})"
        for reason in reasons[:_MAX_REASONS]
    ]
    if len(reasons) > _MAX_REASONS:
        incidents.append(f"and {len(reasons) - _MAX_REASONS} older ones; see -o json")
    return [*fields, ("incidents", "\n".join(incidents))]


def _load(device: DeviceTelemetry) -> str:
    readings = (
        ("utilization {:.0%}", device.utilization),
        ("memory {:.0%}", device.memory),
        ("memory bandwidth {:.0%}", device.memory_bandwidth),
        ("{:.0f} C", device.temperature),
        ("thermal headroom {:.0f} C", device.thermal_headroom),
        ("PCIe {:.0%}", device.pcie),
    )
    text = ", ".join(form.format(value) for form, value in readings if value is not None)
    unknown = (
        "no readings (if its vendor has any, see `intertie server agent doctor` "
        "and the agent's log)"
    )
    return f"{device.index}: {text or unknown}"


def _outlook(health: Health) -> Iterator[str]:
    if (quarantine := health.quarantine) is not None:
        age = format_age(quarantine.since_ms)
        yield f"quarantined {age} ago by {quarantine.by}: {quarantine.reason}"
        if not quarantine.until_ms:
            yield "it returns when an operator releases it"
        elif health.device is not None and format_time_left(quarantine.until_ms) == "0s":
            yield "its quarantine time is over; it returns when it passes a check"
        else:
            condition = ", if it passes a check" if health.device is not None else ""
            yield f"it returns in {format_time_left(quarantine.until_ms)}{condition}"
    elif health.held:
        yield f"the circuit breaker prevents its quarantine: {health.held}"
    elif health.state is HealthState.PROBATION:
        yield f"long tasks avoid it for another {format_time_left(health.until_ms)}"
