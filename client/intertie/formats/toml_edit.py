"""Change settings in the text of a TOML file, keeping its comments."""

from collections.abc import Mapping, MutableMapping
from typing import Any

import tomlkit


def edit_toml(text: str, changes: Mapping[str, Any]) -> str:
    """Return `text` with the nested `changes` merged into it. The value None removes a key."""
    document = tomlkit.parse(text)
    _merge(document, changes)
    return tomlkit.dumps(document)


def nest_settings(settings: Mapping[str, object]) -> dict[str, Any]:
    """Turn dotted names into nested tables: `{"a.b": 1}` becomes `{"a": {"b": 1}}`."""
    nested: dict[str, Any] = {}
    for name, value in settings.items():
        *sections, key = name.split(".")
        table = nested
        for section in sections:
            table = table.setdefault(section, {})
        table[key] = value
    return nested


def _merge(table: MutableMapping[str, Any], changes: Mapping[str, Any]) -> None:
    for key, value in changes.items():
        existing = table.get(key)
        if value is None:
            table.pop(key, None)
        elif isinstance(existing, MutableMapping) and isinstance(value, Mapping):
            _merge(existing, value)
        elif existing != value:
            table[key] = value
