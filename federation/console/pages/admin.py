"""The Administration section: join requests and tokens, projects, rehearsals and the audit log."""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec
from starlette.responses import RedirectResponse, Response

from federation.console.pages import tokens
from intertie.base.values import changed
from intertie.errors import IntertieError, invalid
from intertie.formats import rehearsal as report_text
from intertie.formats.project_limits import parse_limits
from intertie.formats.times import parse_time
from intertie.identity.join_string import Purpose
from intertie.identity.requests import JoinState
from intertie.identity.spiffe import Role
from intertie.model.project import MAX_WEIGHT, Project, ProjectSettings
from intertie.model.spec import Priority
from intertie.model.units import DAY_MS, format_milli, format_size, parse_count
from intertie.rules.audit.entry import AuditEntryKind, AuditFilter
from intertie.rules.scheduling.rehearsal import RehearsalReport
from intertie.sdk.audit.client import AuditClient
from intertie.sdk.changes import ChangeClient
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.projects import ProjectClient
from serverlib.console.actions import Form, with_actions
from serverlib.console.rendering import render, translatable
from serverlib.console.visit import NavigationSection, Visit, filter_problem

AUDIT_PAGE_SIZE = 50
_YEAR_3000_MS = 32_503_680_000_000
_AUDIT_KINDS = {
    "": {AuditEntryKind.ACTION, AuditEntryKind.REFUSED},
    "action": {AuditEntryKind.ACTION},
    "refused": {AuditEntryKind.REFUSED},
}
_LIMITS: Mapping[str, tuple[str, Callable[[Any], str]]] = {
    "monthly_budget": (translatable("Monthly budget"), str),
    "device_millis": (translatable("Accelerators"), format_milli),
    "queued_tasks": (translatable("Queued tasks"), str),
    "stored_bytes": (translatable("Uploaded files"), format_size),
    "spec_bytes": (translatable("Size of unfinished specs"), format_size),
    "requests_per_second": (translatable("Requests per second"), str),
}
"""The label and the formatter of each limit of a project."""


async def list_joins(visit: Visit) -> Response:
    """Show the regions that wait for a decision, and earlier decisions."""
    joins = AdminClient(visit.connection).list_joins(decided=True)
    regions = [join async for join in joins if join.purpose is Purpose.REGION]
    return visit.render(
        "admin/joins.html",
        pending=[join for join in regions if join.state is JoinState.REQUESTED],
        decided=[join for join in regions if join.state is not JoinState.REQUESTED],
    )


async def show_waiting_joins(visit: Visit) -> Response:
    """Name the regions that wait for a decision. The overview loads this part."""
    joins = AdminClient(visit.connection).list_joins()
    regions = [join.region async for join in joins if join.purpose is Purpose.REGION]
    return visit.render("admin/waiting.html", regions=regions)


async def _approve(visit: Visit, form: Form) -> None:
    await AdminClient(visit.connection).approve(form.get("subject", ""), form.get("reason", ""))


async def _reject(visit: Visit, form: Form) -> None:
    await AdminClient(visit.connection).reject(form.get("subject", ""), form.get("reason", ""))


async def list_projects(visit: Visit) -> Response:
    """Show each project's usage against its budget and quotas."""
    projects = [project async for project in ProjectClient(visit.connection).list()]
    return visit.render("admin/projects.html", projects=projects, limits=_LIMITS)


async def show_project_form(visit: Visit) -> Response:
    """Show the settings of a project, or the form for a new one."""
    form = {"max_priority": Priority.NORMAL.value}
    if id_ := visit.request.path_params.get("id"):
        form = _form_of(await ProjectClient(visit.connection).get(id_))
    priorities = [(each, each) for each in Priority]
    return visit.render("admin/project.html", form=form, limits=_LIMITS, priorities=priorities)


async def _save_project(visit: Visit, form: Form) -> Response:
    id_, settings = visit.request.path_params.get("id"), _changes_in(form)
    if not id_ or settings != ProjectSettings():
        await ProjectClient(visit.connection).set(
            id_ or form.get("name", ""), settings, create=not id_, reason=form.get("reason", "")
        )
    return RedirectResponse("/admin/projects", 303)


def _form_of(project: Project) -> dict[str, str]:
    form = {"payer": project.payer, "weight": str(project.weight)}
    for name, (_, format_limit) in _LIMITS.items():
        limit = getattr(project if name == "monthly_budget" else project.quotas, name)
        form[name] = "" if limit is None else format_limit(limit)
    return form | {"max_priority": project.max_priority}


