"""Parse and evaluate the filter of ListTasks, a small subset of AIP-160.

    state = "RUNNING" AND labels.team = "vision" AND display_name != nightly

A filter consists of `=` and `!=` comparisons joined by AND. A value is a quoted string or a bare
word. A `display_name` that ends with `*` is a prefix. `create_time` is compared with `>=` or `<`
to a quoted RFC 3339 time. `any_region` is like `region`, and also matches an array or a service by
the regions of its members. Other syntax is rejected.
"""

import difflib
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime

from federation.domain.task_state.index import index_scope
from intertie.errors import IntertieError, invalid
from intertie.model.names import LABEL_KEY
from intertie.model.spec import Kind, Priority
from intertie.model.states import TASK_FINAL, FailureClass, TaskState
from intertie.model.task import Task

MAX_FILTER = 2_000
MAX_COMPARISONS = 20

_TOKEN = re.compile(
    r"\s*(?:(?P<string>\"(?:[^\"\\]|\\.)*\"|'(?:[^'\\]|\\.)*')"
    r"|(?P<operator>!=|<=|>=|=|<|>|:)|(?P<word>[^\s=!<>:()\"',]+)|(?P<other>\S))"
)
ANY_REGION = "any_region"
_LABELS = "labels."
_CREATE_TIME = "create_time"

_FIELDS: Mapping[str, Callable[[Task], str]] = {
    "state": lambda task: task.state.value,
    "group": lambda task: task.group,
    "region": lambda task: task.region,
    "display_name": lambda task: task.spec.name if task.spec else "",
    "user": lambda task: task.user,
    "submitted_from": lambda task: task.submitted_from,
    "finished": lambda task: str(task.is_final).lower(),
    "kind": lambda task: task.spec.kind.value if task.spec else "",
    "priority": lambda task: task.spec.priority.value if task.spec else "",
    "failure_class": lambda task: task.failure_class.value if task.failure_class else "",
}
_VALUES: Mapping[str, Iterable[str]] = {
    "state": [state.value for state in TaskState],
    "finished": ["true", "false"],
    "kind": [kind.value for kind in Kind],
    "priority": [priority.value for priority in Priority],
    "failure_class": [failure.value for failure in FailureClass],
}
"""The allowed values of enum fields. Any other value is an error instead of an empty result."""


@dataclass(frozen=True, slots=True)
class Comparison:
    """One comparison. `negated` is true for `!=` and `<`. `at_ms` is the value of a time."""

    field: str
    value: str
    negated: bool
    at_ms: int | None = None

    @property
    def is_prefix(self) -> bool:
        """Whether the value ends with a wildcard. No name contains that character."""
        return self.field == "display_name" and self.value.endswith("*")

    def matches(self, task: Task) -> bool:
        """Return whether a task satisfies the comparison."""
        if self.at_ms is not None:
            return (task.created_ms >= self.at_ms) is not self.negated
        if self.field == ANY_REGION:
            regions = task.members.regions if task.members else (task.region,)
            return (self.value in regions) is not self.negated
        if self.is_prefix:
            return value_of(task, self.field).startswith(self.value[:-1]) is not self.negated
        return (value_of(task, self.field) == self.value) is not self.negated


@dataclass(frozen=True, slots=True)
class TaskFilter:
    """A conjunction of comparisons. An empty filter matches every task."""

    comparisons: tuple[Comparison, ...] = ()

    def matches(self, task: Task) -> bool:
        """Return whether a task satisfies all comparisons."""
        return all(comparison.matches(task) for comparison in self.comparisons)

    @property
    def allowed(self) -> dict[str, set[str]]:
        """The values, by field, of which every matching task has one. None of them is empty.

        A field that the filter does not limit to some values is left out.
        """
        allowed: dict[str, set[str]] = {}
        for comparison in self.comparisons:
            field = comparison.field
            values = {comparison.value}
            if field == "finished":
                field = "state"
                is_final = (comparison.value == "true") is not comparison.negated
                values = {state.value for state in TaskState if (state in TASK_FINAL) is is_final}
            elif comparison.negated and field in ("state", "kind", "priority"):
                values = set(_VALUES[field]) - values
            elif comparison.negated or comparison.is_prefix or field in (_CREATE_TIME, ANY_REGION):
                continue
            if "" not in values:
                allowed[field] = values & allowed.get(field, values)
        return allowed

    @property
    def since_ms(self) -> int:
        """The UTC time before which no matching task was created."""
        return max((c.at_ms or 0 for c in self.comparisons if not c.negated), default=0)


