"""Validate a lending policy."""

import re

from intertie.errors import invalid
from intertie.model.lending import FULL_SHARE, MINUTES_PER_DAY, Hours, Lending, ProjectCap, Quantity
from intertie.model.lists import model_error, separator_hint
from intertie.model.names import PROJECT, QUALIFIED_PROJECT
from intertie.model.spec import Kind
from intertie.model.units import format_millis

MAX_DURATION_MS = 366 * 86_400_000
MAX_LIST = 1_000
_MAX_NAME = 128
MAX_WINDOWS = 32
"""Finding the next opening takes time that is quadratic in this."""
_DAYS_PER_WEEK = 7
PSEUDONYM = re.compile("p-[0-9a-f]{24}")


def check_policy(policy: Lending, prefix: str = "policy.") -> None:
    """Validate a lending policy. Raises INVALID_FIELD naming the field, after `prefix`."""
    if not 0 <= policy.share <= FULL_SHARE:
        raise invalid(
            f"{prefix}share", f"{policy.share} is not between 0 and {FULL_SHARE} thousandths"
        )
    check_quantity(f"{prefix}floor", policy.floor)
    _check_names(policy, prefix)
    if policy.network not in ("", "none", "internet"):
        raise invalid(f"{prefix}network", f"{policy.network[:40]!r} is not none or internet")
    _check_caps(f"{prefix}caps", policy.caps)
    if len(policy.hours) > MAX_WINDOWS:
        raise invalid(f"{prefix}hours", f"has more than {MAX_WINDOWS} windows")
    for i, hours in enumerate(policy.hours):
        _check_hours(f"{prefix}hours[{i}]", hours)
    for name in ("longest_run", "longest_home_run", "default_run", "notice"):
        if not 0 <= getattr(policy, name) <= MAX_DURATION_MS:
            raise invalid(f"{prefix}{name}", "is not between 0 and 366 days")
    longest = (policy.longest_run, policy.longest_home_run)
    if all(longest) and policy.default_run > max(longest):
        raise invalid(
            f"{prefix}default_run",
            f"{format_millis(policy.default_run)} is longer than the longest run "
            f"({format_millis(max(longest))})",
            remedy="Lower the default, or allow longer runs.",
        )


def _check_names(policy: Lending, prefix: str) -> None:
    for name in ("models", "projects", "kinds", "data_classes", "banned_users", "home_projects"):
        names: tuple[str, ...] = getattr(policy, name)
        if len(names) > MAX_LIST or any(not 0 < len(w) <= _MAX_NAME for w in names):
            raise invalid(f"{prefix}{name}", f"is not a list of up to {MAX_LIST} names")
    _check_projects(f"{prefix}home_projects", policy.home_projects, PROJECT)
    _check_projects(f"{prefix}projects", policy.projects, QUALIFIED_PROJECT)
    _check_pseudonyms(f"{prefix}banned_users", policy.banned_users)
    for model in policy.models:
        if problem := model_error(model):
            raise invalid(f"{prefix}models", problem)
    for kind in policy.kinds:
        if kind not in tuple(Kind):
            raise invalid(f"{prefix}kinds", f"{kind!r} is not one of {', '.join(Kind)}")


def _check_projects(field: str, projects: tuple[str, ...], pattern: re.Pattern[str]) -> None:
    for project in projects:
        if not pattern.fullmatch(project):
            raise invalid(field, f"{project!r} is not a project ID{separator_hint(project)}")


def _check_pseudonyms(field: str, users: tuple[str, ...]) -> None:
    for user in users:
        if not PSEUDONYM.fullmatch(user):
            remedy = "Copy it from the column PSEUDONYM of: intertie pool run list -o wide"
            raise invalid(field, f"{user!r} is not a pseudonym", remedy=remedy)


def _check_caps(field: str, caps: tuple[ProjectCap, ...]) -> None:
    seen: set[str] = set()
    for i, cap in enumerate(caps):
        if not QUALIFIED_PROJECT.fullmatch(cap.project):
            raise invalid(f"{field}[{i}].project", f"{cap.project[:80]!r} is not a project ID")
        if cap.project in seen:
            raise invalid(f"{field}[{i}].project", f"{cap.project} already has a cap")
        seen.add(cap.project)
        check_quantity(f"{field}[{i}].limit", cap.limit)


def check_quantity(field: str, quantity: Quantity) -> None:
    """Raise INVALID_FIELD if an amount is negative."""
    for name in ("cpu", "memory", "devices"):
        if getattr(quantity, name) < 0:
            raise invalid(f"{field}.{name}", "must not be negative")


def _check_hours(field: str, hours: Hours) -> None:
    week = range(_DAYS_PER_WEEK)
    if not 0 < len(hours.days) <= len(week) or any(day not in week for day in hours.days):
        raise invalid(f"{field}.days", "must have 1 to 7 days from 0 (Monday) to 6")
    for name in ("start_minute", "end_minute"):
        if not 0 <= getattr(hours, name) <= MINUTES_PER_DAY:
            raise invalid(f"{field}.{name}", f"is not between 0 and {MINUTES_PER_DAY}")
