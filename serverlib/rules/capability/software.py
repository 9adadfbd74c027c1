"""Matches software requirements such as `cuda` or `cuda>=12.4` against installed versions.

The router applies this to region summaries, and regions apply it to nodes. A version that does not
start with a number satisfies only requirements without a version.
"""

import operator
import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache

from intertie.model.inputs import VOLUME, VOLUME_UNAVAILABLE

_CONDITION = re.compile(r"([a-z][a-z0-9_.-]*)(?: ?(>=|<=|==|>|<) ?([0-9][0-9A-Za-z.+-]*))?")
_LEADING = re.compile(r"[0-9]+(?:\.[0-9]+)*")
_NEVER = "malformed"
_Version = tuple[tuple[int, str], ...]
_COMPARISONS: Mapping[str, Callable[[_Version, _Version], bool]] = {
    ">=": operator.ge,
    "<=": operator.le,
    ">": operator.gt,
    "<": operator.lt,
    "==": operator.eq,
}


def satisfies_software(conditions: Sequence[str], software: Mapping[str, str]) -> bool:
    """Return whether all requirements are satisfied. A malformed requirement never is."""
    for name, op, need in _parse(tuple(conditions)):
        installed = installed_version(name, software)
        if installed is None or installed == VOLUME_UNAVAILABLE or op == _NEVER:
            return False
        if op and ((have := _version(installed)) is None or not _COMPARISONS[op](have, need)):
            return False
    return True


def installed_version(name: str, software: Mapping[str, str]) -> str | None:
    """Look up a name. A volume for all projects is also one for each of them."""
    if name not in software and name.startswith(VOLUME):
        name = f"{name.partition('@')[0]}@*"
    return software.get(name)


@lru_cache(maxsize=256)
def _parse(conditions: tuple[str, ...]) -> list[tuple[str, str, _Version]]:
    """Return each requirement as (name, operator, version), without the redundant ones.

    Among those with the same name and operator, the lowest and the highest version imply the rest.
    The time to check a node therefore depends on its software, not on the length of the list.
    """
    versions: defaultdict[tuple[str, str], list[_Version]] = defaultdict(list)
    for condition in conditions:
        if condition.startswith(VOLUME):
            name = condition
            op = ""
            need = ""
        elif match := _CONDITION.fullmatch(condition):
            name, op, need = match.groups("")
        else:
            name = condition
            op = _NEVER
            need = ""
        versions[name, op].append(_version(need) or ())
    return [(*key, need) for key, found in versions.items() for need in {min(found), max(found)}]


@lru_cache(maxsize=1024)
def _version(text: str) -> _Version | None:
    """Return the sort key of a version. `int` would raise for the long ones that peers can send."""
    if (match := _LEADING.match(text)) is None:
        return None
    parts = [part.lstrip("0") for part in match[0].split(".")]
    while parts and not parts[-1]:  # 12.0 equals 12.
        parts.pop()
    return tuple((len(part), part) for part in parts)
