"""Compatibility of specs with the regions of 0.5, which refuse a spec with an unknown field.

No region is sent the new fields that only the federation reads. A task that still has a new field
is routed only to newer regions.
"""

from intertie.base.values import changed
from intertie.model.spec import Gang, GangDirectories, TaskSpec

PROTOCOL_OF_0_5 = 3


def spec_for_regions(spec: TaskSpec) -> TaskSpec:
    """Return a spec without the fields of 0.6 that have no effect in a region.

    It is the same for all regions, because a grant cites its digest, and outlives an upgrade.
    """
    if spec.annotations:  # Regions of 0.6.0 refuse them too.
        spec = changed(spec, annotations={})
    if spec.tolerance.reclaimable is not None:  # The assignment has the federation's decision.
        spec = changed(spec, tolerance=changed(spec.tolerance, reclaimable=None))
    if spec.gang is None and not spec.run.variants:
        return spec
    variants = tuple(changed(each, gang=_unmarked(each.gang)) for each in spec.run.variants)
    return changed(spec, gang=_unmarked(spec.gang), run=changed(spec.run, variants=variants))


def _unmarked(gang: Gang | None) -> Gang | None:
    if gang is not None and gang.directories is GangDirectories.MERGED:
        return changed(gang, directories=None)
    return gang
