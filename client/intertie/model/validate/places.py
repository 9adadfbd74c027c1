"""Validation of `residency`, `placement` and `latency`."""

import re
from collections.abc import Sequence

from intertie.model.jurisdiction import ZONE, covering
from intertie.model.names import REGION
from intertie.model.position import parse_position
from intertie.model.spec import HERE, Latency, Objective, Residency, RunSpec, TaskSpec
from intertie.model.validate import limits
from intertie.model.validate.iso3166 import place_error
from intertie.model.validate.requests import node_ids
from intertie.model.validate.task import check_duration
from intertie.model.validate.violations import Violations

MAX_REFERENCE = 1_000
_NAME = re.compile(r"[a-z][a-z0-9_-]{0,62}")
_NODE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,252}")
_DAY = re.compile(r"[0-9]{4}-(0[1-9]|1[0-2])-(0[1-9]|[12][0-9]|3[01])")
_DEFAULT = TaskSpec(run=RunSpec())
"""Most specs share these default objects, so an identity check can skip their validation."""


def check_places(spec: TaskSpec, violations: Violations) -> None:
    """Check `residency`, `placement` and `latency`. Zone names are checked with the policy."""
    for i, region in enumerate(spec.accept_writers):
        if not REGION.fullmatch(region):
            violations.add(f"accept_writers[{i}]", f"{region[:80]!r} is not a valid region ID")
    if spec.residency is not _DEFAULT.residency:
        _check_residency(spec.residency, violations)
    if spec.placement is not _DEFAULT.placement:
        _check_placement(spec, violations)
        _check_nodes(spec, violations)
    if spec.latency is not None:
        _check_latency(spec.latency, spec.objective, violations)
    elif spec.objective is Objective.LATENCY:
        remedy = "Add `latency: {origin: here}`, or name a region as the origin."
        violations.add("latency.origin", "is required by `objective: latency`", remedy=remedy)


def _check_residency(residency: Residency, violations: Violations) -> None:
    _check_names(residency, violations)
    valid = _check_paths("residency.within", residency.within, violations)
    valid &= _check_paths("residency.not_within", residency.not_within, violations)
    if not valid:
        return
    for i, area in enumerate(residency.within):
        excluded = covering(residency.not_within, area)
        if excluded:
            violations.contradiction(
                f"residency.within[{i}]",
                f"{area} is inside {excluded}, which residency.not_within excludes",
            )


def _check_names(residency: Residency, violations: Violations) -> None:
    """Check only the syntax. The policy defines which names exist."""
    basis = residency.transfer_basis
    named = {"data_class": residency.data_class, "transfer_basis.basis": basis.basis}
    for field, name in named.items():
        if name and not _NAME.fullmatch(name):
            violations.add(
                f"residency.{field}", f"{name[:80]!r} is not a valid name (a-z, 0-9, - and _)"
            )
    if len(basis.reference) > MAX_REFERENCE:
        violations.too_large(
            "residency.transfer_basis.reference", f"the limit is {MAX_REFERENCE} characters"
        )
    if basis.expires and not _DAY.fullmatch(basis.expires):
        message = f"{basis.expires[:40]!r} is not a date such as 2027-12-31"
        violations.add("residency.transfer_basis.expires", message)
    if (basis.reference or basis.expires) and not basis.basis:
        violations.contradiction(
            "residency.transfer_basis", "basis is required with reference or expires"
        )


def _check_paths(field: str, paths: Sequence[str], violations: Violations) -> bool:
    valid = True
    for i, path in enumerate(paths):
        if ZONE.fullmatch(path):
            continue  # a country or a zone; the federation checks it against the policy
        problem = place_error(path)
        if problem:
            valid = False
            violations.add(
                f"{field}[{i}]", problem, remedy="Use a path such as DE/DE-HE/fra1, or a zone name."
            )
    return valid


