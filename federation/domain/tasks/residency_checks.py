"""Checks at submission that the zones and data classes in a spec exist in the policy.

For tasks accepted under an earlier policy, `decide` denies unknown zones and classes.
"""

from collections.abc import Sequence

from intertie.model.spec import Residency, TaskSpec
from intertie.model.tags import suggestion
from intertie.model.texts import with_parents
from intertie.model.validate.iso3166 import place_error
from intertie.model.validate.violations import Violations
from intertie.rules.residency.policy import Policy

_DEFAULT_RESIDENCY = Residency()
_POLICY_REMEDY = "Run `intertie admin policy get` to list the zones and data classes."
_ZONE_REMEDY = (
    "Name countries, such as [DE, FR], or a zone from `intertie admin policy get`. "
    "An administrator defines zones with `intertie admin policy set FILE`; "
    "examples/policy.yaml defines EU."
)


def check_against(policy: Policy, spec: TaskSpec) -> None:
    """Raise one error for all unknown zones, unknown data classes and contradictory bounds."""
    residency = spec.residency
    if residency == _DEFAULT_RESIDENCY and not (spec.data or spec.model_weights):
        return
    violations = Violations()
    zones = {zone.name: zone.paths for zone in policy.zones}
    for field in ("within", "not_within"):
        for i, area in enumerate(getattr(residency, field)):
            if area not in zones and (problem := place_error(area)):
                hint = suggestion(area, zones)
                message = (
                    f"{area[:80]!r} is neither a zone of the policy nor a jurisdiction path{hint}"
                )
                violations.add(
                    f"residency.{field}[{i}]", f"{message} ({problem})", remedy=_ZONE_REMEDY
                )
    _check_classes(policy, spec, violations)
    _check_contradictions(residency, zones, violations)
    violations.raise_if_any()


def _check_classes(policy: Policy, spec: TaskSpec, violations: Violations) -> None:
    known = dict(policy.data_classes)
    named = {"residency.data_class": spec.residency.data_class}
    for field in ("data", "model_weights"):
        for i, item in enumerate(getattr(spec, field)):
            named[f"{field}[{i}].data_class"] = item.data_class
    for where, data_class in named.items():
        if data_class and data_class not in known:
            hint = suggestion(data_class, known)
            message = f"the policy has no data class {data_class[:80]!r}{hint}"
            violations.add(where, message, remedy=_POLICY_REMEDY)


def _check_contradictions(
    residency: Residency, zones: dict[str, tuple[str, ...]], violations: Violations
) -> None:
    excluded = {p for area in set(residency.not_within) for p in zones.get(area, (area,))}
    for i, area in enumerate(residency.within):
        paths: Sequence[str] = zones.get(area, (area,))
        if not any(excluded.isdisjoint(with_parents([path])) for path in paths):
            message = f"residency.not_within excludes all of {area}"
            violations.contradiction(f"residency.within[{i}]", message)
