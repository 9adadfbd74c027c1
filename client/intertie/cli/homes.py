"""Show homes, and the terms of guests (docs/operate/home.md)."""

from collections.abc import Iterable

from intertie.cli.printing import Column, RelatedList, View, print_notice
from intertie.formats.text import format_duration
from intertie.model.home_agreement import HomeAgreement, HomeState
from intertie.sdk.protojson import json_of
from intertie.sdk.resources import Region

_NEXT_STEPS = {
    HomeState.NEEDS_OPERATOR: "only the project has agreed; the region's operator can run: ",
    HomeState.NEEDS_MANAGER: "only the region has agreed; the project's manager can run: ",
    HomeState.UNTRUSTED: "the project's trust or residency excludes the region; to trust it: ",
    HomeState.UNKNOWN: "the region has not reported its policy yet",
}
_HOMES: View[HomeAgreement] = View(
    "homes",
    (
        Column("PROJECT", lambda home: home.project),
        Column("REGION", lambda home: home.region),
        Column("STATE", lambda home: home.state),
        Column("NOTE", lambda home: _NEXT_STEPS.get(home.state, "") + home.command),
    ),
    lambda home: home.project,
    json_of,
)


def related_homes(homes: Iterable[HomeAgreement]) -> RelatedList[HomeAgreement]:
    """Return the list of homes that follows a project, a region or a lending policy."""
    return RelatedList("Homes", _HOMES, list(homes))


def format_guest_term(*, reclaims_for_home: bool, notice_ms: int) -> str:
    """Describe what work at home may do to the guests of a region."""
    if not reclaims_for_home:
        return "are not stopped for work at home"
    return f"can be stopped for work at home, with {format_duration(notice_ms) or 'no'} notice"


def warn_of_interruptions(project: str, region: Region) -> None:
    """Notify a project that has started to trust a region of what its tasks risk there."""
    if any(home.project == project and home.state is HomeState.AGREED for home in region.homes):
        return
    text = (
        f"notice: tasks of {project} are guests in {region.id}. They can be interrupted there when "
        "its owners need the machines, and start again unless they have a checkpoint."
    )
    terms = region.summary.lending if region.summary else None
    if terms is not None and terms.reclaims_for_home:
        text += (
            f" They get {format_duration(terms.notice_ms) or 'no'} notice. To refuse that, "
            "submit a task with --set tolerance.reclaimable=false."
        )
    print_notice(text)
