"""Parses and validates a policy from the fields of a policy file or from stored bytes.

A zone may refer to zones defined before it, and the parser expands them to paths. The SDK parses
the YAML text.
"""

import json
import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any

from intertie.errors import IntertieError, Reason, invalid
from intertie.model.jurisdiction import ZONE
from intertie.model.tags import suggestion
from intertie.model.validate.iso3166 import countries, place_error
from intertie.model.validate.violations import Violations
from intertie.rules.residency.policy import (
    ANYWHERE,
    EMPTY_POLICY,
    TYPE,
    OnDeny,
    Policy,
    TransferRule,
    Zone,
)

MAX_PATHS, MAX_RULES = 20_000, 5_000
_DAY = re.compile(r"[0-9]{4}-(0[1-9]|1[0-2])-(0[1-9]|[12][0-9]|3[01])")
_NAME = re.compile(r"[a-z][a-z0-9_-]{0,62}")
_TOP = ("type", "description", "on_deny", "zones", "data_classes", "transfers")
_RULE = ("name", "data", "from", "to", "except", "basis", "reference", "expires")
_LISTS = ("data", "from", "to", "except", "basis")
_ZONE_REMEDY = "Use paths such as DE or CN/CN-JS, or zones defined earlier in the file."


def read_policy(fields: object) -> Policy:
    """Build a policy from parsed YAML or JSON. Raises one CallerError with all violations."""
    violations = Violations()
    policy = _Parser(violations).parse(fields)
    violations.raise_if_any()
    return policy


@lru_cache(maxsize=8)
def decode_policy(data: bytes) -> Policy:
    """Decode canonical JSON. Empty input is the empty policy. Raises INVALID_FIELD if invalid."""
    if not data:
        return EMPTY_POLICY
    try:
        policy = _Parser(Violations(limit=1)).parse(json.loads(data))
    except (ValueError, RecursionError, IntertieError) as exc:
        remedy = "If a newer version wrote it, upgrade the side that refused it."
        raise invalid("policy", f"is not a valid policy: {exc}", remedy=remedy) from None
    if policy.canonical != data:
        raise invalid("policy", "is not in its canonical form")
    return policy


