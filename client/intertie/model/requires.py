"""Requirements on node tags, such as `long_run`, `interconnect>=nvlink`, `deployment in (vm)`.

A requirement is one comparison, and a node must satisfy all requirements of a task. Comparisons are
type-checked: an unknown tag, an unknown value or an ordering of unordered values makes the spec
invalid.
"""

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache

from intertie.base.values import Value
from intertie.model.tags import TAGS, Choice, Flag, Level, Number, Tag, Word, suggestion

MAX_CHARS = 1_000
_SYNTAX = re.compile(
    r"\s*+(?P<name>[a-z][a-z0-9_]*)\s*+"
    r"(?:(?P<op>>=|<=|==|!=|>|<|=)\s*(?P<value>[A-Za-z0-9_.+-]+)"
    r"|in\s*\(\s*(?P<words>[A-Za-z0-9_.+-]+(?:\s*,\s*[A-Za-z0-9_.+-]+)*)\s*\))?\s*"
)
_ORDER = frozenset({">=", "<=", ">", "<"})
_NUMBER = re.compile(r"[0-9]+(?:\.[0-9]+)?")


IMAGES = "images"
DEVICE_IMAGES = "device_images"
BUILD_LAYERS = "build_layers"
CONDA_BUILDS = "conda_builds"
PYTHON_BUILDS = "python_builds"
SERVICES = "services"
LINKS = "links"
BUCKET_MOUNTS = "bucket_mounts"
INPUT_SPACE = "input_space"
OWN_LOOPBACK = "task_network!=host"
PRIVATE_GANG = "gang_network==filtered"
SANDBOX = "task_isolation>=sandbox"
NETWORK_NAMESPACES = "network_namespaces"
INTERNET = "task_network in (filtered, host)"
OWN_PORTS = "shared_ports==false"
SHARED_DIRECTORIES = "gang_directories>=shared"
GANG_NETWORK = "gang_network!=none"
"""The requirements that other fields of a task imply."""


def accepts_guests(tags: Mapping[str, str]) -> bool:
    """Return whether a node with these tags runs the federation's tasks."""
    return tags.get("guests") != "false"


class Requirement(Value, frozen=True):
    """One comparison. `op` is one of `>= <= > < == !=`, or `in` with one or more values."""

    name: str
    op: str
    values: tuple[str, ...]

    def __str__(self) -> str:
        if self.op == "in":
            return f"{self.name} in ({', '.join(self.values)})"
        return f"{self.name}{self.op}{self.values[0]}"

    def is_satisfied_by(self, tags: Mapping[str, str]) -> bool:
        """Return whether the tags satisfy the requirement. A missing tag has its default."""
        have = tags.get(self.name, TAGS[self.name].default)
        if have is None:
            return False
        if self.op == "in":
            return _is_one_of(self.name, have, self.values)
        return _compare(self.name, have, self.op, self.values[0])


def requirement_error(text: str) -> str:
    """Return the error in a requirement, or "" if it is valid."""
    if len(text) > MAX_CHARS:
        return f"is longer than {MAX_CHARS} characters"
    match = _SYNTAX.fullmatch(text)
    if match is None:
        return (
            f"{text[:80]!r} is not a valid requirement; use NAME, NAME>=VALUE or NAME in (VALUE, "
            "VALUE)"
        )
    name, tag = match["name"], TAGS.get(match["name"])
    if tag is None:
        return f"unknown tag {name}{suggestion(name, TAGS)}"
    parsed = _from_match(match)
    if parsed.op in _ORDER and not isinstance(tag.type, Level | Number):
        return f"the values of {name} are not ordered; use ==, != or in"
    return next(
        (problem for value in parsed.values if (problem := _value_error(name, tag, value))), ""
    )


def satisfies_requirements(texts: Sequence[str], tags: Mapping[str, str]) -> bool:
    """Return whether the tags satisfy all requirements. An invalid requirement is not satisfied."""
    return not texts or _satisfies_all(tuple(texts), tuple(tags.items()))


@lru_cache(maxsize=1024)
def _satisfies_all(texts: tuple[str, ...], items: tuple[tuple[str, str], ...]) -> bool:
    """Cached because each variant of a task repeats the list, for each kind of node."""
    tags = dict(items)
    return all(
        not _cached_error(text) and parse_requirement(text).is_satisfied_by(tags) for text in texts
    )


@lru_cache(maxsize=4096)
def _cached_error(text: str) -> str:
    return requirement_error(text)


@lru_cache(maxsize=4096)
def parse_requirement(text: str) -> Requirement:
    """Parse a requirement.

    Raises:
        ValueError: The requirement is invalid.
    """
    match = _SYNTAX.fullmatch(text)
    problem = requirement_error(text)
    if problem or match is None:
        raise ValueError(problem)
    return _from_match(match)


def _from_match(match: re.Match[str]) -> Requirement:
    if match["words"]:
        allowed = tuple(value.strip() for value in match["words"].split(","))
        return Requirement(match["name"], "in", allowed)
    if match["op"]:
        op = "==" if match["op"] == "=" else match["op"]
        return Requirement(match["name"], op, (match["value"],))
    return Requirement(match["name"], "==", ("true",))


def _value_error(name: str, tag: Tag, value: str) -> str:
    match tag.type:
        case Flag():
            known: tuple[str, ...] = ("true", "false")
        case Choice(values=allowed):
            known = allowed
        case Level() as level:
            known = level.values
        case Number(unit="version"):
            return "" if _NUMBER.fullmatch(value) else f"{name} must be a version such as 9.0"
        case Number(unit=unit):
            fits = _NUMBER.fullmatch(value)
            return "" if fits else f"{name} must be a number of {unit}, for example {name}>=100"
        case Word():
            return ""
    if value in known:
        return ""
    return f"{name} must be one of {', '.join(known)}, not {value}{suggestion(value, known)}"


@lru_cache(maxsize=4096)
def _is_one_of(name: str, have: str, values: tuple[str, ...]) -> bool:
    """Cached because the list can be long, and is tried for each variant on each kind of node."""
    return any(_compare(name, have, "==", value) for value in values)


def _compare(name: str, have: str, op: str, need: str) -> bool:
    left, right = _sort_keys(TAGS[name].type, have, need)
    if left is None or right is None:
        return False
    if op in ("==", "!="):
        return (left == right) == (op == "==")
    assert not isinstance(left, str), "validation rejects ordering of unordered values"
    assert not isinstance(right, str), "validation rejects ordering of unordered values"
    return {">=": left >= right, "<=": left <= right, ">": left > right, "<": left < right}[op]


def _sort_keys(
    type_: object, have: str, need: str
) -> tuple[float | str | None, float | str | None]:
    match type_:
        case Level() as level:
            return level.rank(have), level.rank(need)
        case Number():
            return parse_number(have), parse_number(need)
    return have, need


def parse_number(text: str) -> float | None:
    """Return the value of a numeric tag, or None if it is not a plain decimal number."""
    return float(text) if _NUMBER.fullmatch(text) else None
