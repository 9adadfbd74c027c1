"""The Administration section: join requests and tokens, projects, rehearsals and the audit log."""

from collections.abc import Callable, Mapping
from datetime import UTC, date, datetime, time
from typing import Any

import msgspec
from starlette.responses import RedirectResponse, Response

from intertie.base.values import changed
from intertie.errors import IntertieError, invalid
from intertie.formats import rehearsal as report_text
from intertie.formats.project_limits import parse_limits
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
from intertie.sdk.membership.join_command import join_command
from intertie.sdk.projects import ProjectClient
from serverlib.console.rendering import render, translatable
from serverlib.console.visit import NavigationSection, Visit, read_form

AUDIT_PAGE_SIZE = 50
_FORM_ERRORS = ("INVALID_ARGUMENT", "ALREADY_EXISTS", "FAILED_PRECONDITION")
"""The gRPC codes of errors that the user can correct in a form."""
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


async def decide_join(visit: Visit) -> Response:
    """Approve or reject a join request."""
    client, form = AdminClient(visit.connection), await read_form(visit.request)
    join, reason = visit.request.path_params["id"], form.get("reason", "").strip()
    if form.get("decision") == "approve":
        await client.approve(join, reason)
    elif form.get("decision") == "reject":
        await client.reject(join, reason)
    else:
        raise invalid("decision", "must be approve or reject")
    return RedirectResponse("/admin/joins", 303)


async def show_token_form(visit: Visit) -> Response:
    """Show the forms that create a join token."""
    return visit.render("admin/token.html", form={}, token=None, problem=None)


async def create_token(visit: Visit) -> Response:
    """Create a join token and show it, which is possible only once."""
    form = await read_form(visit.request)
    try:
        if form.get("role") not in ("region", "client", "admin", "billing", "billing-reader"):
            raise invalid("role", "must be region, client, admin, billing or billing-reader")
        is_reader = form["role"] == Role.BILLING_READER
        token = await AdminClient(visit.connection).create_token(
            Purpose.BILLING if is_reader else Purpose(form["role"]),
            read_only=is_reader,
            region=form.get("region", "").strip(),
            project=form.get("project", "").strip(),
            member=form.get("member", "").strip(),
            location=form.get("location", "").strip(),
        )
    except IntertieError as exc:
        return _refuse(visit, "admin/token.html", exc, form=form, token=None)
    return visit.render("admin/token.html", token=token, command=join_command(token), problem=None)


async def list_projects(visit: Visit) -> Response:
    """Show each project's usage against its budget and quotas."""
    projects = [project async for project in ProjectClient(visit.connection).list()]
    return visit.render("admin/projects.html", projects=projects, limits=_LIMITS)


async def show_project_form(visit: Visit) -> Response:
    """Show the settings of a project, or the form for a new one."""
    form: dict[str, str] = {}
    if id_ := visit.request.path_params.get("id"):
        form = _form_of(await ProjectClient(visit.connection).get(id_))
        form |= {f"old_{name}": text for name, text in form.items()}
    return visit.render("admin/project.html", form=form, problem=None, **_PROJECT_FORM)


async def save_project(visit: Visit) -> Response:
    """Create or change a project."""
    form, id_ = await read_form(visit.request), visit.request.path_params.get("id")
    try:
        settings = _changes_in(form)
        if not id_ or settings != ProjectSettings():
            await ProjectClient(visit.connection).set(
                id_ or form.get("id", "").strip(),
                settings,
                create=not id_,
                reason=form.get("reason", ""),
            )
    except IntertieError as exc:
        return _refuse(visit, "admin/project.html", exc, form=form, **_PROJECT_FORM)
    return RedirectResponse("/admin/projects", 303)


_PROJECT_FORM: Mapping[str, Any] = {
    "limits": _LIMITS,
    "priorities": list(Priority),
    "default_priority": Priority.NORMAL,
}


def _form_of(project: Project) -> dict[str, str]:
    form = {"payer": project.payer, "weight": str(project.weight)}
    for name, (_, format_limit) in _LIMITS.items():
        limit = getattr(project if name == "monthly_budget" else project.quotas, name)
        form[name] = "" if limit is None else format_limit(limit)
    return form | {"max_priority": project.max_priority}


def _changes_in(form: Mapping[str, str]) -> ProjectSettings:
    """Return only what the user changed. The form also shows defaults and rounded sizes."""
    edits = {
        name: form.get(name, "").strip()
        for name in ("payer", "weight", "max_priority", *_LIMITS)
        if form.get(name, "").strip() != form.get(f"old_{name}", "")
    }
    for name in ("payer", "weight", "max_priority"):
        if edits.get(name) == "":
            raise invalid(name, "must not be empty")
    if (priority := edits.get("max_priority")) not in (None, *Priority):
        raise invalid("max_priority", f"must be one of {', '.join(Priority)}")
    if not 1 <= parse_count(edits.get("weight", "1"), "weight") <= MAX_WEIGHT:
        raise invalid("weight", f"must be between 1 and {MAX_WEIGHT}")
    limits = {
        name: (label, edits[name] or "default")
        for name, (label, _) in _LIMITS.items()
        if name in edits
    }
    return changed(
        parse_limits(limits),
        payer=edits.get("payer", ""),
        weight=int(edits.get("weight", 0)),
        max_priority=Priority(priority) if priority else None,
    )


def _refuse(visit: Visit, template: str, exc: IntertieError, **values: object) -> Response:
    """Show the form again with `exc` if the user can correct the input. Otherwise raise `exc`."""
    if exc.entry.code not in _FORM_ERRORS:
        raise exc
    return render(visit.request, template, 400, problem=exc, **values)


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
        return _refuse(visit, "admin/audit.html", exc, entries=(), next_page="")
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
    try:
        day = date.fromisoformat(visit.query(name, "1970-01-01"))
    except ValueError:
        raise invalid(name, "must be a date such as 2027-01-31") from None
    if not 1970 <= day.year < 3000:
        raise invalid(name, "must be in the years 1970 to 2999")
    return int(datetime.combine(day, time(), UTC).timestamp()) * 1000


SECTION = NavigationSection(
    title=translatable("Administration"),
    path="/admin/joins",
    roles=(Role.ADMIN,),
    pages={
        "GET /admin/joins": list_joins,
        "GET /admin/joins/token": show_token_form,
        "POST /admin/joins/token": create_token,
        "POST /admin/joins/{id}": decide_join,
        "GET /admin/projects": list_projects,
        "GET /admin/projects/new": show_project_form,
        "POST /admin/projects/new": save_project,
        "GET /admin/projects/{id}/edit": show_project_form,
        "POST /admin/projects/{id}/edit": save_project,
        "GET /admin/rehearsals": list_rehearsals,
        "GET /admin/rehearsals/{id}": show_rehearsal,
        "GET /admin/audit": list_audit,
    },
)
