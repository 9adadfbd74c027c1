"""The workspaces of a project, with buttons to start and stop them."""

from starlette.responses import Response

from federation.console.pages.ownership import changeable_owners
from federation.console.pages.project_choice import choose_project
from intertie.identity.spiffe import Role
from intertie.sdk.client import Client
from serverlib.console.actions import Form, with_actions
from serverlib.console.rendering import translatable
from serverlib.console.visit import NavigationSection, Visit


async def list_workspaces(visit: Visit) -> Response:
    """Show the workspaces, the user's own first. An administrator can choose the project."""
    project, projects = await choose_project(visit)
    found = await Client(visit.connection, project=project).list_workspaces() if project else []
    return visit.render(
        "workspaces/list.html",
        project=project,
        projects=projects,
        workspaces=sorted(found, key=lambda each: each.task.user != visit.identity.name),
        owners=await changeable_owners(visit, (each.task.user for each in found)),
        now_ms=visit.connection.clock.now().utc_ms,
    )


async def _start(visit: Visit, form: Form) -> None:
    project, _ = await choose_project(visit)
    await Client(visit.connection, project=project).start_workspace(form.get("subject", ""))


async def _stop(visit: Visit, form: Form) -> None:
    project, _ = await choose_project(visit)
    await Client(visit.connection, project=project).stop_workspace(form.get("subject", ""))


SECTION = NavigationSection(
    title=translatable("Workspaces"),
    path="/workspaces",
    roles=(Role.PROJECT, Role.ADMIN),
    pages={
        "GET /workspaces": list_workspaces,
        "POST /workspaces": with_actions(list_workspaces, {"start": _start, "stop": _stop}),
    },
)