def parse_filter(text: str) -> TaskFilter:
    """Parse a filter. Raises INVALID_FIELD with the position of the error and a hint."""
    if len(text) > MAX_FILTER:
        raise invalid("filter", f"is over {MAX_FILTER} characters")
    if "\0" in text:  # Values become keys of the index, and PostgreSQL rejects NUL.
        raise invalid("filter", "must not contain NUL")
    tokens = list(_tokens(text))
    if not tokens:
        return TaskFilter()
    comparisons: list[Comparison] = []
    at = 0
    while True:
        comparisons.append(_comparison(tokens[at : at + 3], len(text)))
        at += 3
        if at >= len(tokens):
            return TaskFilter(tuple(comparisons))
        kind, lexeme, where = tokens[at]
        if kind != "word" or lexeme != "AND":
            raise _syntax_error(
                where, f"expected AND, got {lexeme!r}", "Join comparisons with AND."
            )
        if len(comparisons) == MAX_COMPARISONS:
            raise invalid("filter", f"has more than {MAX_COMPARISONS} comparisons")
        at += 1


_Token = tuple[str, str, int]


def _tokens(text: str) -> Iterable[_Token]:
    end = len(text.rstrip())
    at = 0
    while at < end:
        match = _TOKEN.match(text, at)
        assert match is not None, "the pattern matches any character"
        kind = match.lastgroup
        assert kind is not None, "each alternative has a name"
        if kind == "other":
            bad = match["other"]
            raise _syntax_error(
                match.start("other"), f"{bad!r} is not supported", "Use = != AND only."
            )
        yield kind, match[kind], match.start(kind)
        at = match.end()


def _comparison(tokens: list[_Token], end: int) -> Comparison:
    if len(tokens) < 3:
        where = tokens[-1][2] if tokens else end
        raise _syntax_error(where, "the comparison is incomplete", 'Write field = "value".')
    (field_kind, field, where), (_, operator, op_at), (value_kind, raw, value_at) = tokens
    if field_kind != "word":
        raise _syntax_error(where, f"expected a field, got {field!r}", 'Write field = "value".')
    if field == _CREATE_TIME:
        return _time_comparison(operator, raw.strip("\"'"), op_at)
    if operator not in ("=", "!="):
        raise _syntax_error(op_at, f"{operator!r} is not supported", "Compare with = or !=.")
    if value_kind == "operator":
        raise _syntax_error(value_at, f"expected a value, got {raw!r}", "Quote the value.")
    value = re.sub(r"\\(.)", r"\1", raw[1:-1]) if value_kind == "string" else raw
    if field != ANY_REGION and (hint := field_hint(field)):
        raise _syntax_error(where, f"there is no field {field[:60]!r}", hint)
    known = _VALUES.get(field)
    if known is not None and value not in known:
        near = difflib.get_close_matches(value.upper(), list(known), n=1)
        hint = f"Did you mean {near[0]}?" if near else f"Use one of {', '.join(known)}."
        raise _syntax_error(value_at, f"{value[:60]!r} is not a valid {field}", hint)
    return Comparison(field, value, operator == "!=")


def _time_comparison(operator: str, value: str, where: int) -> Comparison:
    try:
        at = datetime.fromisoformat(value)
    except ValueError:
        at = None
    if at is None or at.tzinfo is None or operator not in (">=", "<"):
        problem = f"{_CREATE_TIME} needs >= or <, and a quoted time with a zone"
        raise _syntax_error(where, problem, f'Write {_CREATE_TIME} >= "2026-11-01T00:00:00Z".')
    return Comparison(_CREATE_TIME, value, operator == "<", round(at.timestamp() * 1000))


def field_hint(field: str) -> str:
    """Return how to correct an unknown field, or "" if the field exists."""
    if field in _FIELDS:
        return ""
    if field.startswith(_LABELS) and LABEL_KEY.fullmatch(field.removeprefix(_LABELS)):
        return ""
    near = difflib.get_close_matches(field, [*_FIELDS, _LABELS + "KEY"], n=1)
    supported = ", ".join([*_FIELDS, _LABELS + "KEY"])
    return f"Did you mean {near[0]}?" if near else f"Fields are {supported}."


def value_of(task: Task, field: str) -> str:
    """Return a task's value of a filter field, or "" if it has none."""
    if field.startswith(_LABELS):
        return task.spec.labels.get(field.removeprefix(_LABELS), "") if task.spec else ""
    return _FIELDS[field](task)


def live_index_terms(task: object) -> list[str]:
    """Return the terms of a live task in the index in memory: one for each value of a field.

    Members are listed through their array. The row of an array has no spec, so it only gets the
    term `shared_spec_term`.
    """
    assert isinstance(task, Task), "expected a Task"
    if task.group:
        return []
    if task.spec is None:
        return [shared_spec_term(task.project)]
    values = [(field, read(task)) for field, read in _FIELDS.items() if field != "finished"]
    values += [(_LABELS + key, value) for key, value in task.spec.labels.items()]
    return [index_scope(task.project, field, value) for field, value in values if value]


def shared_spec_term(project: str) -> str:
    """Return the index term of a project's live arrays and services."""
    return index_scope(project, "spec", "shared")


def _syntax_error(where: int, what: str, remedy: str) -> IntertieError:
    return invalid("filter", f"at character {where + 1}: {what}", remedy=remedy)
