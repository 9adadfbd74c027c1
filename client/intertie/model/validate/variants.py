"""Validation of the names and speeds of variants, and of their conflicts with other fields."""

import re

from intertie.model.spec import CheckpointSpec, Resources, TaskSpec
from intertie.model.units import format_millis
from intertie.model.uris import VARIABLE
from intertie.model.validate.limits import MAX_BYTES
from intertie.model.validate.violations import Violations
from intertie.model.variants import VARIANT_VARIABLE, with_variant

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,39}")
_MAX_SPEED = 1_000_000


def check_variants(spec: TaskSpec, violations: Violations) -> None:
    """Check what only variants have. Their overrides are checked like the task's own fields."""
    if not spec.run.variants:
        return
    reserved = {*spec.run.secrets, *(parameter.name for parameter in spec.matrix)}
    names = {str(i) for i, variant in enumerate(spec.run.variants) if not variant.name}
    for i, variant in enumerate(spec.run.variants):
        field = f"run.variants[{i}]"
        if variant.name and not _NAME.fullmatch(variant.name):
            violations.add(f"{field}.name", "must be up to 40 letters, digits and ._-")
        elif variant.name and variant.name in names:
            violations.add(f"{field}.name", f"another variant is also called {variant.name}")
        names.add(variant.name)
        for name in sorted(reserved.intersection(variant.env)):
            message = "is also set in run.secrets or matrix; remove one"
            violations.contradiction(f"{field}.env.{name[:80]}", message)
        if not 0 <= variant.speed <= _MAX_SPEED:
            violations.add(f"{field}.speed", "must be between 0.001 and 1000")
        elif variant.speed:
            _check_timeout(f"{field}.speed", with_variant(spec, i), violations)
    if spec.checkpoint is not None and spec.checkpoint.portable:
        _check_portable(spec, spec.checkpoint, violations)


def smallest_disk(spec: TaskSpec) -> tuple[str, int]:
    """Return the field and the size in bytes of the smallest disk that a run can get."""
    disks = [
        (f"run.variants[{i}].resources.disk", _max_disk(variant.resources))
        for i, variant in enumerate(spec.run.variants)
        if variant.resources is not None
    ]
    if not disks or len(disks) < len(spec.run.variants):
        disks.append(("resources.disk", _max_disk(spec.resources)))
    return min(disks, key=lambda disk: disk[1])


def _max_disk(resources: Resources) -> int:
    """With accelerators, an unstated disk grows to hold the task's files."""
    return (resources.disk or MAX_BYTES) if resources.can_grow else resources.filled().disk


def _check_timeout(field: str, resolved: TaskSpec, violations: Violations) -> None:
    if resolved.estimate is not None and 0 < resolved.total_timeout < resolved.estimate.duration:
        violations.contradiction(
            field,
            f"a run would take {format_millis(resolved.estimate.duration)}, but run.timeout is "
            f"{format_millis(resolved.run.timeout)}",
            remedy="Raise run.timeout, or remove the variant.",
        )


def _check_portable(spec: TaskSpec, checkpoint: CheckpointSpec, violations: Violations) -> None:
    varying = {VARIANT_VARIABLE}.union(*(variant.env for variant in spec.run.variants))
    if used := varying.intersection(VARIABLE.findall(checkpoint.uri)):
        violations.contradiction(
            "checkpoint.uri",
            f"uses {min(used)[:80]}, so one variant would not find the snapshots of another",
            remedy="Use one URI for all variants, or remove checkpoint.portable.",
        )
