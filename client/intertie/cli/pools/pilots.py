"""The pilots of a region's providers, for `intertie pool node list`."""

from collections.abc import Sequence

from intertie.cli.printing import Column, View, print_notice
from intertie.formats.text import format_age, format_time_left
from intertie.model.providers import PilotInfo, ProviderStatus
from intertie.sdk.protojson import json_of

PILOTS: View[PilotInfo] = View(
    "pilots",
    (
        Column("NAME", lambda pilot: pilot.name),
        Column("PROVIDER", lambda pilot: pilot.provider, wide=True),
        Column("JOB", lambda pilot: pilot.job_id),
        Column("STATE", lambda pilot: pilot.state),
        Column("RUNS", lambda pilot: str(pilot.runs)),
        Column("PROJECT", lambda pilot: pilot.project),
        Column("AGE", lambda pilot: format_age(pilot.created_ms)),
        Column("TIME LEFT", lambda p: format_time_left(p.until_ms) if p.until_ms else ""),
        Column("DETAIL", lambda pilot: pilot.detail, brief=True),
    ),
    lambda pilot: pilot.name,
    json_of,
)


def print_problems(providers: Sequence[ProviderStatus]) -> None:
    """Report why providers fail."""
    for each in providers:
        retry = f"; next attempt in {format_time_left(each.next_ms)}" if each.next_ms else ""
        if each.problem:
            print_notice(f"provider {each.name}: {each.problem}{retry}")
