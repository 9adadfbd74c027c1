"""Read and write policy files and their test cases, and provide the JSON Schema.

Errors include the line and field path. `intertie.rules.residency` evaluates the rules.
"""

from pathlib import Path
from typing import Any

import yaml

from intertie.base.text_input import read_bytes
from intertie.base.values import Value
from intertie.errors import Reason, error, invalid
from intertie.formats.converter import load_value, located_errors
from intertie.formats.strictyaml import YamlNode, parse, to_python
from intertie.formats.taskschema import DRAFT
from intertie.model.spec import DataItem, Residency, TransferBasis
from intertie.model.tags import suggestion
from intertie.model.validate.iso3166 import place_error
from intertie.rules.residency import (
    Hop,
    OnDeny,
    Policy,
    ResidencyDecision,
    build_constraints,
    check_egress,
    decide,
)
from intertie.rules.residency.parser import read_policy


def load_policy(path: Path) -> Policy:
    """Read and validate a policy file.

    Raises:
        IntertieError: NOT_FOUND if the file cannot be read; see also `parse_policy`.
    """
    return parse_policy(read_bytes(path), str(path))


def parse_policy(data: bytes, source: str = "policy.yaml") -> Policy:
    """Parse a policy from YAML. `source` names the file in errors.

    Raises:
        CallerError: The policy is invalid. Lists every error with its line and field path.
    """
    root = parse(data, source)
    with located_errors(root, source):
        return read_policy(to_python(root, _as_typed))


def dump_policy(policy: Policy) -> str:
    """Serialize a policy as YAML that `parse_policy` reads back unchanged."""
    fields = policy.to_fields()
    del fields["type"]
    return yaml.safe_dump(fields, sort_keys=False, allow_unicode=True, width=100)


def _as_typed(node: YamlNode) -> str | None:
    """Every value of a policy is a text, also `reference: 2016`."""
    return None if node.value is None else node.typed


# --- cases ---------------------------------------------------------------------------------------


class Case(Value, frozen=True, kw_only=True):
    """A policy test case: a task placement or a data transfer, and the expected verdict.

    With `place`, the case checks whether a task with these constraints and data from `source` may
    run there. Without it, the case checks whether a task's data may move from `source` to `to`.
    `expect` is `allowed` or `refused`. `rule`, if set, must be the deciding rule. `day` is the date
    of the evaluation.
    """

    expect: str
    name: str = ""
    place: str = ""
    source: str = ""
    to: str = ""
    within: tuple[str, ...] = ()
    not_within: tuple[str, ...] = ()
    data_class: str = ""
    basis: str = ""
    reference: str = ""
    basis_expires: str = ""
    rule: str = ""
    day: str = ""


class Cases(Value, frozen=True, kw_only=True):
    """A file of test cases. `day` is the default evaluation date."""

    cases: tuple[Case, ...]
    day: str = ""


class CaseResult(Value, frozen=True):
    """A test case and its verdict."""

    number: int
    case: Case
    ruling: ResidencyDecision

    @property
    def passed(self) -> bool:
        """Whether the verdict, and the rule if the case names one, are as expected."""
        verdict = "allowed" if self.ruling.allowed else "refused"
        rule_matches = not self.case.rule or self.case.rule == self.ruling.rule
        return verdict == self.case.expect and rule_matches


def load_cases(path: Path) -> Cases:
    """Read and validate a file of test cases.

    Raises:
        IntertieError: INVALID_FIELD if a test case is invalid.
    """
    cases = load_value(path, Cases)
    for i, case in enumerate(cases.cases):
        if case.expect not in ("allowed", "refused"):
            message = (
                f"{path}: cases[{i}].expect: must be allowed or refused, not {case.expect[:40]!r}."
            )
            raise error(Reason.INVALID_FIELD, message)
        if not case.place and not (case.source and case.to):
            message = f"{path}: cases[{i}]: set either place, or both source and to."
            raise error(Reason.INVALID_FIELD, message)
    return cases


def evaluate_cases(policy: Policy, cases: Cases, today: str) -> list[CaseResult]:
    """Evaluate the cases in order. `today` (YYYY-MM-DD) applies to cases without a date.

    Raises:
        IntertieError: INVALID_FIELD for an unknown zone, place or data class.
    """
    for i, case in enumerate(cases.cases):
        _check_names(f"cases[{i}]", policy, case)
    return [
        CaseResult(number, case, _ruling(policy, case, case.day or cases.day or today))
        for number, case in enumerate(cases.cases, 1)
    ]


def _check_names(field: str, policy: Policy, case: Case) -> None:
    """Reject unknown names. The policy refuses them, so a typo could make a case pass."""
    zones, classes = tuple(zone.name for zone in policy.zones), dict(policy.data_classes)
    for area in (*case.within, *case.not_within):
        if area not in zones and place_error(area):
            raise invalid(field, f"unknown zone or place {area!r}{suggestion(area, zones)}")
    for place in (case.place, case.source, case.to):
        if place and (problem := place_error(place)):
            raise invalid(field, problem)
    if case.data_class and case.data_class not in classes:
        hint = suggestion(case.data_class, classes)
        raise invalid(field, f"unknown data class {case.data_class!r}{hint}")


def _ruling(policy: Policy, case: Case, day: str) -> ResidencyDecision:
    basis = TransferBasis(basis=case.basis, reference=case.reference, expires=case.basis_expires)
    residency = Residency(
        within=case.within,
        not_within=case.not_within,
        data_class=case.data_class,
        transfer_basis=basis,
    )
    if not case.place:
        return check_egress(
            policy, build_constraints(residency), case.source, [Hop("reader", case.to)], day
        )
    items = (DataItem(name="data", at=(case.source,)),) if case.source else ()
    return decide(policy, build_constraints(residency, items), case.place, day)


# --- schema --------------------------------------------------------------------------------------

_AREAS = {
    "description": "Zones, or paths such as DE or CN/CN-JS/suzhou-park.",
    "anyOf": [{"type": "string"}, {"type": "array", "items": {"type": "string"}}],
}


def policy_schema() -> dict[str, Any]:
    """Return the JSON Schema of policy files, which `intertie task schema policy` prints."""
    name = {"type": "string", "pattern": "^[a-z][a-z0-9_-]{0,62}$"}
    text = {"type": "string"}
    rule = {
        "type": "object",
        "description": "An allowed transfer. Transfers that match no rule are refused.",
        "additionalProperties": False,
        "required": ["name", "data", "from", "to"],
        "properties": {
            "name": name,
            "data": {**_AREAS, "description": "Data classes."},
            "from": {**_AREAS, "description": "Source of the data; * matches all."},
            "to": {**_AREAS, "description": "Allowed destinations; * matches all."},
            "except": {**_AREAS, "description": "Destinations excluded from `to`."},
            "basis": {**_AREAS, "description": "The task must declare one of these legal bases."},
            "reference": {**text, "description": "The law or contract that supports this rule."},
            "expires": {**text, "description": "Last valid day, for example 2027-12-31."},
        },
    }
    return {
        "$schema": DRAFT,
        "$id": "urn:intertie:schema:policy",
        "title": "Intertie residency policy",
        "type": "object",
        "additionalProperties": False,
        "properties": {
            "type": {"const": "intertie.policy/v1"},
            "description": text,
            "zones": {"type": "object", "additionalProperties": _AREAS},
            "on_deny": {"enum": [choice.value for choice in OnDeny], "default": "keep"},
            "data_classes": {"type": "object", "additionalProperties": text},
            "transfers": {"type": "array", "items": rule},
        },
    }
