"""Stored field names, enum values and row kinds must match `golden.json`.

The decoder ignores unknown fields and uses defaults for missing ones. Without these tests, a
renamed field would silently lose its stored value after an upgrade (ADR 72).
"""

import json
from collections.abc import Iterator

import pytest

from tests.unit.stored_formats.golden import GOLDEN_FILE, Json, generate, round_trip, stored_types

GOLDEN = json.loads(GOLDEN_FILE.read_text())
REGENERATE = "python -m tests.unit.stored_formats.golden"
INCOMPATIBLE = f"""
Existing stores would lose these values. Do one of the following:
- Keep the stored name. For a field, write `new_name: T = field(name="old_name")`.
- Add a migration step, as CONTRIBUTING.md describes, and then run `{REGENERATE}`.
If you only renamed or moved a class, or changed a constant that is not stored, run that command."""


def field_paths(value: Json, path: str) -> Iterator[str]:
    yield path
    if isinstance(value, dict):
        for name, item in value.items():
            yield from field_paths(item, f"{path}.{name}")
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from field_paths(item, f"{path}[{index}]")


def stored_names(golden: Json) -> set[str]:
    names = {path for label, row in golden["rows"].items() for path in field_paths(row, label)}
    for section in ("enums", "constants"):
        for label, values in golden[section].items():
            names.update(f"{value!r} in {section} of {label}" for value in values)
    return names


def test_no_stored_name_is_renamed_or_removed() -> None:
    if removed := sorted(stored_names(GOLDEN) - stored_names(generate())):
        raise AssertionError("\n  ".join(["Renamed or removed:", *removed]) + INCOMPATIBLE)


def test_every_stored_name_has_a_golden_value() -> None:
    if added := sorted(stored_names(generate()) - stored_names(GOLDEN)):
        advice = (
            "\nGive each new field a default, because existing rows do not have it."
            f"\nIf nothing was renamed, run `{REGENERATE}`."
        )
        raise AssertionError("\n  ".join(["No golden value:", *added]) + advice)


@pytest.mark.parametrize("label", sorted(GOLDEN["rows"].keys() & stored_types().keys()))
def test_golden_row_is_read_and_written_without_loss(label: str) -> None:
    row = GOLDEN["rows"][label]
    assert round_trip(stored_types()[label], row) == row, INCOMPATIBLE
