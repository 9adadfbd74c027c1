"""Parse and format the budget and quotas of a project, for the command line and the console."""

from collections.abc import Mapping

from intertie.formats.text import format_time
from intertie.model.money import parse_money
from intertie.model.project import ProjectSettings, Quotas, UserLimit
from intertie.model.units import (
    format_milli,
    parse_byte_count,
    parse_bytes,
    parse_count,
    parse_milli,
)


def parse_limits(limits: Mapping[str, tuple[str, str]]) -> ProjectSettings:
    """Parse changes of the budget and the quotas. Raises INVALID_FIELD.

    Args:
        limits: For `monthly_budget` and fields of `Quotas`, the name to use in errors and the
            text. An empty text keeps the limit, and `default` resets it.
    """
    parsers = {
        "device_millis": parse_milli,
        "user_device_millis": parse_milli,
        "spec_bytes": parse_byte_count,
        "stored_bytes": parse_bytes,
    }
    budget = None
    quotas = {}
    reset = []
    for name, (label, text) in limits.items():
        if text == "default" or (name, text) == ("monthly_budget", "none"):
            reset.append(name)
        elif text and name == "monthly_budget":
            budget = parse_money(text, label)
        elif text:
            quotas[name] = parsers.get(name, parse_count)(text, label)
    return ProjectSettings(monthly_budget=budget, quotas=Quotas(**quotas), reset=tuple(reset))


def format_user_limit(limit: UserLimit) -> str:
    """Format one user's device limit, as in `bob: 8 until 2026-11-01T00:00:00Z`."""
    until = f" until {format_time(limit.until_ms)}" if limit.until_ms else ""
    return f"{limit.user}: {format_milli(limit.device_millis or 0)}{until}"
