"""The keys that a usage report groups and filters by (docs/billing/reports.md)."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Self

from intertie.billing.pricing.charges import CREDIT_REASONS, DAY_LABEL, Charge
from intertie.errors import invalid
from intertie.model.arrays import array_id_of
from intertie.model.days import day_of
from intertie.model.names import LABEL_KEY, NAME_LABEL, USER_LABEL
from intertie.rules.capability.matching import model_matches

MAX_KEYS = 8
MAX_FILTERS = 100
_FIELDS = ("project", "task", "region", "model", "reason")
_LABELS = {"user": USER_LABEL, "name": NAME_LABEL, "day": DAY_LABEL}
"""The keys whose totals are stored like those of a label."""
_KEYS = "project, user, name, task, region, model, reason, day or label:KEY, such as label:team"


@dataclass(frozen=True, slots=True)
class UsageQuery:
    """A charge passes if it has one of the values in `filters`, for each of their keys."""

    keys: tuple[str, ...] = ("project",)
    filters: Mapping[str, Sequence[str]] = field(default_factory=dict)

    @classmethod
    def parse(cls, group_by: str, where: Sequence[str] = ()) -> Self:
        """Parse keys that commas separate, and filters as KEY=VALUE. Raises INVALID_FIELD."""
        keys = tuple(dict.fromkeys(key.strip() for key in (group_by or "project").split(",")))
        if len(keys) > MAX_KEYS:
            raise invalid("group_by", f"takes at most {MAX_KEYS} keys")
        if len(where) > MAX_FILTERS:
            raise invalid("where", f"takes at most {MAX_FILTERS} filters")
        for key in keys:
            if key in ("home", "hour"):
                problem = f"{key} is a report of its own, and cannot be combined with other keys"
                raise invalid("group_by", problem, remedy="Run one command for each.")
            if not _is_key(key):
                raise invalid("group_by", f"cannot group by {key[:80]!r}", remedy=f"Use {_KEYS}.")
        filters: dict[str, list[str]] = {}
        for text in where:
            key, equals, value = text.partition("=")
            if not equals or not _is_key(key):
                remedy = f"Write KEY=VALUE. The key is {_KEYS}."
                raise invalid("where", f"cannot filter by {text[:80]!r}", remedy=remedy)
            filters.setdefault(key, []).append(value)
        return cls(keys, filters)

    @property
    def labels(self) -> set[str]:
        """The stored labels that it needs."""
        return {label_of(key) for key in (*self.keys, *self.filters)} - {""}

    @property
    def needs_hours(self) -> bool:
        """Whether the totals cannot answer it. They have no task, and one label at a time."""
        return "task" in (*self.keys, *self.filters) or len(self.labels) > 1

    def group_of(self, charge: Charge) -> tuple[str, ...]:
        """Return a charge's value of each key."""
        return tuple(value_of(charge, key) for key in self.keys)

    def passes(self, charge: Charge) -> bool:
        """Return whether a charge passes the filters."""
        return all(
            any(_matches(key, wanted, charge) for wanted in values)
            for key, values in self.filters.items()
        )


class UnusedTerms:
    """Finds the labels and the filters of a query that no charge has, which are probably typos."""

    def __init__(self, query: UsageQuery) -> None:
        self._labels = [key for key in query.keys if key.startswith("label:")]
        self._filters = [(key, each) for key, values in query.filters.items() for each in values]
        self._has_charges = False

    def see(self, charge: Charge) -> None:
        """Note a charge of the period, whether or not it passes the filters."""
        self._has_charges = True
        if self._labels:
            self._labels = [key for key in self._labels if not value_of(charge, key)]
        if self._filters:
            self._filters = [each for each in self._filters if not _matches(*each, charge)]

    def notices(self) -> Iterable[str]:
        """Yield a notice for each label or filter that matched no charge."""
        if self._has_charges:
            for key in self._labels:
                yield f"No usage in this period has the label {label_of(key)}."
            for key, value in self._filters:
                yield f"No usage in this period has {key}={value[:80]}."


def label_of(key: str) -> str:
    """Return the stored label of a key, or "" if the key is a field of `Charge`."""
    return _LABELS.get(key) or key.partition(":")[2]


def value_of(charge: Charge, key: str) -> str:
    """Return the value of a key in an hourly charge or a total, or "" if it has none."""
    if key == "reason":
        return "credit note" if charge.part < 0 else CREDIT_REASONS.get(charge.reason, "")
    if key in _FIELDS:
        return str(getattr(charge, key))
    if key == "day" and charge.hour_ms:
        return day_of(charge.hour_ms)
    return charge.labels.get(label_of(key), "")


def _matches(key: str, wanted: str, charge: Charge) -> bool:
    value = value_of(charge, key)
    if key == "model" and any(map(str.isalnum, wanted)):
        return model_matches([wanted], value)
    if key == "task" and value and wanted == array_id_of(value):
        return True  # An array's charges are those of its members.
    return wanted == value or (key == "reason" and bool(wanted) and wanted == charge.reason)


def _is_key(key: str) -> bool:
    is_label = key.startswith("label:") and LABEL_KEY.fullmatch(key.removeprefix("label:"))
    return key in (*_FIELDS, *_LABELS) or bool(is_label)
