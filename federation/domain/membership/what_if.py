"""What-if scenarios for `plan`. They work on copies and do not change the fleet."""

from collections.abc import Mapping

from federation.domain.membership.fleet import FleetMember
from intertie.base.values import Value, changed
from intertie.model.lending import Quantity, WhatIfReclaim
from intertie.model.pool import LendingTerms, Summary
from intertie.rules.residency import Policy


class WhatIf(Value, frozen=True, kw_only=True):
    """A scenario: regions that are down, resources that owners reclaim, or another policy."""

    regions_down: frozenset[str] = frozenset()
    reclaims: tuple[WhatIfReclaim, ...] = ()
    policy: Policy | None = None

    @property
    def regions(self) -> frozenset[str]:
        """The regions that the scenario names."""
        return self.regions_down | {reclaim.region for reclaim in self.reclaims}

    def affects(self, region: str) -> bool:
        """Return whether the scenario invalidates a region's offer. A new policy always does."""
        return self.policy is not None or region in self.regions

    def unknown_regions(self, members: Mapping[str, FleetMember]) -> tuple[str, ...]:
        """Return the named regions that are not members."""
        return tuple(sorted(self.regions - members.keys()))

    def regions_without_devices(self, members: Mapping[str, FleetMember]) -> tuple[str, ...]:
        """Return the regions from which devices are reclaimed although they have none."""
        reclaimed = {reclaim.region for reclaim in self.reclaims if reclaim.devices}
        summaries = ((region, members[region].summary) for region in sorted(reclaimed))
        return tuple(r for r, s in summaries if s and not any(c.max_devices for c in s.classes))

    def members(self, real: Mapping[str, FleetMember]) -> dict[str, FleetMember]:
        """Return the members with the reclaims applied to their summaries."""
        members = dict(real)
        for reclaim in self.reclaims:
            member = members.get(reclaim.region)
            if member is not None and member.summary is not None:
                summary = _after_reclaim(member.summary, reclaim)
                members[reclaim.region] = changed(member, summary=summary)
        return members


NO_WHAT_IF = WhatIf()


def _after_reclaim(summary: Summary, taken: Quantity) -> Summary:
    """Return a summary after a reclaim, which takes free resources first.

    Nodes without devices are used first. The owner's scheduler may choose differently, so the
    remaining device blocks are an upper bound.
    """
    classes, outstanding = list(summary.classes), taken
    for at, c in sorted(enumerate(summary.classes), key=lambda item: item[1].max_devices):
        free = Quantity(cpu=c.free_cpu, memory=c.free_memory, devices=_devices(c.free_blocks))
        left, outstanding = free.minus(outstanding), outstanding.minus(free)
        classes[at] = changed(
            c,
            free_cpu=left.cpu,
            free_memory=left.memory,
            free_blocks=_remove_devices(c.free_blocks, free.devices - left.devices),
        )
    terms = summary.lending and _lending_after_reclaim(summary.lending, taken)
    return changed(summary, classes=tuple(classes), lending=terms)


def _lending_after_reclaim(terms: LendingTerms, taken: Quantity) -> LendingTerms:
    lent = Quantity(cpu=terms.left_cpu, memory=terms.left_memory, devices=terms.left_devices)
    left = lent.minus(taken)
    return changed(terms, left_cpu=left.cpu, left_memory=left.memory, left_devices=left.devices)


def _devices(blocks: Mapping[int, int]) -> int:
    return sum(size * nodes for size, nodes in blocks.items())


def _remove_devices(blocks: Mapping[int, int], devices: int) -> dict[int, int]:
    """Return the free blocks after removing `devices` devices, smallest blocks first."""
    assert 0 <= devices <= _devices(blocks), "not enough free devices"
    left = dict(blocks)
    for size in sorted(filter(None, blocks)):
        whole = min(blocks[size], devices // size)
        devices -= whole * size
        left[size] -= whole
        if devices and left[size]:
            left[size] -= 1
            left[size - devices] = left.get(size - devices, 0) + 1
            devices = 0
    return {size: nodes for size, nodes in sorted(left.items()) if nodes > 0}
