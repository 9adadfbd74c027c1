"""Load the built-in log rules and an operator's rules file.

docs/tasks/failures.md has the format.
"""

import re
import tomllib
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Annotated

import msgspec

from intertie.base.text_input import decode_text
from intertie.base.values import Value
from intertie.errors import invalid
from intertie.model.states import FailureClass

BUILT_IN = Path(__file__).with_name("rules.toml")
RECLAIM = "RECLAIM"
"""The class of a preemption notice. It is not a failure class, because the task did not fail."""
_CLASSES = (*FailureClass, RECLAIM)
_TOKEN = re.compile(r"\\.|\[(?:\\.|[^\]])+\]|[*+]")
"""An escape, a character class, or a repetition outside of both."""
_LIMITS = {"*": "{0,100}", "+": "{1,100}"}

Patterns = tuple[re.Pattern[str], ...]


class LogRule(Value, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One `[[rule]]` table. docs/tasks/failures.md describes the fields."""

    class_name: str = msgspec.field(name="class")
    confidence: Annotated[float, msgspec.Meta(gt=0, le=1)]
    patterns: str
    summary: Annotated[str, msgspec.Meta(max_length=200)] = ""
    action: Annotated[str, msgspec.Meta(max_length=200)] = ""
    symptom: bool = False
    killed: bool = False


class _File(Value, frozen=True, forbid_unknown_fields=True):
    rule: tuple[LogRule, ...] = ()
    ignore: str = ""
    progress: str = ""


@dataclass(frozen=True, slots=True)
class RuleSet:
    """Rules with their compiled patterns, which match lowercase text."""

    rules: tuple[tuple[LogRule, Patterns], ...] = ()
    ignore: Patterns = ()
    progress: Patterns = ()


def load_rules(operator_file: str = "") -> RuleSet:
    """Return the operator's rules, if there are any, followed by the built-in ones.

    Raises:
        IntertieError: INVALID_FIELD if the file cannot be read or is invalid.
    """
    own = _read(Path(operator_file)) if operator_file else RuleSet()
    built_in = _built_in_rules()
    return RuleSet(
        own.rules + built_in.rules, own.ignore + built_in.ignore, own.progress + built_in.progress
    )


@cache
def _built_in_rules() -> RuleSet:
    return _read(BUILT_IN)


def _read(path: Path) -> RuleSet:
    try:
        file = msgspec.convert(tomllib.loads(decode_text(path.read_bytes(), str(path))), _File)
        for rule in file.rule:
            if rule.class_name not in _CLASSES:
                raise ValueError(f"class {rule.class_name!r} is not one of {', '.join(_CLASSES)}")
        rules = tuple((rule, _compile(rule.patterns)) for rule in file.rule)
        return RuleSet(rules, _compile(file.ignore), _compile(file.progress))
    except (OSError, ValueError, msgspec.ValidationError) as exc:
        raise invalid("rules", f"{path}: {exc}") from None


def _compile(lines: str) -> Patterns:
    """Lowercase the patterns, which is much faster than re.IGNORECASE, and limit `*` and `+`.

    Without the limit, a task could print a line that blocks the agent for minutes.
    """
    patterns = []
    for line in filter(str.strip, lines.splitlines()):
        lowercase = re.sub(r"(\\.|\(\?P)|[A-Z]", lambda found: found[1] or found[0].lower(), line)
        bounded = _TOKEN.sub(lambda found: _LIMITS.get(found[0], found[0]), lowercase)
        try:
            patterns.append(re.compile(bounded.lstrip(), re.MULTILINE))
        except re.error as exc:
            raise ValueError(f"pattern {line!r} is not a regular expression: {exc}") from None
    return tuple(patterns)