def _check_latency(latency: Latency, objective: Objective, violations: Violations) -> None:
    """Check only the syntax. The federation checks that the origin region exists."""
    origin = latency.origin
    if not origin:
        message = "is required: use a region ID, latitude,longitude, or here"
        violations.add("latency.origin", message)
    elif parse_position(origin) is not None:
        if not latency.allow_estimated:
            message = f"the latency from {origin[:40]} cannot be measured, only estimated"
            remedy = "Set latency.allow_estimated, or use origin: here to measure from the client."
            violations.add("latency.origin", message, remedy=remedy)
    elif not REGION.fullmatch(origin):
        message = f"{origin[:80]!r} is not a region ID, latitude,longitude, or here"
        violations.add("latency.origin", message)
    _check_measurements(latency, violations)
    if latency.max_rtt < 0 or not (latency.max_rtt or objective is Objective.LATENCY):
        message = "is required" if latency.max_rtt == 0 else "must not be negative"
        violations.add(
            "latency.max_rtt", f"{message}: set the maximum round-trip time, for example 40ms"
        )
    elif latency.max_rtt > limits.MAX_RTT_MS:
        message = f"{latency.max_rtt} ms exceeds the limit of {limits.MAX_RTT_MS} ms"
        violations.add(
            "latency.max_rtt",
            message,
            remedy="Remove latency if any round-trip time is acceptable.",
        )


def _check_measurements(latency: Latency, violations: Violations) -> None:
    """Check the client's measurements. Lookups rely on their order."""
    measured = latency.measured
    if measured and latency.origin != HERE:
        violations.contradiction("latency.measured", "is only allowed with latency.origin: here")
    for i, rtt in enumerate(measured):
        if not REGION.fullmatch(rtt.region):
            message = f"{rtt.region[:80]!r} is not a valid region ID"
            violations.add(f"latency.measured[{i}].region", message)
        elif i and rtt.region <= measured[i - 1].region:
            violations.add(
                f"latency.measured[{i}].region", "must be sorted by region ID without duplicates"
            )
        if not 0 <= rtt.p95 <= limits.MAX_RTT_MS:
            message = f"{rtt.p95} ms is not between 0 and {limits.MAX_RTT_MS}"
            violations.add(f"latency.measured[{i}].p95", message)


def _check_placement(spec: TaskSpec, violations: Violations) -> None:
    placement = spec.placement
    for name in ("only", "never", "prefer"):
        regions: Sequence[str] = getattr(placement, name)
        for i, region in enumerate(regions):
            if not REGION.fullmatch(region):
                violations.add(
                    f"placement.{name}[{i}]",
                    f"{region[:80]!r} is not a valid region ID (operators and zones are not "
                    "supported by this version)",
                    remedy=node_field_hint(f"placement.{name}"),
                )
    for name in ("only", "prefer"):
        for region in set(getattr(placement, name)) & set(placement.never):
            violations.contradiction(f"placement.{name}", f"{region} is also in placement.never")
    check_duration("placement.spill_after", placement.spill_after, violations)
    speeds = {variant.speed for variant in spec.run.variants}
    if placement.spill_after and not placement.prefer and len(speeds) < 2:
        violations.contradiction(
            "placement.spill_after",
            "requires at least one region in placement.prefer, or variants of different speed",
        )
    if placement.only:
        for region in sorted(set(placement.prefer) - set(placement.only)):
            violations.contradiction("placement.prefer", f"{region} is not in placement.only")


def node_field_hint(field: str) -> str:
    """Return a sentence for a user who may have written a node into a list of regions, or ""."""
    if field not in ("placement.only", "placement.never"):
        return ""
    return f"For a node of your home, use {field}_nodes."


def _check_nodes(spec: TaskSpec, violations: Violations) -> None:
    """Check only the syntax. The home knows which nodes exist."""
    placement = spec.placement
    lists = {"only_nodes": placement.only_nodes, "never_nodes": placement.never_nodes}
    for field, names in lists.items():
        for i, name in enumerate(names):
            if not _NODE_NAME.fullmatch(name):
                violations.add(
                    f"placement.{field}[{i}]",
                    f"{name[:80]!r} is not the name of a node",
                    remedy="List each node by itself, without ranges or patterns: [w1, w2].",
                )
    allowed = node_ids(placement.only_nodes)
    for node in sorted(set(allowed).intersection(node_ids(placement.never_nodes))):
        violations.contradiction("placement.only_nodes", f"{node} is also in placement.never_nodes")
    gangs = [variant.gang or spec.gang for variant in spec.run.variants] or [spec.gang]
    needed = min(gang.nodes if gang else 1 for gang in gangs)
    if 0 < len(allowed) < needed:
        message = f"names {len(allowed)} of the {needed} nodes that gang.nodes asks for"
        violations.contradiction("placement.only_nodes", message)
