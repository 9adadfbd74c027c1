"""Client for the projects of a federation."""

from collections.abc import AsyncIterator

from intertie.api.federation.v1 import project_service_pb2 as pb
from intertie.api.federation.v1.project_service_pb2_grpc import ProjectServiceStub
from intertie.model.names import full_name
from intertie.model.project import Project
from intertie.model.spec import Priority
from intertie.sdk.calls.client import ServiceClient
from intertie.wire.projects import PROJECT


class ProjectClient(ServiceClient):
    """Reads and changes projects. Only administrators may change one or read another project."""

    async def get(self, project: str) -> Project:
        """Return a project by its ID or full name. Raises NOT_FOUND."""
        request = pb.GetProjectRequest(name=full_name("projects", project))
        return PROJECT.from_pb(
            await self.connection.unary(ProjectServiceStub, "GetProject", request)
        )

    async def list(self) -> AsyncIterator[Project]:
        """Yield the projects that the caller may read, ordered by ID."""
        request = pb.ListProjectsRequest(page_size=1_000)
        async for page in self.connection.pages(ProjectServiceStub, "ListProjects", request):
            for project in page.projects:
                yield PROJECT.from_pb(project)

    async def set(
        self,
        project: str,
        *,
        create: bool = False,
        weight: int = 0,
        max_priority: Priority | None = None,
        reason: str = "",
    ) -> Project:
        """Create or update a project, and return it.

        Args:
            project: Its ID or full name.
            create: Whether the project is new.
            weight: Its fair-share weight. 0 keeps the current or default weight.
            max_priority: The highest priority class that it may use. None keeps the current one.
            reason: Recorded in the audit log.

        Raises:
            IntertieError: ALREADY_EXISTS or NOT_FOUND if `create` does not match.
        """
        request = (pb.CreateProjectRequest if create else pb.UpdateProjectRequest)(
            name=full_name("projects", project),
            weight=weight,
            max_priority=f"PRIORITY_{max_priority.name}" if max_priority else None,
            reason=reason,
        )
        method = "CreateProject" if create else "UpdateProject"
        return PROJECT.from_pb(await self.connection.unary(ProjectServiceStub, method, request))
