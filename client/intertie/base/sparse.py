"""Convert values to dictionaries without their default fields, for the canonical spec encoding.

A typical task leaves thirty fields unset, and omitting them cuts its size to a third.
"""

from functools import cache
from typing import Any

from intertie.base.partial import check_complete
from intertie.base.values import Value, fallback, fields


def without_defaults(value: Any) -> Any:  # noqa: ANN401 - any value in, any JSON value out
    """Recursively convert every `Value` to a dictionary that omits default fields."""
    if type(value) in (str, int):  # Most values are; this saves the slower checks below.
        return value
    if isinstance(value, Value):
        result = {}
        for name, default in _defaults(type(value)):
            item = getattr(value, name)
            # Check identity first: most unset fields hold the default object itself.
            if item is not default and item != default:
                result[name] = without_defaults(item)
        return result
    if isinstance(value, tuple | list):
        return [without_defaults(item) for item in value]
    if isinstance(value, dict):
        return {key: without_defaults(item) for key, item in value.items()}
    return value


@cache
def _defaults(cls: type[Value]) -> list[tuple[str, object]]:
    """Return the name and default of each field. No value equals that of a required field."""
    check_complete(cls)
    # The encoder sorts keys, which is fastest if they are already sorted.
    ordered = sorted(fields(cls), key=lambda field: field.name)
    return [(field.name, fallback(field)) for field in ordered]
