"""Geographic positions, written as `latitude,longitude` in degrees."""

import re
from functools import lru_cache

Position = tuple[float, float]
"""Latitude and longitude in degrees."""

_SYNTAX = re.compile(r"\s*(-?[0-9]{1,3}(?:\.[0-9]+)?)\s*,\s*(-?[0-9]{1,3}(?:\.[0-9]+)?)\s*")


@lru_cache(maxsize=4_096)
def parse_position(text: str) -> Position | None:
    """Parse `latitude,longitude`. Return None if the text is malformed or out of range."""
    match = _SYNTAX.fullmatch(text)
    if match is None:
        return None
    latitude, longitude = float(match[1]), float(match[2])
    return (latitude, longitude) if abs(latitude) <= 90 and abs(longitude) <= 180 else None
