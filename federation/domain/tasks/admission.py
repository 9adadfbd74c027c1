"""Where round trips are bounded from: a place that can be known, or the spec is refused.

A misspelt origin would be a pair that nobody ever measures, and the task would wait for ever.
"""

from collections.abc import Mapping

from federation.domain.regions.registry import RegionRecord
from intertie.errors import IntertieError, invalid
from intertie.model.inputs import items_of
from intertie.model.position import parse_position
from intertie.model.spec import HERE, TaskSpec
from intertie.model.states import RegionState
from intertie.model.tags import suggestion


def origin_error(spec: TaskSpec, records: Mapping[str, RegionRecord]) -> IntertieError | None:
    """Why a spec is refused: its `latency.origin` is no region, or one that is gone for good."""
    if spec.latency is None or not spec.latency.origin or parse_position(spec.latency.origin):
        return None
    if spec.latency.origin == HERE:
        return None if spec.latency.measured else _not_measured()
    known = tuple(r.id for r in records.values() if r.state is not RegionState.REMOVED)
    origin = spec.latency.origin
    if origin in known:
        return None
    return invalid(
        "latency.origin",
        f"the federation has no region {origin[:60]!r}{suggestion(origin, known)}",
        remedy="Name a region of `intertie region list`.",
    )


def unknown_region_warnings(spec: TaskSpec, records: Mapping[str, RegionRecord]) -> tuple[str, ...]:
    """Return a warning for each unknown region in a spec. It is no error: it may yet join."""
    placement = spec.placement
    fields = {
        "placement.only": placement.only,
        "placement.never": placement.never,
        "placement.prefer": placement.prefer,
    } | {f"{field}.at": item.at for field, item in items_of(spec)}
    return tuple(
        f"{field}: unknown region {region!r}{suggestion(region, records)}"
        for field, regions in fields.items()
        for region in regions
        if region not in records
    )


def _not_measured() -> IntertieError:
    return invalid(
        "latency.measured",
        "is empty, and only the client can measure from here",
        remedy="Submit with the intertie command or library, or name a region as latency.origin.",
    )
