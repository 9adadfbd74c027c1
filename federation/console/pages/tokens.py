"""The forms that create a join token."""

from starlette.responses import Response

from intertie.errors import invalid
from intertie.identity.join_string import Purpose
from intertie.identity.spiffe import Role
from intertie.model.members import MemberRole
from intertie.sdk.client import Client
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.membership.join_command import join_command
from intertie.sdk.unmatched import unmatched_token
from serverlib.console.actions import Form, confirm_warnings, request_id_of
from serverlib.console.visit import Visit

_ROLES = ("region", "client", "admin", "billing", "billing-reader")
_NAMES = ("region", "project", "member", "location")


async def show_form(visit: Visit) -> Response:
    """Show the forms."""
    return visit.render("admin/token.html", token=None)


async def create_token(visit: Visit, form: Form) -> Response:
    """Create a join token and show it, which is possible only once."""
    if (role := form.get("role", "")) not in _ROLES:
        raise invalid("role", f"must be one of {', '.join(_ROLES)}")
    region, project, member, location = (form.get(name, "") for name in _NAMES)
    if visit.identity.role is Role.ADMIN:  # Others know only their own project.
        warnings = await unmatched_token(Client(visit.connection), project=project, region=region)
        confirm_warnings(form, "region" if region else "project", warnings)
        if project and not warnings:
            confirm_warnings(form, "member", await _existing_member(visit, project, member))
    is_reader = role == Role.BILLING_READER
    token = await AdminClient(visit.connection).create_token(
        Purpose.BILLING if is_reader else Purpose(role),
        read_only=is_reader,
        region=region,
        project=project,
        member=member,
        location=location,
        request_id=request_id_of(form.get("form_id", ""), role, region, project, member, location),
    )
    return visit.render("admin/token.html", token=token, command=join_command(token))


async def _existing_member(visit: Visit, project: str, name: str) -> list[str]:
    """The API warns about this too, but only once the token exists."""
    return [
        f"{name} is already a member of {project}. The token gives access to their tasks, "
        "workspaces, secrets and caches."
        async for member in AdminClient(visit.connection).list_members(project)
        if member.name == name and member.role in (MemberRole.MEMBER, MemberRole.MANAGER)
    ]