def _changes_in(form: Form) -> ProjectSettings:
    """Return only what the user changed. The form also shows defaults and rounded sizes."""
    edits = {
        name: form.get(name, "")
        for name in ("payer", "weight", "max_priority", *_LIMITS)
        if form.get(name, "") != form.get(f"old_{name}", "")
    }
    for name in ("payer", "weight", "max_priority"):
        if edits.get(name) == "":
            raise invalid(name, "must not be empty")
    if (priority := edits.get("max_priority")) not in (None, *Priority):
        raise invalid("max_priority", f"must be one of {', '.join(Priority)}")
    weight = parse_count(edits["weight"], "weight") if "weight" in edits else 0
    if "weight" in edits and not 1 <= weight <= MAX_WEIGHT:
        raise invalid("weight", f"must be between 1 and {MAX_WEIGHT}")
    limits = {name: (name, edits[name] or "default") for name in _LIMITS if name in edits}
    return changed(
        parse_limits(limits),
        payer=edits.get("payer", ""),
        weight=weight,
        max_priority=Priority(priority) if priority else None,
    )


async def list_rehearsals(visit: Visit) -> Response:
    """Show the rehearsed changes, newest first."""
    rehearsals = await ChangeClient(visit.connection).list_rehearsals()
    return visit.render("admin/rehearsals.html", rehearsals=rehearsals)


async def show_rehearsal(visit: Visit) -> Response:
    """Show a rehearsal. It has no report if its simulation failed."""
    rehearsal = await ChangeClient(visit.connection).get_rehearsal(visit.request.path_params["id"])
    report = (
        msgspec.json.decode(rehearsal.report, type=RehearsalReport) if rehearsal.report else None
    )
    rows = report_text.table(report)[1:] if report else ()
    return visit.render("admin/rehearsal.html", rehearsal=rehearsal, report=report, rows=rows)


async def list_audit(visit: Visit) -> Response:
    """Show one page of the audit log, newest first."""
    try:
        entries, next_page = await AuditClient(visit.connection).list_newest(
            _audit_filter(visit), visit.query("page"), AUDIT_PAGE_SIZE
        )
    except IntertieError as exc:
        problem = filter_problem(exc)
        return render(visit.request, "admin/audit.html", 400, next_page="", problem=problem)
    return visit.render("admin/audit.html", entries=entries, next_page=next_page, problem=None)


def _audit_filter(visit: Visit) -> AuditFilter:
    if (kinds := _AUDIT_KINDS.get(visit.query("kind"))) is None:
        raise invalid("kind", "must be action or refused")
    since_ms, until_ms = _day_ms(visit, "since"), _day_ms(visit, "until")
    if 0 < until_ms < since_ms:
        raise invalid("until", "is before the first day")
    return AuditFilter(
        since_ms=since_ms,
        before_ms=until_ms and until_ms + DAY_MS,
        kinds=frozenset(kinds),
        actor=visit.query("actor"),
        subject=visit.query("subject"),
        action=visit.query("action"),
    )


def _day_ms(visit: Visit, name: str) -> int:
    """Return the start of the UTC day in a parameter of the URL, or 0 if it is empty."""
    at_ms = parse_time(visit.query(name, "1970-01-01"), name, visit.connection.clock.now().utc_ms)
    if not 0 <= at_ms < _YEAR_3000_MS:
        raise invalid(name, "must be in the years 1970 to 2999")
    return at_ms - at_ms % DAY_MS


SECTION = NavigationSection(
    title=translatable("Administration"),
    path="/admin/joins",
    roles=(Role.ADMIN,),
    pages={
        "GET /admin/joins": list_joins,
        "POST /admin/joins": with_actions(list_joins, {"approve": _approve, "reject": _reject}),
        "GET /admin/joins/waiting": show_waiting_joins,
        "GET /admin/joins/token": tokens.show_form,
        "POST /admin/joins/token": with_actions(tokens.show_form, {"invite": tokens.create_token}),
        "GET /admin/projects": list_projects,
        "GET /admin/projects/new": show_project_form,
        "POST /admin/projects/new": with_actions(show_project_form, {"save": _save_project}),
        "GET /admin/projects/{id}/edit": show_project_form,
        "POST /admin/projects/{id}/edit": with_actions(show_project_form, {"save": _save_project}),
        "GET /admin/rehearsals": list_rehearsals,
        "GET /admin/rehearsals/{id}": show_rehearsal,
        "GET /admin/audit": list_audit,
    },
)
