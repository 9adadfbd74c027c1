"""What a provider remembers across restarts: what its pilots found, and which hosts failed."""

from collections.abc import Mapping

from intertie.base.values import Value, changed, field
from intertie.model.inputs import VOLUME, VOLUME_UNAVAILABLE
from intertie.model.pool import NodeCapability
from intertie.model.requires import INPUT_SPACE
from intertie.model.site_network import SOURCE_TAGS
from intertie.model.units import DAY_MS, HOUR_MS, MINUTE_MS

FIRST_EXCLUSION_MS = 10 * MINUTE_MS
MAX_EXCLUSION_MS = 6 * HOUR_MS
_TRANSIENT_TAGS = frozenset({*SOURCE_TAGS.values(), INPUT_SPACE})


class HostExclusion(Value, frozen=True, kw_only=True):
    """Why a host gets no pilots until `until_ms` (UTC)."""

    reason: str
    until_ms: int
    duration_ms: int


class ProviderRecord(Value, frozen=True, kw_only=True):
    """The stored row of a provider.

    Attributes:
        settings_digest: The row is ignored once the provider's settings have changed.
        capability: What a pilot found on the host `found_on` at `found_ms` (UTC), if any joined.
        exclusions: By host, the newest last. An expired one stays for a day, to double the next.
    """

    name: str
    settings_digest: str
    capability: NodeCapability | None = None
    found_on: str = ""
    found_ms: int = 0
    exclusions: Mapping[str, HostExclusion] = field(default_factory=dict)

    def with_failure(self, host: str, reason: str, now_ms: int) -> ProviderRecord:
        """Exclude a host for twice as long as before. Failures during an exclusion count as one."""
        recent = {h: each for h, each in self.exclusions.items() if now_ms < each.until_ms + DAY_MS}
        last = recent.pop(host, None)
        if not host or (last is not None and now_ms < last.until_ms):
            return self
        duration_ms = min(2 * last.duration_ms, MAX_EXCLUSION_MS) if last else FIRST_EXCLUSION_MS
        new = HostExclusion(reason=reason, until_ms=now_ms + duration_ms, duration_ms=duration_ms)
        return changed(self, exclusions={**recent, host: new})

    def missing_on(self, host: str, capability: NodeCapability, now_ms: int) -> list[str]:
        """Return the features that a host lacks, although another one had them within a day."""
        is_recent = now_ms < self.found_ms + DAY_MS
        if self.capability is None or host in ("", self.found_on) or not is_recent:
            return []
        return sorted(_features(self.capability) - _features(capability))


def _features(node: NodeCapability) -> set[str]:
    usable = (name for name, state in node.software.items() if state != VOLUME_UNAVAILABLE)
    features = {name.partition("@")[0] for name in usable if name.startswith(VOLUME)}
    features |= {
        tag for tag in ("images", "device_images") if node.sandbox_tags.get(tag) != "false"
    }
    if node.sandbox_tags.get("gang_directories") != "own":
        features.add("shared directories")
    if node.location.fabric:
        features.add("RDMA")
    if all(device.healthy for device in node.devices):
        features.add("healthy devices")
    return features


def lasting_capability(found: NodeCapability, configured: NodeCapability) -> NodeCapability:
    """Remove what may soon pass, such as a full disk. It would keep new pilots from starting."""
    unavailable = [name for name, state in found.software.items() if state == VOLUME_UNAVAILABLE]
    return changed(
        found,
        cpu=configured.cpu,
        memory=configured.memory,
        disk=configured.disk,
        software={**found.software, **dict.fromkeys(unavailable, "ro")},
        devices=tuple(changed(device, healthy=True) for device in found.devices),
        sandbox_tags={k: v for k, v in found.sandbox_tags.items() if k not in _TRANSIENT_TAGS},
    )
