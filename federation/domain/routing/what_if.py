"""Questions of the form "what if": the regions as they would be. Changes nothing that is real."""

from collections.abc import Mapping

from federation.domain.regions.fleet import Member
from intertie.model.lending import Quantity, WhatIfReclaim
from intertie.model.pool import LendingTerms, Summary
from intertie.residency import Policy
from intertie.values import Value, changed


class WhatIf(Value, frozen=True, kw_only=True):
    """What is supposed: regions that are down, what owners take back, another policy."""

    regions_down: frozenset[str] = frozenset()
    reclaims: tuple[WhatIfReclaim, ...] = ()
    policy: Policy | None = None

    @property
    def touched(self) -> frozenset[str]:
        """Regions that it names."""
        return self.regions_down | {reclaim.region for reclaim in self.reclaims}

    def is_about(self, region: str) -> bool:
        """Whether a region's own offer would be about another world: it knows the real policy."""
        return self.policy is not None or region in self.touched

    def unknown(self, members: Mapping[str, Member]) -> tuple[str, ...]:
        """Regions that it names and that are no members."""
        return tuple(sorted(self.touched - members.keys()))

    def idle(self, members: Mapping[str, Member]) -> tuple[str, ...]:
        """Regions that would give back devices and have none: nothing would change."""
        asked = {reclaim.region for reclaim in self.reclaims if reclaim.devices}
        summaries = ((region, members[region].summary) for region in sorted(asked))
        return tuple(r for r, s in summaries if s and not any(c.max_devices for c in s.classes))

    def members(self, real: Mapping[str, Member]) -> dict[str, Member]:
        """The members as they would be."""
        supposed = dict(real)
        for reclaim in self.reclaims:
            member = supposed.get(reclaim.region)
            if member is not None and member.summary is not None:
                summary = _without(member.summary, reclaim)
                supposed[reclaim.region] = changed(member, summary=summary)
        return supposed


NOTHING = WhatIf()


def _without(summary: Summary, taken: Quantity) -> Summary:
    """What a region would tell after its owner took so much: what is free first.

    Nodes without devices give before others. An owner's scheduler may choose otherwise; what is
    left in whole blocks is at most this.
    """
    classes, wanted = list(summary.classes), taken
    for at, c in sorted(enumerate(summary.classes), key=lambda item: item[1].max_devices):
        free = Quantity(cpu=c.free_cpu, memory=c.free_memory, devices=_devices(c.free_blocks))
        left, wanted = free.minus(wanted), wanted.minus(free)
        classes[at] = changed(
            c,
            free_cpu=left.cpu,
            free_memory=left.memory,
            free_blocks=_broken(c.free_blocks, free.devices - left.devices),
        )
    terms = summary.lending and _lending_less(summary.lending, taken)
    return changed(summary, classes=tuple(classes), lending=terms)


def _lending_less(terms: LendingTerms, taken: Quantity) -> LendingTerms:
    lent = Quantity(cpu=terms.left_cpu, memory=terms.left_memory, devices=terms.left_devices)
    left = lent.minus(taken)
    return changed(terms, left_cpu=left.cpu, left_memory=left.memory, left_devices=left.devices)


def _devices(blocks: Mapping[int, int]) -> int:
    return sum(size * nodes for size, nodes in blocks.items())


def _broken(blocks: Mapping[int, int], devices: int) -> dict[int, int]:
    """The free blocks after so many of their devices were taken, from the smallest first."""
    assert 0 <= devices <= _devices(blocks), "more is taken than there is"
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
