"""The table of an array's members: parameters, state, time and the numbers of `metrics.json`.

The task writes that file, so its content is untrusted. See docs/tasks/sweeps.md.
"""

import json
import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from intertie.base.values import Value, field
from intertie.errors import Reason, error, invalid
from intertie.model.member_outputs import METRICS_FILE
from intertie.model.task import Task
from intertie.model.texts import abbreviated

MAX_METRICS_BYTES = 1 << 20
MAX_METRICS = 100
"""The limit for one member, and for the columns of a table."""
MAX_NAME_CHARS = 80
_MAX_INTEGER_DIGITS = 20
_OWN_COLUMNS = ("index", "name", "id", "state", "time", "time_s", "region", "reason", "problem")


class SweepMember(Value, frozen=True, kw_only=True):
    """A member of an array. `problem` says why some or all of its metrics are missing.

    `read_error` is set if its outputs could not be read, so that it may have any metrics.
    """

    task: Task
    run_ms: int = 0
    parameters: Mapping[str, str] = field(default_factory=dict)
    metrics: Mapping[str, float] = field(default_factory=dict)
    problem: str = ""
    read_error: Reason | None = None


def parse_metrics(data: bytes) -> tuple[dict[str, float], str]:
    """Return the numbers of a JSON object, and a problem or "". Nested names are joined by dots.

    NaN and Infinity are accepted, because Python writes them for a run that has diverged.
    """
    try:
        root = json.loads(data, parse_int=_parse_integer)
        if not isinstance(root, dict):
            return {}, f'{METRICS_FILE} is not an object, such as {{"loss": 0.1}}'
        metrics: dict[str, float] = {}
        problem = ""
        for name, value in _numbers(root, ""):
            if len(metrics) == MAX_METRICS:
                return metrics, f"{METRICS_FILE}: only its first {MAX_METRICS} numbers are shown"
            if 0 < len(name) <= MAX_NAME_CHARS and name.isprintable() and name not in metrics:
                metrics[name] = value
            else:
                problem = (
                    f"{METRICS_FILE}: left out names that are empty, repeated, unprintable or over "
                    f"{MAX_NAME_CHARS} characters"
                )
    except (ValueError, RecursionError):
        return {}, f"{METRICS_FILE} is not valid JSON, or is nested too deeply"
    if not metrics and not problem:
        problem = f"{METRICS_FILE} has no numbers outside lists and strings"
    return metrics, problem


def _parse_integer(text: str) -> float:
    return int(text) if len(text) <= _MAX_INTEGER_DIGITS else float(text)


def _numbers(values: Mapping[str, object], prefix: str) -> Iterator[tuple[str, float]]:
    for key, value in values.items():
        name = (prefix + key.strip())[: MAX_NAME_CHARS + 1]
        if isinstance(value, dict):
            yield from _numbers(value, f"{name}.")
        elif isinstance(value, int | float) and not isinstance(value, bool):
            yield name, value


def format_metric(value: float | None) -> str:
    """Format a metric for a reader, with up to six digits unless it is an integer."""
    if value is None:
        return ""
    return str(value) if isinstance(value, int) else f"{value:.6g}"


class SweepTable:
    """Chooses the columns for some members, and sorts them.

    Attributes:
        parameters: The name of each parameter, by the title of its column.
        metrics: The same for metrics. A title has a prefix if it could pose as another column.
        problems: What the table lacks, and for which members.
    """

    def __init__(self, members: Sequence[SweepMember]) -> None:
        self._members = members
        names = dict.fromkeys(name for member in members for name in member.parameters)
        self.parameters = {f"matrix.{n}" if n.lower() in _OWN_COLUMNS else n: n for n in names}
        # The most common names come first, so one member cannot displace those of the others.
        counts = Counter(name for member in members for name in member.metrics)
        self.metrics = {self._title(name): name for name, _ in counts.most_common(MAX_METRICS)}
        affected: dict[str, list[str]] = {}
        for member in members:
            if member.problem:
                affected.setdefault(member.problem, []).append(str(member.task.index))
        self.problems = [f"index {abbreviated(at)}: {text}" for text, at in affected.items()]
        if len(counts) > MAX_METRICS:
            self.problems.append(
                f"the table has only {MAX_METRICS} of {len(counts)} metrics; `-o json` has all"
            )

    def _title(self, name: str) -> str:
        is_taken = name.lower() in _OWN_COLUMNS or name in self.parameters
        return f"metrics.{name}" if is_taken or name.startswith(("metrics.", "-")) else name

    def check_complete(self) -> None:
        """Raise the error of the members whose metrics could not be read, if there are any."""
        unread = [member.read_error for member in self._members if member.read_error]
        if unread:
            raise error(
                unread[0],
                f"The metrics of {len(unread)} of {len(self._members)} members could not be read, "
                "so the best one may be missing.",
                remedy="Remove the cause that the warnings name. To leave out the members of a "
                """region, add: --filter 'region != "REGION"'""",
            )

    def _needs_metrics(self, order: str) -> bool:
        """Return whether an order is by a metric, which the table may not have."""
        known = ("", "index", "state", "time", *self.parameters)
        title = order.removeprefix("-")
        return title in self.metrics or title.lower() not in map(str.lower, known)

    def sorted_by(self, order: str) -> list[SweepMember]:
        """Sort by a column, descending if it starts with `-`. Missing values and NaN come last.

        Raises:
            IntertieError: There is no such column, or the order needs unread metrics.
        """
        if self._needs_metrics(order):
            self.check_complete()
        title = order.removeprefix("-") or "index"
        titles = ["index", "state", "time", *self.parameters, *self.metrics]
        if title not in titles:
            similar = [each for each in titles if each.lower() == title.lower()]
            if len(similar) != 1:
                remedy = f"Use one of {abbreviated(titles, 30)}. Metrics appear when a member ends."
                raise invalid("sort", f"there is no column {title[:100]!r}", remedy=remedy)
            title = similar[0]
        known = []
        missing = []
        for member in self._members:
            value = self._value(member, title)
            if isinstance(value, str):
                known.append(((math.inf, value), member))
            elif math.isnan(value):
                missing.append(member)
            else:
                known.append(((value, ""), member))
        known.sort(key=lambda pair: pair[0], reverse=order.startswith("-"))
        return [member for _, member in known] + missing

    def _value(self, member: SweepMember, title: str) -> float | str:
        if title in self.metrics:
            return member.metrics.get(self.metrics[title], math.nan)
        if title in self.parameters:
            text = member.parameters[self.parameters[title]]
            try:
                return float(text)
            except ValueError:
                return text
        if title == "time":
            return member.run_ms or math.nan
        return member.task.state if title == "state" else member.task.index