class _Parser:
    """Parses one policy. The result is meaningless if any violation was recorded."""

    def __init__(self, violations: Violations) -> None:
        self._violations = violations
        self._zones: dict[str, tuple[str, ...]] = {}
        self._classes: dict[str, str] = {}
        self._path_count = 0

    def parse(self, fields: object) -> Policy:
        top = self._mapping("", fields, _TOP)
        if top.get("type", TYPE) != TYPE:
            self._violations.add("type", f"must be {TYPE}")
        for name, value in self._items("zones", top.get("zones")):
            self._parse_zone(name, value)
        for name, value in self._items("data_classes", top.get("data_classes")):
            self._check_name(f"data_classes.{name}", name)
            self._classes[name] = self._string(f"data_classes.{name}", value)
        return Policy(
            zones=tuple(Zone(name, paths) for name, paths in sorted(self._zones.items())),
            data_classes=tuple(sorted(self._classes.items())),
            rules=self._parse_rules(top.get("transfers")),
            description=self._string("description", top.get("description", "")),
            on_deny=self._on_deny(top.get("on_deny", OnDeny.KEEP.value)),
        )

    def _on_deny(self, value: object) -> OnDeny:
        choices = tuple(choice.value for choice in OnDeny)
        if isinstance(value, str) and value in choices:
            return OnDeny(value)
        hint = suggestion(str(value)[:80], choices)
        self._violations.add("on_deny", f"must be one of {', '.join(choices)}{hint}")
        return OnDeny.KEEP

    def _parse_zone(self, name: str, value: object) -> None:
        where = f"zones.{name[:80]}"
        if not ZONE.fullmatch(name):
            self._violations.add(
                where, "a zone name may contain letters, digits and -, like EU or suzhou-park"
            )
        paths: list[str] = []
        for i, text in enumerate(self._strings(where, value)):
            if len(paths) > MAX_PATHS:
                break
            if text in self._zones:
                paths += self._zones[text]
            elif problem := self._path_error(text):
                self._violations.add(f"{where}[{i}]", problem, remedy=_ZONE_REMEDY)
            else:
                paths.append(text)
        if not paths:
            self._violations.add(where, "must list at least one path")
        if name in countries() and any(path.split("/")[0] != name for path in paths):
            self._violations.add(
                where,
                (f"{name} is an ISO 3166-1 country code, so the zone must be within that country"),
            )
        if self._path_count + len(paths) > MAX_PATHS:
            self._violations.too_large(where, f"the limit is {MAX_PATHS} paths in all zones")
            return
        self._zones[name] = tuple(dict.fromkeys(paths))
        self._path_count += len(paths)

    def _path_error(self, text: str) -> str:
        problem = place_error(text)
        return f"{problem}{suggestion(text, self._zones)}" if problem else ""

    def _parse_rules(self, value: object) -> tuple[TransferRule, ...]:
        if value is None:
            return ()
        if not isinstance(value, list):
            self._violations.add("transfers", "must be a list of rules")
            return ()
        if len(value) > MAX_RULES:
            self._violations.too_large("transfers", f"the limit is {MAX_RULES} rules")
            return ()
        rules = [self._parse_rule(f"transfers[{i}]", item) for i, item in enumerate(value)]
        seen: set[str] = set()
        for i, rule in enumerate(rules):
            if rule.name in seen:
                self._violations.add(
                    f"transfers[{i}].name", f"the rule name {rule.name!r} is already used"
                )
            seen.add(rule.name)
        return tuple(rules)

    def _parse_rule(self, where: str, value: object) -> TransferRule:
        fields = self._mapping(where, value, _RULE)
        lists = {n: self._strings(f"{where}.{n}", fields.get(n, [])) for n in _LISTS}
        name = self._string(f"{where}.name", fields.get("name", ""))
        self._check_name(f"{where}.name", name)
        for required in ("data", "from", "to"):
            if not lists[required]:
                self._violations.add(
                    f"{where}.{required}", "is required; transfers without a rule are denied"
                )
        for i, data_class in enumerate(lists["data"]):
            if data_class not in self._classes:
                hint = suggestion(data_class, self._classes)
                message = f"unknown data class {data_class[:80]!r}{hint}"
                self._violations.add(
                    f"{where}.data[{i}]", message, remedy="Define it in data_classes."
                )
        for field in ("from", "to", "except"):
            for i, area in enumerate(lists[field]):
                self._check_area(f"{where}.{field}[{i}]", area, allow_wildcard=field != "except")
        for i, basis in enumerate(lists["basis"]):
            self._check_name(f"{where}.basis[{i}]", basis)
        expires = self._string(f"{where}.expires", fields.get("expires", ""))
        if expires and not _DAY.fullmatch(expires):
            self._violations.add(
                f"{where}.expires", f"{expires[:40]!r} is not a date such as 2027-12-31"
            )
        return TransferRule(
            name=name,
            data_classes=lists["data"],
            source=lists["from"],
            to=lists["to"],
            outside=lists["except"],
            bases=lists["basis"],
            reference=self._string(f"{where}.reference", fields.get("reference", "")),
            expires=expires,
        )

    def _check_area(self, where: str, area: str, *, allow_wildcard: bool) -> None:
        if area in self._zones or (allow_wildcard and area == ANYWHERE):
            return
        problem = self._path_error(area)
        if problem:
            self._violations.add(where, f"neither a zone nor a jurisdiction path: {problem}")

    def _mapping(self, where: str, value: object, known: tuple[str, ...]) -> Mapping[str, Any]:
        if not isinstance(value, dict):
            self._violations.add(where or "policy", "must be a mapping")
            return {}
        for name in value:
            if name not in known:
                below = f"{where}.{name}" if where else str(name)
                message = f"unknown field{suggestion(str(name), known)}"
                self._violations.add(below[:200], message, Reason.UNKNOWN_FIELD)
        return value

    def _items(self, where: str, value: object) -> Iterable[tuple[str, object]]:
        if value is None:
            return ()
        if not isinstance(value, dict):
            self._violations.add(where, "must be a mapping")
            return ()
        return [(str(name), inner) for name, inner in value.items()]

    def _strings(self, where: str, value: object) -> tuple[str, ...]:
        items = value if isinstance(value, list) else [value]
        strings = [item for item in items if isinstance(item, str)]
        if len(strings) < len(items):
            self._violations.add(where, "must be a list of strings")
        return tuple(strings)

    def _string(self, where: str, value: object) -> str:
        if isinstance(value, str):
            return value
        self._violations.add(where, "must be a string")
        return ""

    def _check_name(self, where: str, name: str) -> None:
        if not _NAME.fullmatch(name):
            self._violations.add(where, f"{name[:80]!r} is not a valid name (a-z, 0-9, - and _)")
