"""The list of services and the page of one service."""

from collections.abc import Iterable

from starlette.responses import Response

from federation.console.pages.project_choice import choose_project
from intertie.errors import IntertieError, Reason
from intertie.identity.spiffe import Role
from intertie.model.services import Revision, RevisionState, Service
from intertie.model.task import Task
from intertie.sdk.client import Client
from serverlib.console.rendering import translatable
from serverlib.console.visit import NavigationSection, Visit


async def list_services(visit: Visit) -> Response:
    """Show the services of a project. An administrator can choose the project."""
    project, projects = await choose_project(visit)
    services = await Client(visit.connection, project=project).list_services() if project else []
    return visit.render(
        "services/list.html",
        project=project,
        projects=projects,
        services=services,
        states=states_by_task(services),
    )


async def show_service(visit: Visit) -> Response:
    """Show a service's traffic, regions, replicas and revisions."""
    path = visit.request.path_params
    service = await Client(visit.connection, project=path["project"]).get_service(path["name"])
    busy = {site.region: site.traffic for site in service.regions if site.traffic}
    answered = [
        {origin: traffic.requests - sum(traffic.spills.values()), **traffic.spills}
        for origin, traffic in busy.items()
    ]
    series = [
        {"name": region, "values": [counts.get(region) for counts in answered]}
        for region in sorted({region for counts in answered for region in counts})
    ]
    return visit.render(
        "services/service.html",
        service=service,
        states=states_by_task([service]),
        busy=busy,
        answered=series,
    )


def states_by_task(services: Iterable[Service]) -> dict[str, str]:
    """Return the state that all pages show for each live revision, by the ID of its task."""
    return {
        revision.task: _state_of(service, revision)
        for service in services
        for revision in service.revisions
        if revision.state in (RevisionState.DEPLOYING, RevisionState.SERVING)
    }


def _state_of(service: Service, revision: Revision) -> str:
    """A revision stays SERVING without any replica, so compare the ready and the desired ones."""
    ready, desired = service.count_ready(), service.count_desired()
    if revision.state is RevisionState.DEPLOYING:
        return revision.state
    if not ready:
        return "UNAVAILABLE" if desired else "SCALED_TO_ZERO"
    return "DEGRADED" if ready < desired else revision.state


async def service_states(client: Client, tasks: Iterable[Task]) -> dict[str, str]:
    """Return `states_by_task` if any of the tasks needs it."""
    has_revision = any(task.is_service and task.members and not task.is_final for task in tasks)
    return states_by_task(await client.list_services()) if has_revision else {}


async def service_of(client: Client, task: Task) -> Service | None:
    """Return the service of a revision or a replica, unless it was deleted."""
    if task.spec is None or not task.is_service:
        return None
    try:
        return await client.get_service(task.spec.name)
    except IntertieError as exc:
        if exc.reason is not Reason.NOT_FOUND:
            raise
        return None


SECTION = NavigationSection(
    title=translatable("Services"),
    path="/services",
    roles=(Role.PROJECT, Role.ADMIN),
    pages={"GET /services": list_services, "GET /projects/{project}/services/{name}": show_service},
)
