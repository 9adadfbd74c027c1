"""What is true in a simulated federation, but declared nowhere. The router can only measure it."""

from collections.abc import Mapping

from intertie.base.values import Value, field


class TrueConditions(Value, frozen=True, kw_only=True):
    """The true rates and speeds. By default, everything is as the snapshot declares it.

    Attributes:
        links: Bytes per second, by source and destination region. A source is a region, or the
            host of a URI. Other transfers have the `bandwidth` of their destination.
        speeds: The speed of a task on each device model, by the name of its arrival. At the speed
            1, which is the default, it takes its `work_ms`.
        saturated: The regions whose memory bandwidth is saturated, with the factor by which that
            lengthens a run. Their nodes report the saturation, but not the factor.
        never_fail: The names of the arrivals to which `failures_per_hour` does not apply.
    """

    links: Mapping[tuple[str, str], float] = field(default_factory=dict)
    speeds: Mapping[str, Mapping[str, float]] = field(default_factory=dict)
    saturated: Mapping[str, float] = field(default_factory=dict)
    never_fail: frozenset[str] = frozenset()

    def speed(self, arrival: str, model: str, region: str) -> float:
        """Return the speed of a task on a device model in a region."""
        return self.speeds.get(arrival, {}).get(model, 1.0) / self.saturated.get(region, 1.0)


AS_DECLARED = TrueConditions()
