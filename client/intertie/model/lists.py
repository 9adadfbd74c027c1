"""Parse lists of IDs and of device models, as options and forms have them: `vision, chem`.

Only a comma separates. Text that seems to have another separator is refused, because it would
otherwise become one name that matches nothing.
"""

import re
from collections.abc import Iterable

from intertie.errors import invalid
from intertie.model.lookalikes import lookalike_hint

_OTHER_SEPARATORS = re.compile(r"[\s;,]+")
_DEVICE_MODEL = re.compile(r"[A-Za-z0-9][A-Za-z0-9 ._/-]{0,62}")


def parse_ids(texts: str | Iterable[str], field: str) -> tuple[str, ...]:
    """Parse one list, or the lists of a repeated option. Raises INVALID_FIELD."""
    ids = _split(texts, field)
    for each in ids:
        if hint := separator_hint(each):
            raise invalid(field, f"{each[:80]!r} is not one name{hint}")
    return ids


def parse_models(texts: str | Iterable[str], field: str) -> tuple[str, ...]:
    """Parse device models, which may contain spaces: `H100, RTX 4090`. Raises INVALID_FIELD."""
    models = _split(texts, field)
    for model in models:
        if problem := model_error(model):
            raise invalid(field, problem)
    return models


def model_error(model: str) -> str:
    """Return why a name cannot match a device's model or vendor, or "" if it can."""
    if _DEVICE_MODEL.fullmatch(model):
        return ""
    return f"{model[:80]!r} is not a valid name (letters, digits, ._/-){lookalike_hint(model)}"


def separator_hint(id_: str) -> str:
    """Return the end of an error message about an ID that seems to be several, or ""."""
    if hint := lookalike_hint(id_):
        return hint
    parts = _OTHER_SEPARATORS.split(id_[:80])
    return f"; separate names with commas: {', '.join(parts)}" if len(parts) > 1 else ""


def _split(texts: str | Iterable[str], field: str) -> tuple[str, ...]:
    lists = [texts] if isinstance(texts, str) else texts
    names = tuple(name.strip() for text in lists if text.strip() for name in text.split(","))
    if not all(names):
        raise invalid(field, "has an empty name", remedy="Remove the extra comma.")
    return names
